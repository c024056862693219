//! The concurrency manager of a store: `max_ts` and its limit, the table of memory locks, and the
//! GC safe point.
//! Must never: lower `max_ts`, or raise it to `u64::MAX`.
#![doc = include_str!("../README.md")]

mod commit_floor;
#[cfg(test)]
mod interleavings;
mod limit;
mod lock_table;
mod safe_point;
mod sync;
mod tso_view;

pub use commit_floor::CommitFloor;
pub use limit::LimitSource;
pub use lock_table::MemoryLock;
pub use safe_point::{BelowSafePoint, KeySpan, SafePoint, SafePoints};
pub use tso_view::{LocalTso, TsOrigin, TsoView};

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use limit::Oracle;
use lock_table::LockTable;
use sync::AtomicU64;
use txn_types::{Key, TimeStamp};

/// A timestamp is larger than any that the placement driver (PD) can have allocated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
// Clients search the text for `invalid max_ts update`.
#[error("invalid max_ts update: {attempted} exceeds the limit {limit}, source: {source_name}")]
pub struct InvalidMaxTsUpdate {
    /// The rejected timestamp.
    pub attempted: TimeStamp,
    /// The current limit.
    pub limit: TimeStamp,
    /// The name of the command.
    pub source_name: &'static str,
}

/// The action to take on a timestamp above the limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum InvalidMaxTsAction {
    /// Reject the request.
    #[default]
    Error,
    /// Log it and accept the timestamp.
    Log,
}

#[derive(Debug)]
struct Shared {
    max_ts: AtomicU64,
    /// Zero: no limit known yet.
    limit: AtomicU64,
    commit_floor: CommitFloor,
    oracle: Oracle,
    tso_view: OnceLock<Arc<TsoView>>,
    action: InvalidMaxTsAction,
    locks: LockTable,
    safe_point: SafePoint,
}

/// Keeps a published memory lock in the table until it is dropped.
///
/// Drop it after the write is applied or has failed, and before the latch of the key is released.
#[derive(Debug)]
pub struct LockGuard {
    shared: Arc<Shared>,
    key: Arc<Key>,
    min_commit_ts: TimeStamp,
}

impl LockGuard {
    /// Returns the locked key.
    #[must_use]
    pub fn key(&self) -> &Key {
        &self.key
    }

    /// Raises the lock's `min_commit_ts` to at least `ts`.
    pub fn raise_min_commit_ts(&self, ts: TimeStamp) {
        self.shared.locks.raise_min_commit_ts(&self.key, ts);
    }

    /// Leaks the guard, so that the lock stays in the table until the process exits. This is for a
    /// write with an unknown outcome, which may be applied at any time.
    pub fn keep(self) {
        std::mem::forget(self);
    }
}

impl LockGuard {
    /// Returns the `min_commit_ts` with which the memory lock was published.
    #[must_use]
    pub fn min_commit_ts(&self) -> TimeStamp {
        self.min_commit_ts
    }
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        self.shared.locks.remove(&self.key);
    }
}

/// A handle on the store's `max_ts`, memory locks and GC safe point. Clones share them.
#[derive(Clone, Debug)]
pub struct ConcurrencyManager {
    shared: Arc<Shared>,
}

impl ConcurrencyManager {
    /// Creates a manager whose `max_ts` starts at `initial`, a recent TSO timestamp, and that
    /// rejects timestamps above the limit.
    pub fn new(initial: TimeStamp) -> Self {
        Self::with_action(initial, InvalidMaxTsAction::Error)
    }

    /// Creates a manager that applies `action` to timestamps above the limit.
    pub fn with_action(initial: TimeStamp, action: InvalidMaxTsAction) -> Self {
        let initial = if initial.is_max() {
            TimeStamp::zero()
        } else {
            initial
        };
        Self {
            shared: Arc::new(Shared {
                max_ts: AtomicU64::new(initial.into_inner()),
                limit: AtomicU64::new(0),
                commit_floor: CommitFloor::default(),
                oracle: Oracle::default(),
                tso_view: OnceLock::new(),
                action,
                locks: LockTable::default(),
                safe_point: SafePoint::default(),
            }),
        }
    }

    /// Returns the largest timestamp that a read has used so far.
    pub fn max_ts(&self) -> TimeStamp {
        TimeStamp::from(self.shared.max_ts.load(Ordering::SeqCst))
    }

