//! Sends the liveness heartbeats for one store over a link of their own.
//!
//! A gRPC thread writes each heartbeat, although any thread could. A store whose gRPC thread hangs
//! serves no client, and must lose its leaders as fast as one that hangs entirely.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use futures::channel::oneshot;
use grpcio::Client;
use liveness::{Heartbeat, HeartbeatResponse};
use parking_lot::Mutex;

use super::{Dialer, Frame, GrpcRoute, Link, LinkReader, LinkTask};

/// A link that is open or about to be. Dropping it closes the link.
pub(crate) struct HeartbeatLink {
    shared: Arc<Shared>,
    task: LinkTask,
    /// Runs tasks on the gRPC thread of the connection to the store.
    executor: Client,
}

#[derive(Default)]
struct Shared {
    link: OnceLock<Arc<Link>>,
    /// One for each heartbeat without a response, in the order of sending.
    responders: Mutex<VecDeque<oneshot::Sender<HeartbeatResponse>>>,
}

impl HeartbeatLink {
    pub(crate) fn open(dialer: &Arc<Dialer>, route: GrpcRoute) -> HeartbeatLink {
        let shared = Arc::<Shared>::default();
        let executor = Client::new(route.channel.clone());

        let reading = shared.clone();
        let task = dialer.start(route, |reader| async move {
            reading.receive_responses(reader).await;

            // The link has closed with its reader, so no responder is added after this.
            reading.responders.lock().clear();
        });
        HeartbeatLink {
            shared,
            task,
            executor,
        }
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.task.has_ended()
    }

    /// Sends a heartbeat, if the link has opened. The response is cancelled if the link closes.
    pub(crate) fn send(
        &self,
        heartbeat: &Heartbeat,
    ) -> Option<oneshot::Receiver<HeartbeatResponse>> {
        let link = self.shared.link.get()?.clone();
        let shared = self.shared.clone();
        let heartbeat = heartbeat.clone();

        let (responder, response) = oneshot::channel();
        let (start, started) = oneshot::channel::<()>();

        // grpcio polls a new task on the calling thread. Only a wake-up moves it to its own.
        self.executor.spawn(async move {
            let _ = started.await;
            shared.write(&link, heartbeat, responder);
        });
        drop(start);

        Some(response)
    }
}

impl Shared {
    fn write(
        &self,
        link: &Link,
        heartbeat: Heartbeat,
        responder: oneshot::Sender<HeartbeatResponse>,
    ) {
        let mut responders = self.responders.lock();

        match link.send([Frame::Heartbeat(heartbeat)]) {
            true => responders.push_back(responder),
            // If it went out after all, its response would count for the next heartbeat.
            false => link.close("the other server does not read its heartbeats"),
        }
    }

    async fn receive_responses(&self, mut reader: LinkReader) {
        self.link.get_or_init(|| reader.link().clone());

        let mut frames = Vec::new();
        while reader.read(&mut frames).await.is_ok() {
            for frame in frames.drain(..) {
                let response = match frame {
                    Frame::Ping => continue,
                    Frame::HeartbeatResponse(response) => response,
                    Frame::Raft(_) | Frame::Heartbeat(_) => return,
                };
                let Some(responder) = self.responders.lock().pop_front() else {
                    return;
                };

                // The heartbeat may have timed out.
                let _ = responder.send(response);
            }
        }
    }
}
