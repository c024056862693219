//! Opens the link for one stream, which meanwhile sends over gRPC.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::oneshot;
use grpcio::{Channel, Client, RpcStatusCode};
use parking_lot::Mutex;
use runtime::{Backoff, Instant};
use security::connect_link;

use super::connection::{Link, LinkReader};
use super::fallback::Fallback;
use super::handshake::{HANDSHAKE_MAX, Hello, Keepalive, OFFER, Offer, read_verdict};
use super::suspension::Suspension;
use super::threads::LinkThreads;
use crate::client::{Links, call_option};
use crate::identity::TARGET_HEADER;

/// A dialer receives only pings.
const RESPONSE_BYTES_MAX: usize = 1 << 10;

/// The pauses from the second attempt on.
const BACKOFF: Backoff = Backoff {
    min: Duration::from_millis(100),
    max: Duration::from_secs(30),
};
/// From this pause on, a stream whose links keep breaking is reported.
const REPORTED_PAUSE: Duration = Duration::from_secs(3);

/// A gRPC channel to another server.
#[derive(Clone)]
pub(crate) struct GrpcRoute {
    pub(crate) address: String,
    pub(crate) channel: Channel,
}

/// Opens one link after another to the same server.
pub(crate) struct Dialer {
    store_id: u64,
    links: Arc<Links>,
    threads: Arc<LinkThreads>,
    attempts: Mutex<Attempts>,
    suspension: Arc<Mutex<Suspension>>,
}

enum NoOffer {
    /// The server has responded, with this reason.
    Declined(String),
    Unreachable,
}

impl Dialer {
    pub(crate) fn new(
        store_id: u64,
        links: &Arc<Links>,
        threads: &Arc<LinkThreads>,
        suspension: Arc<Mutex<Suspension>>,
    ) -> Arc<Self> {
        Arc::new(Dialer {
            store_id,
            links: links.clone(),
            threads: threads.clone(),
            attempts: Mutex::default(),
            suspension,
        })
    }

    /// Records that its last link has failed while gRPC still worked.
    pub(crate) fn suspend(&self, reason: &str) {
        let now = self.links.runtime.clock.now();
        let last_attempt = self.attempts.lock().last_attempt;

        if let Some((token, _)) = last_attempt {
            self.suspension.lock().record_failure(token, reason, now);
        }
    }

    /// Tries until a link is open. Returns `None` if gRPC fails too.
    pub(crate) async fn dial(self: &Arc<Self>, route: GrpcRoute) -> Option<OpenLink> {
        let (opened, link) = oneshot::channel();

        let dialer = self.clone();
        let serving = async move {
            let Some(mut reader) = dialer.until_open(route).await else {
                return;
            };
            let _ = opened.send(reader.link().clone());

            // Only pings come back.
            while reader.read(&mut Vec::new()).await.is_ok() {}
        };

        let (running, dropped) = oneshot::channel();
        let spawned = self.threads.spawn(async move {
            tokio::select! {
                biased;
                () = serving => {}
                _ = dropped => {}
            }
        });

        if let Err(error) = spawned {
            tracing::debug!(%error, "failed to start the thread for links");
        }

        Some(OpenLink {
            link: link.await.ok()?,
            _reader: running,
        })
    }

    async fn until_open(&self, route: GrpcRoute) -> Option<LinkReader> {
        let runtime = &self.links.runtime;
        let mut fallback = None;

        loop {
            let offer = match self.request_offer(&route.channel).await {
                Ok(offer) => offer,
                Err(NoOffer::Unreachable) => return None,
                Err(NoOffer::Declined(reason)) => {
                    fallback = Some(self.fallback(reason));
                    runtime.timer.sleep(BACKOFF.max).await;
                    continue;
                }
            };

            let now = runtime.clock.now();
            let suspended_for = self.suspension.lock().reason(offer.token, now);
            if let Some(reason) = suspended_for {
                fallback = Some(self.fallback(reason));
                runtime.timer.sleep(BACKOFF.max).await;
                continue;
            }

            let pause = self.attempts.lock().next(offer.token, now);
            if pause >= REPORTED_PAUSE && fallback.is_none() {
                fallback.replace(self.fallback("its links keep breaking".to_owned()));
            }
            runtime.timer.sleep(pause).await;

            let address = offer.address(&route.address);
            let opening = self.open(&address, offer.token);
            let error = match runtime.timer.timeout(HANDSHAKE_MAX, opening).await {
                Ok(Ok(reader)) => return Some(reader),
                Ok(Err(error)) => error,
                Err(_) => io::ErrorKind::TimedOut.into(),
            };
            fallback = Some(self.fallback(format!("no link to {address}: {error}")));
        }
    }

