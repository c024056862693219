//! Refreshes the `max_ts` limit from PD before a timestamp is rejected for exceeding it.
//!
//! The limit is slightly above the newest timestamp that the store has received. When PD's time
//! jumps forward, clients have timestamps of the new time before the store does.
//!
//! 1. One request to PD is in flight at a time, and all waiters share its response: a flood of
//!    absurd timestamps, however large, costs PD one request after the other.
//! 2. A response covers the timestamps that PD allocated before the request. The caller that starts
//!    a request already has its timestamp. A caller that joins an in-flight request may have a
//!    newer one, and then needs the next request, which starts after it arrived. So no caller waits
//!    for more than two.
//!
//! Must never: wait with a lock held.

use std::fmt;
use std::sync::{Arc, OnceLock};

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;
use txn_types::TimeStamp;

/// Fetches a timestamp from PD and returns the resulting `max_ts` limit, or `None` if PD does not
/// respond. It must complete in bounded time.
pub type LimitSource = Arc<dyn Fn() -> BoxFuture<'static, Option<TimeStamp>> + Send + Sync>;

type LimitRequest = Shared<BoxFuture<'static, Option<TimeStamp>>>;

/// The limit source and its in-flight request.
#[derive(Default)]
pub(crate) struct Oracle {
    ask: OnceLock<LimitSource>,
    /// A request ends with its last waiter. Otherwise it would keep its resources unpolled.
    in_flight: Mutex<Option<WeakShared<BoxFuture<'static, Option<TimeStamp>>>>>,
}

impl fmt::Debug for Oracle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let known = self.ask.get().is_some();
        f.debug_struct("Oracle").field("known", &known).finish()
    }
}

impl Oracle {
    /// Sets the source. Only the first call has an effect.
    pub(crate) fn set(&self, ask: LimitSource) {
        // A second source would contact the same PD.
        let _ = self.ask.set(ask);
    }

    /// Passes fetched limits to `learn` until it returns `true`, or the limit was requested after
    /// this call. Returns `false` if the last request got no response.
    pub(crate) async fn ask(&self, mut learn: impl FnMut(TimeStamp) -> bool) -> bool {
        let Some(ask) = self.ask.get() else {
            return true;
        };
        let mut limit = None;
        for _ in 0..2 {
            let (request, joined) = self.request(ask);
            limit = request.await;
            let enough = limit.is_some_and(&mut learn);
            if enough || !joined {
                break;
            }
        }
        limit.is_some()
    }

    /// Returns the in-flight request or starts a new one, and whether it was already in flight.
    fn request(&self, ask: &LimitSource) -> (LimitRequest, bool) {
        let mut in_flight = self.in_flight.lock();

        let awaited = in_flight.as_ref().and_then(WeakShared::upgrade);
        if let Some(request) = awaited.filter(|request| request.peek().is_none()) {
            return (request, true);
        }

        let request = ask().shared();
        *in_flight = request.downgrade();
        (request, false)
    }
}
