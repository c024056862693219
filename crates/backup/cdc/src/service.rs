//! The gRPC handlers. Each stream is a task in a pool whose threads may block.

use std::future::ready;
use std::pin::pin;

use access::{KeyKind, Role};
use change_feed::Hub;
use client::{FEATURES_HEADER, MULTIPLEXING_FEATURE, WatchHeaders};
use engine_traits::KvEngine;
use futures::future::{Either, select};
use futures::{FutureExt as _, SinkExt as _, StreamExt as _};
use grpcio::{
    DuplexSink, RequestStream, RpcContext, RpcStatus, RpcStatusCode, Service, WriteFlags,
};
use kvproto::cdcpb::{
    ChangeData, ChangeDataEvent, ChangeDataRequest, ChangeDataRequest_KvAPI as KvApi,
    create_change_data,
};
use runtime::Shutdown;
use security::{Caller, Gate, Rejection};
use yatp::{Pool, TaskOptions};

use crate::session::{StreamOptions, user_key_range};
use crate::stream::{StreamError, serve_stream};

/// The change feed of a store. Clones share their state.
#[derive(Clone)]
pub struct ChangeDataService<E: KvEngine> {
    /// The store's subscriptions.
    pub hub: Hub<E>,
    /// The id of the store's cluster.
    pub cluster_id: u64,
    /// Runs the streams.
    pub pool: Pool,
    /// Ends the streams.
    pub shutdown: Shutdown,
    /// Checks the range of each subscription.
    pub gate: Gate,
}

impl<E: KvEngine> ChangeDataService<E> {
    /// Returns the service `ChangeData`.
    #[must_use]
    pub fn service(&self) -> Service {
        create_change_data(self.clone())
    }

    fn start(
        &self,
        ctx: &RpcContext<'_>,
        is_multiplexed: bool,
        requests: RequestStream<ChangeDataRequest>,
        sink: DuplexSink<ChangeDataEvent>,
    ) {
        let options = StreamOptions {
            cluster_id: self.cluster_id,
            peer: ctx.peer(),
            is_multiplexed,
            watch: WatchHeaders::parse(ctx.request_headers().iter()),
        };
        let hub = self.hub.clone();
        let shutdown = self.shutdown.clone();
        let caller = self.gate.caller(ctx);

        // Dropping a stream cancels its call. The client subscribes again, under the new policy.
        let revoked = Caller::revoked(caller.as_ref());
        let stream = async move {
            let served = pin!(run(hub, shutdown, options, caller, requests, sink));
            select(pin!(revoked), served).await;
        };

        // If the store is stopping, dropping the sink cancels the call.
        let _ = self.pool.spawn(TaskOptions::default(), stream);
    }
}

async fn run<E: KvEngine>(
    hub: Hub<E>,
    shutdown: Shutdown,
    options: StreamOptions,
    mut caller: Option<Caller>,
    mut requests: RequestStream<ChangeDataRequest>,
    mut sink: DuplexSink<ChangeDataEvent>,
) {
    let peer = options.peer.clone();
    let mut rejection = None;

    let ended = {
        let admit = |request: &ChangeDataRequest| {
            let verdict = caller.as_mut().map(|caller| authorize(caller, request));
            rejection = verdict.and_then(Result::err);
            ready(rejection.is_none())
        };
        let received = requests
            .by_ref()
            .scan((), |(), request| ready(request.ok()));
        let admitted = received.take_while(admit);

        let add_flags = |message| ready(Ok::<_, grpcio::Error>((message, WriteFlags::default())));
        let mut messages = (&mut sink).with(add_flags);

        let served = pin!(serve_stream(&hub, options, admitted, &mut messages));
        match select(served, shutdown.wait()).await {
            Either::Left((ended, _)) => ended,
            Either::Right(_) => Err(StreamError::Disconnected),
        }
    };

    if let Some(rejection) = rejection {
        // The client may have disconnected.
        let _ = sink.fail(rejection.into()).await;
        return;
    }

    // After an error, dropping the sink cancels the call. A status could not overtake the message
    // that the client does not take.
    match ended {
        // TiCDC probes for EventFeedV2 with an empty stream, which must end with OK.
        Ok(()) => drop(sink.close().await),
        Err(StreamError::Disconnected) => {}
        Err(StreamError::Stalled) => {
            tracing::warn!(peer, "closing a change feed whose client does not read");
        }
    }
}

/// Checks the keys of a subscription.
fn authorize(caller: &mut Caller, request: &ChangeDataRequest) -> Result<(), Rejection> {
    if request.has_deregister() || request.has_notify_txn_status() {
        return Ok(());
    }

    let kind = match request.get_kv_api() {
        KvApi::TiDB | KvApi::TxnKV => KeyKind::Txn,
        KvApi::RawKV => KeyKind::Raw,
    };
    let range = user_key_range(request);

    caller.check_details("EventFeed", |roles| {
        let granted = roles.keys(Role::Feed);
        granted.check_range(kind, &range.start, &range.end)
    })
}

/// Returns whether the client asks for multiplexing, or else a feature that this server lacks.
fn parse_features(ctx: &RpcContext<'_>) -> Result<bool, String> {
    let mut is_multiplexed = false;

    for (name, value) in ctx.request_headers().iter() {
        if name != FEATURES_HEADER {
            continue;
        }

        for feature in String::from_utf8_lossy(value).split(',').map(str::trim) {
            match feature {
                MULTIPLEXING_FEATURE => is_multiplexed = true,
                "" => {}
                unknown => return Err(unknown.to_owned()),
            }
        }
    }
    Ok(is_multiplexed)
}

impl<E: KvEngine> ChangeData for ChangeDataService<E> {
    fn event_feed(
        &mut self,
        ctx: RpcContext<'_>,
        requests: RequestStream<ChangeDataRequest>,
        sink: DuplexSink<ChangeDataEvent>,
    ) {
        let is_multiplexed = false;
        self.start(&ctx, is_multiplexed, requests, sink);
    }

    fn event_feed_v2(
        &mut self,
        ctx: RpcContext<'_>,
        requests: RequestStream<ChangeDataRequest>,
        sink: DuplexSink<ChangeDataEvent>,
    ) {
        match parse_features(&ctx) {
            Ok(is_multiplexed) => self.start(&ctx, is_multiplexed, requests, sink),
            Err(feature) => {
                let reason = format!("the change feed has no feature {feature:?}");
                let status = RpcStatus::with_message(RpcStatusCode::UNIMPLEMENTED, reason);
                ctx.spawn(sink.fail(status).map(drop));
            }
        }
    }
}
