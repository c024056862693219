//! The GC barrier of a watch, which keeps the versions above its position.
//!
//! The watch renews it while it is polled. So one that is not read holds GC back only until the
//! barrier expires.

use std::time::Duration;

use runtime::Instant;
use txn_types::TimeStamp;

use crate::transport::GcBarrier;
use crate::{Client, Error, RejectionKind, Result};

/// The TTL of the barrier of a watch without a hold.
const UNNAMED_TTL: Duration = Duration::from_secs(5 * 60);
const RENEW_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct WatchBarrier {
    client: Client,
    barrier: GcBarrier,
    /// Whether the barrier outlives the watch.
    is_held: bool,
    renew_at: Instant,
}

impl WatchBarrier {
    /// Sets the barrier at `ts`.
    pub(super) async fn set(
        client: &Client,
        id: String,
        hold: Option<Duration>,
        ts: TimeStamp,
    ) -> Result<WatchBarrier> {
        let router = client.router();
        let barrier = GcBarrier {
            keyspace_id: router.keyspace().id(),
            id,
            ts,
            ttl: hold.unwrap_or(UNNAMED_TTL),
        };

        if let Some(safe_point) = router.set_gc_barrier(&barrier).await? {
            return Err(Error::Compacted { safe_point });
        }

        let mut barrier = WatchBarrier {
            client: client.clone(),
            barrier,
            is_held: hold.is_some(),
            renew_at: router.runtime().clock.now(),
        };
        barrier.renew_at += barrier.renew_interval();
        Ok(barrier)
    }

    fn renew_interval(&self) -> Duration {
        RENEW_INTERVAL.min(self.barrier.ttl / 3)
    }

    /// Moves the barrier to `ts`, unless it was renewed a moment ago.
    pub(super) fn advance(&mut self, ts: TimeStamp) {
        let now = self.client.router().runtime().clock.now();
        self.barrier.ts = ts;
        if now < self.renew_at {
            return;
        }

        self.renew_at = now + self.renew_interval();
        self.send(self.barrier.clone());
    }

    /// Ends the hold if no later watch could resume from it after `error`.
    pub(super) fn end_after(&mut self, error: &Error) {
        match error {
            Error::Reset { .. } | Error::Compacted { .. } => self.is_held = false,
            Error::Rejected(rejection) if rejection.kind() == RejectionKind::PermissionDenied => {
                self.is_held = false;
            }
            _ => {}
        }
    }

    /// A failure is harmless: the stores check the safe point for each subscription.
    fn send(&self, barrier: GcBarrier) {
        let pd = self.client.router().cluster().pd.clone();

        self.client.in_background(async move {
            let _ = pd.set_gc_barrier(&barrier).await;
        });
    }
}

impl Drop for WatchBarrier {
    fn drop(&mut self) {
        let mut barrier = self.barrier.clone();
        if !self.is_held {
            barrier.ttl = Duration::ZERO;
        }

        self.send(barrier);
    }
}
