//! Dispatches a sub-request to its handler, using the list in [`crate::rpcs`].
//!
//! Between arrival and response a sub-request goes through [`crate::call`], like a unary RPC. This
//! module only adds its oneof case and its request id.

use std::future::Future;
use std::time::Duration;

use api_version::KvFormat;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Either, ready};
use kv::Engine;
use kvproto::kvrpcpb::Context;
use kvproto::tikvpb::{
    BatchCommandsEmptyRequest, BatchCommandsEmptyResponse,
    BatchCommandsRequest_Request_oneof_cmd as Request,
    BatchCommandsResponse_Response_oneof_cmd as Response,
};
use lock_manager::LockManager;
use protobuf::Message;
use runtime::Instant;
use security::Caller;
use tracker::TrackerHandle;

use super::Event;
use super::deadline::{self, Late};
use super::replies::Reply;
use crate::authorization::Claims;
use crate::call::{Call, broken};
use crate::rpc_table::{self, RpcId};
use crate::rpcs::{live_rpcs, messages};
use crate::service::Service;
use crate::{feedback, flashback, message, pessimistic, pipelined, pushdown, raw, txn};

/// Upper bound of the bytes that a response's id, tags and lengths add to the message.
const FRAME_BYTES: usize = 32;

/// The scheduling class of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Returns as many pairs as the client requests, so only a few run concurrently.
    Bulk,
    /// Starts a transaction, and may wait for another transaction's lock.
    Lock,
    /// Starts or continues a transaction.
    Begin,
    /// Finishes a transaction, or resolves the locks of others.
    End,
    /// Everything else. A coprocessor request is no bulk read: it must not queue behind long scans,
    /// and TiDB limits its size and their number.
    Ordinary,
}

impl Kind {
    pub(super) fn of(cmd: &Request) -> Kind {
        match cmd {
            Request::Scan(_)
            | Request::BatchGet(_)
            | Request::BufferBatchGet(_)
            | Request::ScanLock(_)
            | Request::RawScan(_)
            | Request::RawBatchGet(_)
            | Request::RawBatchScan(_) => Kind::Bulk,
            Request::PessimisticLock(_) => Kind::Lock,
            Request::Prewrite(_) | Request::Flush(_) => Kind::Begin,
            Request::Commit(_)
            | Request::Cleanup(_)
            | Request::BatchRollback(_)
            | Request::PessimisticRollback(_)
            | Request::ResolveLock(_)
            | Request::CheckTxnStatus(_)
            | Request::CheckSecondaryLocks(_)
            | Request::TxnHeartBeat(_)
            | Request::BroadcastTxnStatus(_)
            | Request::PrepareFlashbackToVersion(_)
            | Request::FlashbackToVersion(_) => Kind::End,
            _ => Kind::Ordinary,
        }
    }
}

/// The stream's bookkeeping for a sub-request.
#[derive(Clone, Copy)]
pub(super) struct Slot {
    pub(super) id: u64,
    pub(super) kind: Kind,
    pub(super) request_bytes: usize,
    pub(super) arrived: Instant,
    /// How long it was in transit before it arrived.
    pub(super) in_transit: Duration,
    /// Set if it waited too long to be started.
    pub(super) late: Option<Late>,
    /// The largest response that can be sent.
    pub(super) response_bytes_max: usize,
}

impl Slot {
    /// Deducts the time waited until `now` from the request's time budget.
    pub(super) fn spend(&mut self, cmd: &mut Request, now: Instant) {
        let waited = self.in_transit + now.saturating_duration_since(self.arrived);
        if let Some(context) = request_context_mut(cmd) {
            self.late = deadline::spend(self.kind, context, waited).err();
        }
    }

    /// Returns the error to reject the request with, if it must not start.
    pub(super) fn rejection(&self) -> Option<storage::Error> {
        self.late.map(Into::into)
    }

