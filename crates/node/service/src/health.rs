//! `grpc.health.v1.Health` over `kvproto::healthpb`.
//!
//! Clones of a [`HealthService`] share their statuses. As the health checking protocol specifies,
//! `Check` of an unknown service returns `NOT_FOUND`, and `Watch` returns `SERVICE_UNKNOWN` and
//! keeps watching. A watcher holds one status, never a queue.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use futures::channel::oneshot;
use futures::future::{self, Either};
use futures::{SinkExt as _, TryFutureExt as _};
use grpcio::{RpcContext, RpcStatus, RpcStatusCode, ServerStreamingSink, UnarySink, WriteFlags};
use kvproto::healthpb::{
    Health, HealthCheckRequest, HealthCheckResponse, HealthCheckResponse_ServingStatus,
};
use parking_lot::Mutex;

/// Whether a service can be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServingStatus {
    /// The service accepts requests.
    Serving,
    /// The process is running but does not accept requests.
    NotServing,
}

impl From<ServingStatus> for HealthCheckResponse_ServingStatus {
    fn from(status: ServingStatus) -> Self {
        match status {
            ServingStatus::Serving => HealthCheckResponse_ServingStatus::SERVING,
            ServingStatus::NotServing => HealthCheckResponse_ServingStatus::NOT_SERVING,
        }
    }
}

#[derive(Default)]
struct Registry {
    /// By service name; the whole server is "".
    statuses: HashMap<String, ServingStatus>,
    /// Incremented on every change; a watcher waits for it to exceed the revision it last sent.
    revision: u64,
    /// Woken, and dropped, at the next change.
    waiting: Vec<oneshot::Sender<()>>,
    /// After a shutdown every status is NOT_SERVING and watchers end.
    closed: bool,
}

/// The serving statuses, and the gRPC service that reports them.
#[derive(Clone, Default)]
pub struct HealthService {
    registry: Arc<Mutex<Registry>>,
}

impl HealthService {
    /// Creates a health service without any status.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the status of `service`; "" is the server as a whole.
    pub fn set(&self, service: &str, status: ServingStatus) {
        let waiting = {
            let mut registry = self.registry.lock();
            if registry.closed || registry.statuses.get(service) == Some(&status) {
                return;
            }
            registry.statuses.insert(service.to_owned(), status);
            registry.revision += 1;
            std::mem::take(&mut registry.waiting)
        };
        wake(waiting);
    }

    /// Permanently sets every status to NOT_SERVING and ends all watchers.
    pub fn shutdown(&self) {
        let waiting = {
            let mut registry = self.registry.lock();
            registry.closed = true;
            registry.revision += 1;
            for status in registry.statuses.values_mut() {
                *status = ServingStatus::NotServing;
            }
            std::mem::take(&mut registry.waiting)
        };
        wake(waiting);
    }

    /// Returns the status of `service`, if it has one.
    pub fn get(&self, service: &str) -> Option<ServingStatus> {
        self.registry.lock().statuses.get(service).copied()
    }

    /// Resolves with the current status once there is a change after revision `seen`.
    async fn changed(&self, service: &str, seen: Option<u64>) -> Observed {
        loop {
            let woken = {
                let mut registry = self.registry.lock();
                if seen != Some(registry.revision) || registry.closed {
                    return Observed {
                        status: registry.statuses.get(service).copied(),
                        revision: registry.revision,
                        closed: registry.closed,
                    };
                }
                registry.waiting.retain(|waiter| !waiter.is_canceled());
                let (waker, woken) = oneshot::channel();
                registry.waiting.push(waker);
                woken
            };
            // A dropped sender is a change as well.
            let _ = woken.await;
        }
    }
}

struct Observed {
    status: Option<ServingStatus>,
    revision: u64,
    closed: bool,
}

fn wake(waiting: Vec<oneshot::Sender<()>>) {
    for waiter in waiting {
        // The watcher may have disconnected.
        let _ = waiter.send(());
    }
}

fn response(status: Option<ServingStatus>) -> HealthCheckResponse {
    let mut response = HealthCheckResponse::default();
    response.set_status(status.map_or(
        HealthCheckResponse_ServingStatus::SERVICE_UNKNOWN,
        Into::into,
    ));
    response
}

impl Health for HealthService {
    fn check(
        &mut self,
        ctx: RpcContext<'_>,
        req: HealthCheckRequest,
        sink: UnarySink<HealthCheckResponse>,
    ) {
        let sent = match self.get(req.get_service()) {
            Some(status) => sink.success(response(Some(status))),
            None => sink.fail(RpcStatus::with_message(
                RpcStatusCode::NOT_FOUND,
                format!("unknown service {:?}", req.get_service()),
            )),
        };
        ctx.spawn(sent.map_err(|_| ()).unwrap_or_else(|()| ()));
    }

    fn watch(
        &mut self,
        ctx: RpcContext<'_>,
        req: HealthCheckRequest,
        mut sink: ServerStreamingSink<HealthCheckResponse>,
    ) {
        let health = self.clone();
        ctx.spawn(async move {
            let mut reported: Option<Option<ServingStatus>> = None;
            let mut seen = None;
            loop {
                // A watcher whose client has disconnected must not linger until the next change.
                let left = future::poll_fn(|cx| match sink.poll_ready_unpin(cx) {
                    Poll::Ready(Err(_)) => Poll::Ready(()),
                    Poll::Ready(Ok(())) | Poll::Pending => Poll::Pending,
                });
                let changed = pin!(health.changed(req.get_service(), seen));
                let now = match future::select(changed, left).await {
                    Either::Left((now, _)) => now,
                    Either::Right(((), _)) => return,
                };
                seen = Some(now.revision);
                if reported != Some(now.status) {
                    reported = Some(now.status);
                    let message = (response(now.status), WriteFlags::default());
                    if sink.send(message).await.is_err() {
                        return;
                    }
                }
                if now.closed {
                    let _ = sink.close().await;
                    return;
                }
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use futures::executor::block_on;

    use super::*;

    #[test]
    fn a_watcher_sees_changes_and_the_end() {
        let health = HealthService::new();
        let first = block_on(health.changed("", None));
        assert_eq!(first.status, None);
        let seen = Some(first.revision);
        assert!(health.changed("", seen).now_or_never().is_none());

        health.set("", ServingStatus::Serving);
        let second = block_on(health.changed("", seen));
        assert_eq!(second.status, Some(ServingStatus::Serving));
        health.set("", ServingStatus::Serving);
        assert!(
            health
                .changed("", Some(second.revision))
                .now_or_never()
                .is_none()
        );

        health.shutdown();
        let last = block_on(health.changed("", Some(second.revision)));
        assert!(last.closed);
        assert_eq!(last.status, Some(ServingStatus::NotServing));
        health.set("", ServingStatus::Serving);
        assert_eq!(health.get(""), Some(ServingStatus::NotServing));
    }

    #[test]
    fn waiters_that_left_are_forgotten() {
        let health = HealthService::new();
        for _ in 0..100 {
            assert!(health.changed("", Some(0)).now_or_never().is_none());
        }
        assert!(health.registry.lock().waiting.len() <= 1);
    }
}
