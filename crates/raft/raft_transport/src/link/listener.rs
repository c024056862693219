//! Offers and accepts links, and passes their frames to the inbox.

use std::io;
use std::sync::{Arc, Weak};

use futures::FutureExt as _;
use grpcio::{RpcContext, RpcStatus, RpcStatusCode, Service, ServiceBuilder, UnarySink};
use runtime::quota::{Quota, Reservation};
use runtime::{Runtime, Shutdown};
use security::{Caller, IncomingLink};
use tokio::sync::Semaphore;

use super::connection::{ACK_INTERVAL, LinkReader, ReadError};
use super::frame::{BUFFER_BYTES_MAX, Frame};
use super::handshake::{HANDSHAKE_MAX, Hello, OFFER, Offer, write_verdict};
use super::threads::LinkThreads;
use crate::client::streams_per_store;
use crate::identity::ServiceIdentity;
use crate::metrics;
use crate::receiver::{RaftInbox, RaftReceiver, unless_revoked};

/// The connections that have not presented a token yet. Further ones are closed.
const HANDSHAKES_MAX: usize = 64;

/// The dependencies and limits of a [`LinkListener`].
pub struct ListenerOptions {
    /// The identity of this server.
    pub identity: ServiceIdentity,
    /// The port to offer, or why there is none.
    pub port: Result<u16, String>,
    /// Receives the Raft messages.
    pub inbox: Arc<dyn RaftInbox>,
    /// The size of the largest message.
    pub message_bytes_max: usize,
    /// Bounds the large, incomplete frames of all links together.
    pub memory: Quota,
    /// Clock, timers and threads.
    pub runtime: Runtime,
    /// Closes all links.
    pub shutdown: Shutdown,
}

/// The receiving end of a server's links.
///
/// The links do not keep it alive. Its inbox may hold an engine, which must close with the server.
pub struct LinkListener {
    options: ListenerOptions,
    token: u128,
    receiver: RaftReceiver,
    threads: LinkThreads,
    handshakes: Arc<Semaphore>,
}

impl LinkListener {
    /// Creates a listener. It binds no port: the owner of one calls [`accept`](Self::accept).
    #[must_use]
    pub fn new(options: ListenerOptions) -> Arc<LinkListener> {
        metrics::register_links();

        let mut token = [0; size_of::<u128>()];
        options.runtime.rng.fill(&mut token);

        Arc::new(LinkListener {
            token: u128::from_be_bytes(token),
            receiver: RaftReceiver::new(options.inbox.clone(), options.identity),
            threads: LinkThreads::new(
                "link-in",
                streams_per_store(),
                &options.runtime,
                &options.shutdown,
            ),
            handshakes: Arc::new(Semaphore::new(HANDSHAKES_MAX)),
            options,
        })
    }

    /// Returns the gRPC service that makes the offers.
    #[must_use]
    pub fn offer_service(self: &Arc<Self>) -> Service {
        let listener = self.clone();
        let handler = move |ctx: RpcContext<'_>, _request, sink: UnarySink<Vec<u8>>| {
            let responding = match listener.offer(&ctx) {
                Ok(offer) => sink.success(offer.to_bytes()),
                Err(status) => sink.fail(status),
            };
            ctx.spawn(responding.map(drop));
        };

