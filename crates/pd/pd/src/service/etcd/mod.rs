//! The etcd v3 services on PD's port. They only translate for [`etcd`](pd_etcd), which holds
//! all the rules. The calls for users, alarms, snapshots and adding or updating members return
//! `UNIMPLEMENTED`.
//!
//! These requests carry no cluster id, so none is checked.

mod cluster;
mod kv;
mod lease;
mod log_secrets;
mod watch;

use std::sync::Arc;

use futures::TryFutureExt as _;
use grpcio::{RpcContext, RpcStatus, RpcStatusCode, UnarySink};
use kvproto::etcdserverpb::ResponseHeader;
use pd_core::change::Change;
use pd_etcd::{EtcdChange, EtcdError, EtcdResult, EtcdState};
use pd_scheduler::deletions;
use protobuf::Message;

pub use self::watch::WATCHERS_MAX;
use super::reply::Cost;
use super::{Service, Shared};
use crate::memory::{Connection, message_bytes};
use crate::{Error, Result};

/// Returns the status code of an etcd error. Clients compare both the code and the text.
pub(super) fn status_code(error: &EtcdError) -> RpcStatusCode {
    match error {
        EtcdError::EmptyKey
        | EtcdError::KeyNotFound
        | EtcdError::ValueProvided
        | EtcdError::LeaseProvided
        | EtcdError::TooManyOperations
        | EtcdError::TooManyKeysScanned { .. }
        | EtcdError::DuplicateKey => RpcStatusCode::INVALID_ARGUMENT,
        EtcdError::Compacted { .. } | EtcdError::FutureRevision | EtcdError::LeaseTtlTooLarge => {
            RpcStatusCode::OUT_OF_RANGE
        }
        EtcdError::NoSpace | EtcdError::ResponseTooLarge | EtcdError::TooManyRequests => {
            RpcStatusCode::RESOURCE_EXHAUSTED
        }
        EtcdError::LeaseNotFound => RpcStatusCode::NOT_FOUND,
        EtcdError::LeaseExists => RpcStatusCode::FAILED_PRECONDITION,
    }
}

/// Converts PD's own errors to the statuses that an etcd client knows.
fn status_of(error: &Error) -> RpcStatus {
    let (code, text) = match error {
        Error::Etcd(error) => (status_code(error), error.to_string()),
        Error::Stopped => (
            RpcStatusCode::UNAVAILABLE,
            "etcdserver: server stopped".to_owned(),
        ),
        Error::Busy => (
            RpcStatusCode::RESOURCE_EXHAUSTED,
            EtcdError::TooManyRequests.to_string(),
        ),
        Error::InvalidArgument(reason) => (
            RpcStatusCode::INVALID_ARGUMENT,
            format!("etcdserver: {reason}"),
        ),
        Error::MemoryQuota(_) => (RpcStatusCode::RESOURCE_EXHAUSTED, error.to_string()),
        error => (RpcStatusCode::UNKNOWN, error.to_string()),
    };
    RpcStatus::with_message(code, text)
}

impl Shared {
    /// Completes a header whose revision is set.
    fn fill_etcd_header(&self, header: &mut ResponseHeader) {
        header.set_cluster_id(self.cluster_id);
        header.set_member_id(self.member().map_or(0, |member| member.get_member_id()));
        // There has been one leader, ever: this member.
        header.set_raft_term(1);
    }

    fn etcd_header(&self, revision: i64) -> ResponseHeader {
        let mut header = ResponseHeader::default();
        header.set_revision(revision);
        self.fill_etcd_header(&mut header);
        header
    }

    /// Reads the etcd store. The observed state is on disk when this returns.
    pub(super) async fn read_etcd<R>(
        &self,
        look: impl FnOnce(&EtcdState) -> EtcdResult<R>,
    ) -> Result<R> {
        self.check_running()?;
        let look = |state: &pd_core::state::PdState| Ok(look(state.etcd())?);
        self.cluster.read_durable(look).await
    }

    /// Like [`Shared::read_etcd`] for a result that may be large, and then waits for room in the
    /// memory quota. `look` may run twice, and gets the size above which it should give up.
    pub(super) async fn read_etcd_list<R>(
        &self,
        connection: &Connection,
        look: impl Fn(&EtcdState, usize) -> EtcdResult<R>,
        bytes_of: fn(&R) -> usize,
    ) -> Result<R> {
        let look = &look;
        let read = move |bytes_max: usize| self.read_etcd(move |etcd| look(etcd, bytes_max));

        connection.build(read, bytes_of).await
    }

