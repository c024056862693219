//! The `LogBackup` service, through which an advancer learns the checkpoints of a store.

use std::pin::pin;

use engine_traits::KvEngine;
use futures::channel::{mpsc, oneshot};
use futures::future::select;
use futures::{FutureExt as _, SinkExt as _, StreamExt as _};
use grpcio::{
    RpcContext, RpcStatus, RpcStatusCode, ServerStreamingSink, Service, UnarySink, WriteFlags,
};
use kv::region_error;
use kvproto::logbackuppb as pb;
use security::Caller;

use crate::shared::LogBackup;

/// The events of one message. Each has two keys.
const EVENTS_PER_MESSAGE: usize = 1024;
/// The flushes that wait for a slow advancer.
const QUEUED_FLUSHES_MAX: usize = 2;

impl<E: KvEngine> LogBackup<E> {
    /// Returns the service `LogBackup`.
    #[must_use]
    pub fn service(&self) -> Service {
        pb::create_log_backup(self.clone())
    }

    fn checkpoint_of(&self, region: pb::RegionIdentity) -> pb::RegionCheckpoint {
        let mut response = pb::RegionCheckpoint::default();

        match self.0.state.lock().flushed.get(&region.id) {
            Some(flushed) if flushed.version == region.epoch_version => {
                response.set_checkpoint(flushed.checkpoint.into_inner());
            }
            Some(_) => response.set_err(region_error::epoch_not_match(None, Vec::new())),
            None => response.set_err(region_error::not_leader(region.id, None)),
        }

        response.set_region(region);
        response
    }
}

impl<E: KvEngine> pb::LogBackup for LogBackup<E> {
    fn get_last_flush_ts_of_region(
        &mut self,
        ctx: RpcContext<'_>,
        request: pb::GetLastFlushTSOfRegionRequest,
        sink: UnarySink<pb::GetLastFlushTSOfRegionResponse>,
    ) {
        let checkpoints = request
            .regions
            .into_iter()
            .map(|region| self.checkpoint_of(region));

        let mut response = pb::GetLastFlushTSOfRegionResponse::default();
        response.set_checkpoints(checkpoints.collect());
        ctx.spawn(sink.success(response).map(drop));
    }

    fn subscribe_flush_event(
        &mut self,
        ctx: RpcContext<'_>,
        _: pb::SubscribeFlushEventRequest,
        mut sink: ServerStreamingSink<pb::SubscribeFlushEventResponse>,
    ) {
        let (listener, mut flushes) = mpsc::channel(QUEUED_FLUSHES_MAX);
        let mut state = self.0.state.lock();
        state.listeners.retain(|listener| !listener.is_closed());
        state.listeners.push(listener);
        drop(state);

        let shutdown = self.0.parts.shutdown.clone();
        let revoked = Caller::revoked(self.0.parts.gate.caller(&ctx).as_ref());
        ctx.spawn(async move {
            let forward = async {
                while let Some(events) = flushes.next().await {
                    for events in events.chunks(EVENTS_PER_MESSAGE) {
                        let mut message = pb::SubscribeFlushEventResponse::default();
                        message.set_events(events.into());
                        sink.send((message, WriteFlags::default())).await?;
                    }
                }
                grpcio::Result::Ok(())
            };

            // Dropping the sink cancels the call. After OK, TiDB's advancer would not reconnect.
            let revoked = pin!(revoked);
            select(pin!(forward), select(shutdown.wait(), revoked)).await;
        });
    }

    fn flush_now(
        &mut self,
        ctx: RpcContext<'_>,
        _: pb::FlushNowRequest,
        sink: UnarySink<pb::FlushNowResponse>,
    ) {
        let (waiter, flushed) = oneshot::channel();
        let requester = self.0.state.lock().flush_requests.clone();
        let is_requested =
            requester.is_some_and(|requester| requester.unbounded_send(waiter).is_ok());

        ctx.spawn(async move {
            let mut response = pb::FlushNowResponse::default();

            // The caller may have disconnected.
            let _ = match flushed.await {
                Err(_) if is_requested => {
                    let reason = "the task was paused or stopped before the flush".to_owned();
                    sink.fail(RpcStatus::with_message(RpcStatusCode::ABORTED, reason))
                        .await
                }
                // Without a running task there is no result.
                result => {
                    response.results.extend(result.ok());
                    sink.success(response).await
                }
            };
        });
    }
}