    /// Builds the reply for a request that was served.
    pub(super) fn reply<Resp: message::Response + Message>(
        self,
        call: Call,
        mut response: Resp,
        case: fn(Resp) -> Response,
    ) -> Reply {
        let elapsed = call.finish(&mut response);
        let mut bytes = call.fit_into_share(&mut response);
        if bytes > self.response_bytes_max {
            // An oversized message would make gRPC end the stream and fail all requests on it.
            let limit = self.response_bytes_max;
            response = call.reject(storage::Error::ReadTooLarge { limit });
            bytes = message::size(&response);
        }
        call.completed(elapsed);
        Reply {
            call: Some(call),
            bytes: bytes + FRAME_BYTES,
            ..self.bare(Some(case(response)))
        }
    }

    /// Builds the reply for an `Empty` request.
    pub(super) fn reply_empty(self, request: &BatchCommandsEmptyRequest) -> Reply {
        let mut response = BatchCommandsEmptyResponse::default();
        response.set_test_id(request.get_test_id());
        self.bare(Some(Response::Empty(response)))
    }

    /// Builds the reply for an unsupported command; the client fails only this request.
    pub(super) fn reply_unserved(self) -> Reply {
        self.bare(None)
    }

    fn bare(self, response: Option<Response>) -> Reply {
        Reply {
            id: self.id,
            kind: self.kind,
            request_bytes: self.request_bytes,
            response,
            bytes: FRAME_BYTES,
            call: None,
        }
    }
}

impl<E: Engine, L: LockManager, F: KvFormat> Service<E, L, F> {
    fn serve_batched<Req, Resp, Part, Fut>(
        &self,
        call: Call,
        slot: Slot,
        caller: Option<&mut Caller>,
        request: Req,
        future: impl FnOnce(&Part, Req, TrackerHandle) -> Fut,
        case: fn(Resp) -> Response,
    ) -> BoxFuture<'static, Event>
    where
        Req: message::Request + Claims<Resp>,
        Resp: message::Response + Message,
        Fut: Future<Output = Resp> + Send + 'static,
        Self: AsRef<Part>,
    {
        let reply = match slot.rejection() {
            Some(error) => Either::Right(ready(call.reject(error))),
            None => Either::Left(self.start(&call, caller, request, future)),
        };
        async move {
            let response = reply.await;
            let status = broken(&response);
            let reply = slot.reply(call, response, case);
            match status {
                None => Event::Reply(reply),
                Some(status) => Event::Broken(reply, Box::new(status)),
            }
        }
        .boxed()
    }
}

/// Generates the dispatch code for each case of the oneof.
macro_rules! dispatch {
    ($(
        $handler:ident = $future:path: $request:ident => $response:ident $(, batch $case:ident)?;
    )*) => {
        /// The RPCs that BatchCommands carries: each handler with its oneof case.
        pub(crate) const CARRIED: &[(&str, &str)] =
            &[$($((stringify!($handler), stringify!($case)),)?)*];

        /// Returns the request context of a supported command.
        pub(super) fn request_context(cmd: &Request) -> Option<&Context> {
            match cmd {
                $($(Request::$case(request) => Some(request.get_context()),)?)*
                _ => None,
            }
        }

        /// Returns the mutable request context of a supported command.
        pub(super) fn request_context_mut(cmd: &mut Request) -> Option<&mut Context> {
            match cmd {
                $($(Request::$case(request) => Some(request.mut_context()),)?)*
                _ => None,
            }
        }

        impl<E: Engine, L: LockManager, F: KvFormat> Service<E, L, F> {
            /// Starts a command; returns `None` if it is unsupported.
            pub(super) fn start_batched(
                &self,
                slot: Slot,
                cmd: Request,
                peer: &str,
                caller: Option<&mut Caller>,
            ) -> Option<BoxFuture<'static, Event>> {
                match cmd {
                    $($(Request::$case(request) => {
                        const RPC: RpcId = rpc_table::live(stringify!($handler));
                        let case: fn(messages::$response) -> Response = Response::$case;
                        let call = self.begin(RPC, &request, slot.arrived, peer.to_owned());
                        Some(self.serve_batched(call, slot, caller, request, $future, case))
                    })?)*
                    _ => None,
                }
            }
        }
    };
}

live_rpcs!(dispatch);
