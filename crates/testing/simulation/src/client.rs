//! Sends hand-written requests, for the checks and for what the `client` crate never sends.
//!
//! It has no region cache: each attempt takes its route from the simulated PD.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv::WriteOutcome;
use kvproto::kvrpcpb::{Context, LockInfo};
use storage::Error;
use txn_types::Key;

use crate::application::Application;
use crate::cluster::Cluster;
use crate::request::Request;

/// Timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum latency from a client to a store.
const LATENCY_MICROS_MAX: u64 = 500;
/// Maximum backoff before a retry.
const PAUSE_MS: u64 = 100;
/// Maximum backoff after a lock that stays.
const LOCK_PAUSE_MS: u64 = 200;

/// The result of sending one request.
pub(crate) enum Reply<T> {
    Response(Result<T, Error>),
    /// The request was not sent: there is no route, or the store is down.
    Unreachable,
    /// The response was lost or timed out.
    Lost,
}

/// Returns whether a write that failed with `error` may still be applied.
pub(crate) fn is_in_doubt(error: &Error) -> bool {
    match error {
        Error::Kv(error) => error.write_outcome() != WriteOutcome::NotWritten,
        _ => false,
    }
}

/// Returns whether a client gets `error` as a region error, and so retries. A store that cannot
/// reach a new PD leader rejects its timestamps for as long as they are ahead of the clock.
pub(crate) fn is_region_error(error: &Error) -> bool {
    matches!(
        error,
        Error::Kv(_) | Error::MaxTimestampNotSynced { .. } | Error::InvalidMaxTsUpdate(_)
    )
}

#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) cluster: Arc<Cluster>,
}

impl Client {
    /// Sends one request to the presumed leader for `key`, which is encoded like region boundaries.
    pub(crate) async fn send<T>(&self, key: &[u8], request: impl Request<T>) -> Reply<T> {
        let cluster = &self.cluster;
        match cluster.pd.route(key, &cluster.rng) {
            Some(route) => self.send_to(route.context(), request).await,
            None => Reply::Unreachable,
        }
    }

    /// Sends one request to the peer in `ctx`.
    pub(crate) async fn send_to<T>(&self, ctx: Context, request: impl Request<T>) -> Reply<T> {
        let cluster = &self.cluster;
        let Some(store) = cluster.running(ctx.get_peer().get_store_id()) else {
            return Reply::Unreachable;
        };
        let incarnation = store.incarnation.clone();
        let response = async move {
            cluster.random_delay(LATENCY_MICROS_MAX).await;
            store.until_resumed(cluster).await;
            let response = request.start(&store.storage, ctx);
            drop(store);
            response.await
        };
        match cluster
            .runtime
            .timer
            .timeout(REQUEST_TIMEOUT, response)
            .await
        {
            Ok(response) if incarnation.is_alive() => Reply::Response(response),
            _ => Reply::Lost,
        }
    }

    /// Retries a request until a store returns a definite result. The request must be idempotent.
    pub(crate) async fn send_with_retry<T>(
        &self,
        key: &[u8],
        request: impl Request<T> + Clone,
    ) -> Result<T, Error> {
        for attempt in 1_u64.. {
            let why = match self.send(key, request.clone()).await {
                Reply::Response(Err(error)) if is_region_error(&error) => error.to_string(),
                Reply::Response(response) => return response,
                Reply::Unreachable => "no reachable store".to_owned(),
                Reply::Lost => "no response".to_owned(),
            };
            if attempt.is_power_of_two() && attempt > 8 {
                let key = String::from_utf8_lossy(key);
                let what = format!("{attempt} attempts at {key:?}, last error: {why}");
                self.cluster.log_event(what);
            }
            self.pause(PAUSE_MS).await;
        }
        unreachable!("the loop ends only with a response")
    }

    /// Like [`send_with_retry`](Self::send_with_retry), to the region of a transactional key.
    pub(crate) async fn call<T>(
        &self,
        key: &[u8],
        request: impl Request<T> + Clone,
    ) -> Result<T, Error> {
        let key = Key::from_raw(key);
        self.send_with_retry(key.as_encoded(), request).await
    }

    /// Resolves a lock whose transaction has ended, or else backs off. The caller then retries.
    pub(crate) async fn resolve(&self, lock: &LockInfo) {
        // A new process remembers no outcome, so that it asks the primary key each time.
        let application = Application::start(&self.cluster);

        match application.resolve(lock).await {
            true => self.cluster.count("lock resolved"),
            false => self.pause(LOCK_PAUSE_MS).await,
        }
    }

    /// Decides at random whether this client crashes now.
    pub(crate) fn dies(&self) -> bool {
        let dies = self.cluster.has_fault(50);
        if dies {
            self.cluster.count("client died");
        }
        dies
    }

    /// Returns whether writes are suspended.
    pub(crate) fn only_reads(&self) -> bool {
        self.cluster.quiet.load(Ordering::Relaxed)
    }

    pub(crate) async fn pause(&self, most_ms: u64) {
        let pause = Duration::from_millis(self.cluster.rng.below(most_ms + 1));
        self.cluster.runtime.timer.sleep(pause).await;
    }
}