    /// Returns the GC safe point of the store.
    pub fn safe_point(&self) -> &SafePoint {
        &self.shared.safe_point
    }

    /// Raises `max_ts` to at least `ts`. `source` names the command in the error and the log.
    ///
    /// The update is sequentially consistent: a reader raises `max_ts` and then checks the locks,
    /// and a writer publishes its lock and then loads `max_ts`. At least one of them sees the
    /// other.
    ///
    /// # Errors
    ///
    /// Fails if `ts` exceeds the limit and the action is [`InvalidMaxTsAction::Error`].
    pub fn update_max_ts(
        &self,
        ts: TimeStamp,
        source: &'static str,
    ) -> Result<(), InvalidMaxTsUpdate> {
        self.check(ts, self.limit_below(ts), source)?;
        self.raise_max_ts(ts);
        Ok(())
    }

    fn raise_max_ts(&self, ts: TimeStamp) {
        // The load spares an older read a write to a cache line that all threads share.
        if !ts.is_max() && ts > self.max_ts() {
            self.shared
                .max_ts
                .fetch_max(ts.into_inner(), Ordering::SeqCst);
        }
    }

    /// Takes the configured action if `ts` has exceeded a limit.
    fn check(
        &self,
        ts: TimeStamp,
        exceeded_limit: Option<TimeStamp>,
        source: &'static str,
    ) -> Result<(), InvalidMaxTsUpdate> {
        let Some(limit) = exceeded_limit else {
            return Ok(());
        };

        match self.shared.action {
            InvalidMaxTsAction::Error => Err(InvalidMaxTsUpdate {
                attempted: ts,
                limit,
                source_name: source,
            }),
            InvalidMaxTsAction::Log => {
                tracing::warn!(
                    attempted = ts.into_inner(),
                    limit = limit.into_inner(),
                    source,
                    "max_ts raised above its limit"
                );
                Ok(())
            }
        }
    }

    /// Returns a limit above which `ts` lies.
    fn limit_below(&self, ts: TimeStamp) -> Option<TimeStamp> {
        self.plausible_limit_below(ts)
            .or_else(|| self.drift_limit_below(ts))
    }

    fn plausible_limit_below(&self, ts: TimeStamp) -> Option<TimeStamp> {
        self.shared.tso_view.get()?.limit_below(ts)
    }

    fn drift_limit_below(&self, ts: TimeStamp) -> Option<TimeStamp> {
        let limit = TimeStamp::from(self.shared.limit.load(Ordering::SeqCst));
        (!ts.is_max() && !limit.is_zero() && ts > limit).then_some(limit)
    }

    /// Refreshes the limit from PD if `ts` exceeds it, since it may be stale. Await this before
    /// calling [`update_max_ts`](Self::update_max_ts) with a client's timestamp.
    pub async fn renew_limit_for(&self, ts: TimeStamp) {
        if self.limit_below(ts).is_none() {
            return;
        }
        let learn = |limit| {
            self.set_max_ts_limit(limit);
            self.limit_below(ts).is_none()
        };
        self.shared.oracle.ask(learn).await;
    }

    /// Makes PD allocate one timestamp, and returns whether PD responded.
    ///
    /// Every timestamp that PD allocates afterwards is above every commit timestamp that this store
    /// computed before, since those are at most one above `max_ts`.
    pub async fn pass_timestamp(&self) -> bool {
        self.shared.oracle.ask(|_| false).await
    }

    /// Sets the source from which the limit is refreshed. Only the first call has an effect.
    /// Without a source, only [`set_max_ts_limit`](Self::set_max_ts_limit) changes the limit.
    pub fn set_limit_source(&self, ask: LimitSource) {
        self.shared.oracle.set(ask);
    }

    /// Calls `lock` with the current `max_ts` and publishes the memory lock that it returns, if
    /// any. The caller must hold the latch of `key`.
    ///
    /// Every read either raises `max_ts` before `lock` sees it, or finds the lock.
    ///
    /// # Panics
    ///
    /// Panics if the table already has a lock on `key`: two commands have run on one key
    /// concurrently, and their writes could be interleaved.
    pub fn publish(
        &self,
        key: &Key,
        lock: impl FnOnce(TimeStamp) -> Option<MemoryLock>,
    ) -> Option<LockGuard> {
        let mut min_commit_ts = TimeStamp::zero();
        let published = self.shared.locks.publish(key, || {
            let memory_lock = lock(self.max_ts())?;
            min_commit_ts = memory_lock.lock.min_commit_ts;
            Some(memory_lock)
        })?;

        Some(LockGuard {
            shared: Arc::clone(&self.shared),
            key: published,
            min_commit_ts,
        })
    }