        ServiceBuilder::new()
            .add_unary_handler(&OFFER, handler)
            .build()
    }

    fn offer(&self, ctx: &RpcContext<'_>) -> Result<Offer, RpcStatus> {
        let recipient = self.receiver.recipient();
        recipient.check_stream(&ctx.peer(), ctx.request_headers())?;

        let declined = |reason| RpcStatus::with_message(RpcStatusCode::FAILED_PRECONDITION, reason);
        Ok(Offer {
            port: self.options.port.clone().map_err(declined)?,
            token: self.token,
        })
    }

    /// Serves a connection that begins like a link. It does not block.
    pub fn accept(self: &Arc<Self>, incoming: IncomingLink) -> io::Result<()> {
        let slot = self.handshakes.clone().try_acquire_owned();
        let slot = slot.map_err(|_| io::Error::other("too many handshakes of links"))?;

        let peer = incoming.address.to_string();
        let certificate = incoming.certificate.clone();
        let handshake = self.handshake(incoming);
        let timer = self.options.runtime.timer.clone();
        let listener = Arc::downgrade(self);
        let memory = self.options.memory.clone();

        self.threads.spawn(async move {
            let accepted = timer.timeout(HANDSHAKE_MAX, handshake).await;
            drop(slot);

            match accepted.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                Ok((reader, caller)) => {
                    let usage = Usage::new(&memory);
                    let serving = async {
                        unless_revoked(caller, serve(listener, reader, usage, &peer)).await;
                    };

                    match certificate {
                        // The watch logs why it closes a link.
                        Some(certificate) => drop(certificate.while_valid(serving).await),
                        None => serving.await,
                    }
                }
                Err(error) => tracing::debug!(peer, %error, "rejected a link"),
            }
        })
    }

    fn handshake(
        &self,
        incoming: IncomingLink,
    ) -> impl Future<Output = io::Result<(LinkReader, Option<Caller>)>> + use<> {
        let token = self.token;
        let message_bytes_max = self.options.message_bytes_max;
        let runtime = self.options.runtime.clone();

        async move {
            let (mut stream, admission) = incoming.adopt()?;
            let hello = Hello::read(&mut *stream).await?;

            let admission = admission.and_then(|caller| match hello.token == token {
                true => Ok(caller),
                false => Err("this port belongs to another server".to_owned()),
            });
            write_verdict(&mut *stream, admission.as_ref().err().map(String::as_str)).await?;
            let caller = admission.map_err(io::Error::other)?;

            let reader = LinkReader::open(stream, hello.keepalive, message_bytes_max, &runtime);
            Ok((reader, caller))
        }
    }

    /// Handles the frames of one read. An error closes the link.
    fn deliver(&self, frames: &mut Vec<Frame>, peer: &str) -> Result<(), RpcStatus> {
        let mut messages = Vec::with_capacity(frames.len());

        for frame in frames.drain(..) {
            match frame {
                Frame::Ping => {}
                Frame::Raft(message) => messages.push(message),
            }
        }

        self.receiver.deliver(peer, messages)
    }
}

/// Reads a link until it ends.
async fn serve(listener: Weak<LinkListener>, mut reader: LinkReader, mut usage: Usage, peer: &str) {
    let mut frames = Vec::new();
    let mut last_ack = None;

    loop {
        let read = reader.read(&mut frames).await;
        let Some(listener) = listener.upgrade() else {
            return;
        };

        if let Err(ReadError::BadFrame(error)) = &read {
            listener
                .receiver
                .recipient()
                .malformed(peer, error.to_string());
        }
        if read.is_err() || listener.deliver(&mut frames, peer).is_err() {
            return;
        }

        if !usage.fits(reader.pending_bytes()) {
            return metrics::raft_rejected("memory");
        }

        let now = listener.options.runtime.clock.now();
        if last_ack.is_none_or(|at| now >= at + ACK_INTERVAL) {
            reader.link().send([Frame::Ping]);
            last_ack = Some(now);
        }
    }
}

/// Counts one link, and its part of the memory quota.
struct Usage {
    memory: Reservation,
}

impl Usage {
    fn new(quota: &Quota) -> Usage {
        metrics::LINKS.inc();

        Usage {
            memory: Reservation::empty(quota),
        }
    }

    /// Charges an incomplete frame. A small one is free, so it passes under any pressure.
    fn fits(&mut self, pending_bytes: usize) -> bool {
        let bytes = pending_bytes.saturating_sub(BUFFER_BYTES_MAX);
        let held_bytes = self.memory.bytes();

        if bytes <= held_bytes {
            self.memory.shrink(held_bytes - bytes);
            return true;
        }
        self.memory.grow(bytes - held_bytes).is_ok()
    }
}

impl Drop for Usage {
    fn drop(&mut self) {
        metrics::LINKS.dec();
    }
}
