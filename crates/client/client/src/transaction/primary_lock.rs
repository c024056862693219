//! What the lock requests and the commit of a transaction share: its primary lock, the heartbeats
//! that keep that lock alive, and the errors that end the transaction.

use std::convert::Infallible;
use std::time::Duration;

use kvproto::kvrpcpb::{KeyError, TxnHeartBeatRequest, WriteConflict_Reason};
use runtime::Instant;
use txn_types::TimeStamp;

use crate::lock_resolver::rejected;
use crate::{Client, Error};

/// Two heartbeats in a row may be lost before the lock expires.
const HEARTBEATS_PER_TTL: u32 = 3;

/// The heartbeats of a forgotten transaction end at this age. Its locks would block others, and
/// hold back GC.
const AGE_MAX: Duration = Duration::from_secs(60 * 60);

/// What each lock request and prewrite of a transaction names.
#[derive(Clone)]
pub(super) struct PrimaryLock {
    pub(super) client: Client,
    pub(super) start_ts: TimeStamp,
    /// The local time of `start_ts`.
    pub(super) started_at: Instant,
    /// The request key whose lock decides the outcome.
    pub(super) key: Vec<u8>,
}

impl PrimaryLock {
    fn age(&self) -> Duration {
        let now = self.client.router().runtime().clock.now();
        now.saturating_duration_since(self.started_at)
    }

    /// Returns the TTL for a lock that is written now. A TTL counts from the start timestamp.
    pub(super) fn lock_ttl_ms(&self) -> u64 {
        (self.age() + self.client.lock_ttl()).as_millis() as u64
    }

    /// Sends heartbeats until the future is dropped. A short transaction sends none.
    pub(super) async fn send_heartbeats(&self) -> Infallible {
        let router = self.client.router();
        let interval = self.client.lock_ttl() / HEARTBEATS_PER_TTL;

        let request = || {
            let mut request = TxnHeartBeatRequest::default();
            request.set_primary_lock(self.key.clone());
            request.set_start_version(self.start_ts.into_inner());
            request.set_advise_lock_ttl(self.lock_ttl_ms());
            request
        };

        while self.age() < AGE_MAX {
            router.runtime().timer.sleep(interval).await;

            // The primary lock may not be written yet. If it is gone, the commit will find out.
            let _ = router
                .call(&self.key, &mut router.attempts(), request)
                .await;
        }
        std::future::pending().await
    }

    /// Converts the error of a lock request or a prewrite that ends the transaction.
    pub(super) fn error_of(&self, error: &KeyError) -> Error {
        let user_key = |key: &[u8]| self.client.keyspace().user_key(key.to_vec());

        // These two have no field of their own.
        let lost_lock_texts = ["PessimisticLockNotFound", "PessimisticLockRolledBack"];
        let has_lost_lock = lost_lock_texts
            .iter()
            .any(|text| error.get_abort().contains(text));

        let conflict = error.get_conflict();
        if has_lost_lock || conflict.get_reason() == WriteConflict_Reason::SelfRolledBack {
            Error::LockLost
        } else if error.has_conflict() {
            let key = user_key(conflict.get_key());
            Error::Conflict { key }
        } else if error.has_deadlock() {
            let key = user_key(error.get_deadlock().get_lock_key());
            Error::Deadlock { key }
        } else {
            rejected(error)
        }
    }
}