    /// Calls `check` with the memory lock on `key`, if there is one. A read must have raised
    /// `max_ts` before. `check` must be fast, because it blocks writers.
    pub fn check_key<E>(
        &self,
        key: &Key,
        check: impl FnOnce(&MemoryLock) -> Result<(), E>,
    ) -> Result<(), E> {
        self.shared.locks.check_key(key, check)
    }

    /// Calls `check` with each memory lock in `[start, end)`, in key order, until the first error.
    /// An absent bound is unbounded.
    pub fn check_range<E>(
        &self,
        start: Option<&Key>,
        end: Option<&Key>,
        check: impl FnMut(&Key, &MemoryLock) -> Result<(), E>,
    ) -> Result<(), E> {
        self.shared.locks.check_range(start, end, check)
    }

    /// Returns the smallest `start_ts` of the memory locks. Call it after raising `max_ts`.
    pub fn min_start_ts(&self) -> Option<TimeStamp> {
        self.shared.locks.min_start_ts()
    }

    /// Returns the number of memory locks.
    pub fn memory_lock_count(&self) -> usize {
        self.shared.locks.len()
    }

    /// Sets the limit, the store's latest TSO timestamp plus the allowed drift. The limit never
    /// decreases.
    pub fn set_max_ts_limit(&self, limit: TimeStamp) {
        if !limit.is_max() {
            self.shared
                .limit
                .fetch_max(limit.into_inner(), Ordering::SeqCst);
        }
    }

    /// Turns on the checks of timestamps against PD, which pass every timestamp without a view. The
    /// limit source must report each timestamp to `view`.
    pub fn set_tso_view(&self, view: Arc<TsoView>) {
        self.shared.tso_view.get_or_init(|| view);
    }

    /// Returns what the store knows of PD's timestamps, if it checks timestamps against PD.
    #[must_use]
    pub fn tso_view(&self) -> Option<&TsoView> {
        self.shared.tso_view.get().map(Arc::as_ref)
    }

    /// Rejects an implausible timestamp like [`Self::update_max_ts`], but raises nothing.
    pub fn check_ts(&self, ts: TimeStamp, source: &'static str) -> Result<(), InvalidMaxTsUpdate> {
        self.check(ts, self.plausible_limit_below(ts), source)
    }

    /// Waits until PD has reached a plausible timestamp.
    pub async fn confirm_ts(&self, ts: TimeStamp, origin: TsOrigin) {
        if let Some(view) = self.tso_view() {
            view.confirm(&self.shared.oracle, ts, origin).await;
        }
    }

    /// Raises `max_ts` to a timestamp that another store has checked. That store may have heard
    /// from PD more recently, so only the allowed drift applies.
    pub fn update_max_ts_for_peer(
        &self,
        ts: TimeStamp,
        source: &'static str,
    ) -> Result<(), InvalidMaxTsUpdate> {
        self.check(ts, self.drift_limit_below(ts), source)?;
        self.raise_max_ts(ts);
        Ok(())
    }