    /// Like [`Shared::change_etcd`] for a response that may be large, because it has previous
    /// values or ranges. If the connection has no room for it, nothing changes.
    pub(super) async fn change_etcd_admitted<R: Message>(
        &self,
        connection: Connection,
        bytes: u32,
        plan: impl FnOnce(&EtcdState) -> EtcdResult<(Vec<EtcdChange>, R)> + Send + 'static,
    ) -> Result<R> {
        let plan = move |etcd: &EtcdState| -> EtcdResult<_> {
            let (changes, response) = plan(etcd)?;

            // The response is charged while the group is written, too.
            Ok(match connection.admit(message_bytes(&response)) {
                Ok(unread) => (changes, Ok((response, unread))),
                Err(error) => (Vec::new(), Err(error)),
            })
        };

        let (response, _unread) = self.change_etcd(bytes, plan).await??;
        Ok(response)
    }

    /// Changes the etcd store with a request of `bytes`.
    pub(super) async fn change_etcd<R: Send + 'static>(
        &self,
        bytes: u32,
        plan: impl FnOnce(&EtcdState) -> EtcdResult<(Vec<EtcdChange>, R)> + Send + 'static,
    ) -> Result<R> {
        self.check_running()?;
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        let _queued = self.memory.reserve_request(bytes)?;

        let cluster_id = self.cluster_id;
        let group = self.member.get().map(|(_, group)| Arc::clone(group));

        let plan = move |state: &pd_core::state::PdState| {
            let (changes, result) = plan(state.etcd())?;
            deletions::check(state.etcd(), cluster_id, &changes)?;

            if let Some(group) = &group {
                log_secrets::check(state, &**group, &changes)?;
            }

            Ok((changes.into_iter().map(Change::Etcd).collect(), result))
        };
        self.cluster.mutate_sized(bytes, plan).await
    }
}

impl Service {
    /// Serves a unary call of an etcd service.
    fn respond_etcd<R: Message>(
        &self,
        ctx: &RpcContext<'_>,
        sink: UnarySink<R>,
        work: impl Future<Output = Result<R>> + Send + 'static,
    ) {
        let work = work.map_err(|error| status_of(&error));

        self.shared.deliver(ctx, sink, work);
    }

    /// Serves a unary call whose `work` makes sure that its connection has room for the response.
    fn respond_etcd_admitted<R, F>(
        &self,
        ctx: &RpcContext<'_>,
        cost: Cost,
        sink: UnarySink<R>,
        work: impl FnOnce(Connection) -> F,
    ) where
        R: Message,
        F: Future<Output = Result<R>> + Send + 'static,
    {
        self.shared.deliver_admitted(ctx, cost, sink, |connection| {
            work(connection).map_err(|error| status_of(&error))
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every variant: code and words are what clients of etcd compare.
    #[test]
    fn errors_have_etcd_codes_and_texts() {
        let cases = [
            (EtcdError::EmptyKey, 3, "key is not provided"),
            (EtcdError::KeyNotFound, 3, "key not found"),
            (EtcdError::ValueProvided, 3, "value is provided"),
            (EtcdError::LeaseProvided, 3, "lease is provided"),
            (
                EtcdError::TooManyOperations,
                3,
                "too many operations in txn request",
            ),
            (
                EtcdError::DuplicateKey,
                3,
                "duplicate key given in txn request",
            ),
            (
                EtcdError::Compacted {
                    compact_revision: 5,
                },
                11,
                "mvcc: required revision has been compacted",
            ),
            (
                EtcdError::FutureRevision,
                11,
                "mvcc: required revision is a future revision",
            ),
            (
                EtcdError::TooManyKeysScanned { keys_max: 9 },
                3,
                "txn request scans more than 9 keys, use fewer or smaller ranges",
            ),
            (EtcdError::NoSpace, 8, "mvcc: database space exceeded"),
            (EtcdError::ResponseTooLarge, 8, "response is too large"),
            (EtcdError::LeaseNotFound, 5, "requested lease not found"),
            (EtcdError::LeaseExists, 9, "lease already exists"),
            (EtcdError::LeaseTtlTooLarge, 11, "too large lease TTL"),
            (EtcdError::TooManyRequests, 8, "too many requests"),
        ];
        for (error, code, words) in cases {
            let status = status_of(&error.into());
            let got: i32 = status.code().into();
            assert_eq!(got, code, "{words}");
            assert_eq!(status.message(), format!("etcdserver: {words}"));
        }
        assert_eq!(
            status_of(&Error::Stopped).code(),
            RpcStatusCode::UNAVAILABLE
        );
        assert_eq!(
            status_of(&Error::Busy).message(),
            "etcdserver: too many requests"
        );
    }
}