    fn fallback(&self, reason: String) -> Fallback {
        let server = format!("{} {}", self.links.addresses.kind(), self.store_id);

        Fallback::new(server, reason)
    }

    async fn request_offer(&self, channel: &Channel) -> Result<Offer, NoOffer> {
        let call = async {
            let target = self.store_id.to_string();
            let option = call_option(self.links.identity, Some((TARGET_HEADER, &target)))?;

            let client = Client::new(channel.clone());
            client
                .unary_call_async(&OFFER, &Vec::new(), option.timeout(HANDSHAKE_MAX))?
                .await
        };

        let declined = |reason: &str| NoOffer::Declined(reason.to_owned());
        match call.await {
            Ok(bytes) => {
                Offer::from_bytes(&bytes).ok_or_else(|| declined("its offer is malformed"))
            }
            Err(grpcio::Error::RpcFailure(status)) => Err(match status.code() {
                RpcStatusCode::UNIMPLEMENTED => declined("it runs TiKV or an earlier release"),
                RpcStatusCode::UNAVAILABLE
                | RpcStatusCode::DEADLINE_EXCEEDED
                | RpcStatusCode::CANCELLED => NoOffer::Unreachable,
                _ => declined(status.message()),
            }),
            Err(_) => Err(NoOffer::Unreachable),
        }
    }

    async fn open(&self, address: &str, token: u128) -> io::Result<LinkReader> {
        let settings = &self.links.settings;
        let keepalive = Keepalive::new(settings.keepalive_time, settings.keepalive_timeout);

        let mut stream = connect_link(&self.links.security, address, keepalive.timeout).await?;
        Hello { token, keepalive }.write(&mut *stream).await?;
        read_verdict(&mut *stream).await?;

        Ok(LinkReader::open(
            stream,
            keepalive,
            RESPONSE_BYTES_MAX,
            &self.links.runtime,
        ))
    }
}

/// A link, which closes when this is dropped.
pub(crate) struct OpenLink {
    pub(crate) link: Arc<Link>,
    _reader: oneshot::Sender<()>,
}

/// Spaces the attempts, including those that succeed. If a network breaks each link soon after its
/// handshake, the stream then spends most of its time on gRPC.
#[derive(Default)]
struct Attempts {
    /// The attempts in a row that have failed, or whose link has not lasted.
    failures: u32,
    /// The token and the time of the last attempt.
    last_attempt: Option<(u128, Instant)>,
}

impl Attempts {
    /// Returns the pause before the next attempt. A new token shows that the server has restarted,
    /// which explains the end of the last link.
    fn next(&mut self, token: u128, now: Instant) -> Duration {
        self.failures = match self.last_attempt {
            Some((last_token, at)) if last_token == token && now < at + BACKOFF.max => {
                self.failures.saturating_add(1)
            }
            _ => 0,
        };

        let pause = BACKOFF.pause_after(self.failures);
        self.last_attempt = Some((token, now + pause));
        pause
    }
}

#[cfg(test)]
mod tests {
    use runtime::VirtualClock;

    use super::*;

    #[test]
    fn backoff_grows_until_a_link_lasts_or_the_server_restarts() {
        let clock = VirtualClock::new();
        let mut history = Attempts::default();

        let attempts = [(1, 0), (1, 1), (1, 13), (1, 60), (1, 1), (2, 1)];
        let pauses = attempts.map(|(token, seconds_later)| {
            clock.advance(Duration::from_secs(seconds_later));
            history.next(token, clock.now()).as_millis()
        });

        assert_eq!(pauses, [0, 100, 200, 0, 100, 0]);
    }
}