    /// Returns the lower bound of the store's commit timestamps.
    #[must_use]
    pub fn commit_floor(&self) -> &CommitFloor {
        &self.shared.commit_floor
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use futures::channel::{mpsc, oneshot};
    use txn_types::{Lock, LockType};

    use super::*;

    fn lock(start: u64, max_ts: TimeStamp) -> MemoryLock {
        let mut lock = Lock::new(LockType::Put, b"p".to_vec(), ts(start), 3000);
        lock.min_commit_ts = max_ts.next();
        MemoryLock::of(&lock, false)
    }

    fn key(name: &str) -> Key {
        Key::from_raw(name.as_bytes())
    }

    fn in_range(cm: &ConcurrencyManager, start: Option<&str>, end: Option<&str>) -> String {
        let mut found = String::new();
        let (start, end) = (start.map(key), end.map(key));
        let collect = |key: &Key, _: &MemoryLock| {
            found.push_str(&String::from_utf8(key.to_raw().unwrap()).unwrap());
            Ok::<_, ()>(())
        };
        cm.check_range(start.as_ref(), end.as_ref(), collect)
            .unwrap();
        found
    }

    #[test]
    fn a_lock_is_found_until_its_guard_is_dropped() {
        let cm = ConcurrencyManager::new(ts(50));
        let guard = cm.publish(&key("k"), |max| Some(lock(10, max))).unwrap();
        let found = cm.check_key(&key("k"), |found| Err(found.lock.min_commit_ts));
        assert_eq!(found, Err(ts(51)));
        guard.raise_min_commit_ts(ts(70));
        guard.raise_min_commit_ts(ts(60));
        let found = cm.check_key(&key("k"), |found| Err(found.lock.min_commit_ts));
        assert_eq!(found, Err(ts(70)));
        assert_eq!(cm.check_key(&key("j"), |_| Err(())), Ok(()));
        assert_eq!(cm.memory_lock_count(), 1);
        drop(guard);
        assert_eq!(cm.check_key(&key("k"), |_| Err(())), Ok(()));
        assert_eq!(cm.memory_lock_count(), 0);
    }

    #[test]
    fn a_lock_that_is_not_made_leaves_nothing() {
        let cm = ConcurrencyManager::new(ts(50));
        assert!(cm.publish(&key("k"), |_| None).is_none());
        assert_eq!(cm.memory_lock_count(), 0);
        assert!(cm.publish(&key("k"), |max| Some(lock(10, max))).is_some());
    }

    #[test]
    fn a_range_check_sees_the_locks_of_the_range_only() {
        let cm = ConcurrencyManager::new(ts(50));
        let publish = |name, start| cm.publish(&key(name), |max| Some(lock(start, max)));
        let _guards = [publish("b", 20), publish("d", 10), publish("f", 30)];
        assert_eq!(in_range(&cm, None, None), "bdf");
        assert_eq!(in_range(&cm, Some("b"), Some("d")), "b");
        assert_eq!(in_range(&cm, Some("c"), None), "df");
        assert_eq!(in_range(&cm, None, Some("c")), "b");
        assert_eq!(in_range(&cm, Some("d"), Some("b")), "");
        assert_eq!(cm.min_start_ts(), Some(ts(10)));
        let mut judged = 0;
        let first = cm.check_range(None, None, |_, found| {
            judged += 1;
            Err(found.lock.ts)
        });
        assert_eq!((first, judged), (Err(ts(20)), 1));
    }

    #[test]
    fn two_locks_on_one_key_are_a_broken_latch() {
        let cm = ConcurrencyManager::new(ts(50));
        let _first = cm.publish(&key("k"), |max| Some(lock(10, max)));
        let second = || cm.publish(&key("k"), |max| Some(lock(11, max)));
        let caught = std::panic::catch_unwind(std::panic::AssertUnwindSafe(second));
        let panic = caught.expect_err("a second lock was taken");
        let message = panic.downcast_ref::<String>().map_or("", String::as_str);
        assert!(message.contains("the latches failed"), "{message}");
    }

    /// Returns a limit source whose requests the test receives and completes by hand.
    fn oracle() -> (
        LimitSource,
        mpsc::UnboundedReceiver<oneshot::Sender<Option<TimeStamp>>>,
    ) {
        let (request_sender, requests) = mpsc::unbounded();
        let ask = move || {
            let (response, received) = oneshot::channel();
            request_sender.unbounded_send(response).unwrap();
            received.map(|response| response.ok().flatten()).boxed()
        };
        (Arc::new(ask), requests)
    }

    fn manager_with_oracle() -> (
        ConcurrencyManager,
        mpsc::UnboundedReceiver<oneshot::Sender<Option<TimeStamp>>>,
    ) {
        let cm = ConcurrencyManager::new(ts(5));
        cm.set_max_ts_limit(ts(100));
        let (ask, requests) = oracle();
        cm.set_limit_source(ask);
        (cm, requests)
    }

    #[test]
    fn limit_is_refreshed_only_before_a_rejection() {
        let (cm, mut requests) = manager_with_oracle();
        cm.renew_limit_for(ts(100)).now_or_never().unwrap();
        cm.renew_limit_for(TimeStamp::max()).now_or_never().unwrap();
        let mut renewed = Box::pin(cm.renew_limit_for(ts(150)));
        assert!((&mut renewed).now_or_never().is_none());
        let request = requests.try_recv().unwrap();
        request.send(Some(ts(200))).unwrap();
        renewed.now_or_never().unwrap();
        cm.update_max_ts(ts(150), "get").unwrap();
        // With an absurd timestamp, or without a response from PD, the request is rejected.
        for response in [Some(ts(210)), None] {
            let mut renewed = Box::pin(cm.renew_limit_for(ts(300)));
            assert!((&mut renewed).now_or_never().is_none());
            requests.try_recv().unwrap().send(response).unwrap();
            renewed.now_or_never().unwrap();
            assert!(cm.update_max_ts(ts(300), "get").is_err());
        }
        cm.update_max_ts(ts(210), "get").unwrap();
        assert!(requests.try_recv().is_err(), "unexpected PD request");
    }

    #[test]
    fn callers_share_one_pd_request_and_wait_for_at_most_two() {
        let (cm, mut requests) = manager_with_oracle();
        let mut first = Box::pin(cm.renew_limit_for(ts(1000)));
        assert!((&mut first).now_or_never().is_none());
        let mut others = futures::future::join_all((0..50).map(|_| cm.renew_limit_for(ts(2000))));
        assert!((&mut others).now_or_never().is_none());
        requests.try_recv().unwrap().send(Some(ts(500))).unwrap();
        assert!(requests.try_recv().is_err(), "one at a time");
        // The first caller is done. The others joined a PD request that predates them, so they need
        // one more.
        first.now_or_never().unwrap();
        assert!((&mut others).now_or_never().is_none());
        requests.try_recv().unwrap().send(Some(ts(1000))).unwrap();
        others.now_or_never().unwrap();
        assert!(requests.try_recv().is_err(), "two are enough");
        cm.update_max_ts(ts(1000), "get").unwrap();
        assert!(cm.update_max_ts(ts(2000), "get").is_err());
    }

    #[test]
    fn pd_request_outlives_the_caller_that_started_it() {
        let (cm, mut requests) = manager_with_oracle();
        let mut first = Box::pin(cm.renew_limit_for(ts(150)));
        assert!((&mut first).now_or_never().is_none());
        let mut second = Box::pin(cm.renew_limit_for(ts(150)));
        assert!((&mut second).now_or_never().is_none());
        drop(first);
        requests.try_recv().unwrap().send(Some(ts(200))).unwrap();
        second.now_or_never().unwrap();
        cm.update_max_ts(ts(150), "get").unwrap();
    }

    fn ts(v: u64) -> TimeStamp {
        TimeStamp::from(v)
    }

    #[test]
    fn max_ts_only_grows_and_clones_share_it() {
        let cm = ConcurrencyManager::new(ts(5));
        let other = cm.clone();
        other.update_max_ts(ts(10), "get").unwrap();
        assert_eq!(cm.max_ts(), ts(10));
        cm.update_max_ts(ts(7), "get").unwrap();
        assert_eq!(other.max_ts(), ts(10));
    }

    #[test]
    fn latest_read_leaves_max_ts() {
        let cm = ConcurrencyManager::new(ts(5));
        cm.set_max_ts_limit(ts(100));
        cm.update_max_ts(TimeStamp::max(), "get").unwrap();
        assert_eq!(cm.max_ts(), ts(5));
        assert_eq!(ConcurrencyManager::new(TimeStamp::max()).max_ts(), ts(0));
    }

    #[test]
    fn above_the_limit_is_rejected() {
        let cm = ConcurrencyManager::new(ts(5));
        cm.set_max_ts_limit(ts(100));
        cm.update_max_ts(ts(100), "scan").unwrap();
        let err = cm.update_max_ts(ts(101), "scan").unwrap_err();
        assert_eq!(
            err.to_string(),
            "invalid max_ts update: 101 exceeds the limit 100, source: scan"
        );
        assert_eq!(cm.max_ts(), ts(100));
        cm.set_max_ts_limit(ts(50));
        cm.update_max_ts(ts(90), "scan").unwrap();
    }

    #[test]
    fn above_the_limit_is_accepted_when_only_logged() {
        let cm = ConcurrencyManager::with_action(ts(5), InvalidMaxTsAction::Log);
        cm.set_max_ts_limit(ts(100));
        cm.update_max_ts(ts(101), "scan").unwrap();
        assert_eq!(cm.max_ts(), ts(101));
    }
}
