//! Runs the TSO: ticks with the clock, persists the bound, and makes requests wait when necessary.
//!
//! The lock is held for arithmetic only; the bound is written between two short critical sections.
//!
//! If another member can take over the TSO, each allocation is followed by a check that none has.
//! The timestamps are returned only if the check passes.

use std::sync::Arc;
use std::time::Duration;

use cluster_control::tso_pauses::TsoPauses;
use fail::fail_point;
use futures::future::{Either, select};
use futures::lock::Mutex as TaskMutex;
use parking_lot::Mutex;
use pd_etcd::meta_store::{MetaBatch, MetaStore, corrupt, number_value, parse_number};
use pd_etcd::{Error, FatalHandler, Result};
use runtime::{Instant, JoinHandle, Runtime, Shutdown};

use crate::clock_lag::{ClockLag, Lag};
use crate::gc::Moment;
use crate::metrics::{TSO_EVENTS, TSO_TIMESTAMPS};
use crate::tso::{self, Allocation, BoundWrite, TICK_MS, Timestamp, Tso};

/// The metadata key of the bound, in milliseconds.
pub const BOUND_KEY: &[u8] = b"tso_bound";
pub(crate) const PAUSES_KEY: &[u8] = b"tso_pauses";

/// See [`first_timestamp`].
const LOGICAL_PER_MS: u64 = 16;

/// The number of attempts of a request, one tick apart.
const TRIES: u32 = 10;
/// A tick that is this late is logged.
const LATE_TICK: Duration = Duration::from_millis(500);

/// The maximum distance of a reset that is not forced.
const RESET_GAP_MS: u64 = 24 * 3600 * 1000;

/// The targets that a reset accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reset {
    /// Targets above the current timestamp by less than 1 day.
    Near,
    /// Any target. One that is not above the current timestamp changes nothing.
    Larger,
}

/// Returns the persisted bound. Timestamps below it may have been allocated.
fn saved_bound(store: &dyn MetaStore) -> Result<u64> {
    fail_point!("pd_tso_bound_not_loaded", |_| Ok(0));
    let saved = store.get(BOUND_KEY)?;
    saved.map_or(Ok(0), |value| parse_number(BOUND_KEY, &value))
}

fn saved_pauses(store: &dyn MetaStore) -> Result<TsoPauses> {
    let Some(saved) = store.get(PAUSES_KEY)? else {
        return Ok(TsoPauses::default());
    };

    TsoPauses::decode(&saved).ok_or_else(|| corrupt(PAUSES_KEY, "it is no list".to_owned()))
}

/// Returns the timestamp above which a run begins, in the millisecond `physical`.
///
/// Until the clock reaches the saved bound, all runs from one copy of the disk begin in the same
/// millisecond. A later one begins higher within it, so that the earlier ones fall into its pause.
fn first_timestamp(physical: u64, now_ms: u64) -> Timestamp {
    let logical = match physical.saturating_sub(now_ms) {
        0 => 0,
        lead_ms => tso::BOUND_AHEAD_MS.saturating_sub(lead_ms) * LOGICAL_PER_MS,
    };

    Timestamp { physical, logical }
}

/// The running TSO, with its persisted bound.
pub struct Oracle {
    tso: Mutex<Tso>,
    /// Held from planning a bound until it is on disk, so that a lower bound never overwrites a
    /// higher one.
    saving: TaskMutex<()>,
    store: Arc<dyn MetaStore>,
    runtime: Runtime,
    /// The bound that the previous run had persisted, or 0.
    previous_bound: u64,
    pauses: TsoPauses,
}

impl Oracle {
    /// Starts above every timestamp ever allocated, and spawns the tick task. The task ends on
    /// `stop` or when the disk fails.
    pub async fn start(
        store: Arc<dyn MetaStore>,
        on_fatal: FatalHandler,
        runtime: &Runtime,
        stop: Shutdown,
    ) -> Result<(Arc<Oracle>, JoinHandle<()>)> {
        let saved = saved_bound(&*store)?;
        if saved >= 1 << 46 {
            return Err(corrupt(
                BOUND_KEY,
                format!("{saved} ms is not a valid time"),
            ));
        }

        let mut tso = Tso::new(saved);
        let now_ms = runtime.clock.unix_millis();
        let write = tso.start(now_ms);
        let write = write.ok_or_else(|| corrupt(BOUND_KEY, format!("{saved} ms is too late")))?;

        // No request reaches the TSO before the batch below is on disk.
        tso.persisted(write);
        let first = first_timestamp(tso.current().physical, now_ms);
        tso.skip_to(first);

        let mut pauses = saved_pauses(&*store)?;
        let mut batch = MetaBatch::default();
        batch.put(BOUND_KEY.to_vec(), number_value(write.bound));
        if saved != 0 {
            pauses.push(saved * tso::LOGICAL_END, first.to_u64());
            batch.put(PAUSES_KEY.to_vec(), pauses.encode());
        }
        store.commit(batch).await?;
        TSO_EVENTS.with_label_values(&["save"]).inc();

        let oracle = Arc::new(Oracle {
            tso: Mutex::new(tso),
            saving: TaskMutex::new(()),
            store,
            runtime: runtime.clone(),
            previous_bound: saved,
            pauses,
        });
        let ticking = Arc::clone(&oracle);
        let task = runtime.spawner.spawn_dedicated("pd-tso", async move {
            if let Err(error) = ticking.tick_until(stop).await {
                on_fatal(&format!("failed to write TSO bound: {error}"));
            }
        });
        Ok((oracle, task))
    }

    async fn tick_until(&self, stop: Shutdown) -> Result<()> {
        let tick = Duration::from_millis(TICK_MS);
        let mut last = self.runtime.clock.now();
        let mut full = false;
        let mut lag = ClockLag::default();
        loop {
            let pause = self.runtime.timer.sleep(tick);
            if let Either::Left(_) = select(stop.wait(), Box::pin(pause)).await {
                return Ok(());
            }
            let now = self.runtime.clock.now();
            if now - last > LATE_TICK {
                TSO_EVENTS.with_label_values(&["late_tick"]).inc();
                let late_ms = (now - last).as_millis();
                tracing::warn!(late_ms, "TSO tick is late");
            }
            let elapsed = now - std::mem::replace(&mut last, now);
            let least_ms = self.watch_clock(&mut lag, now).map_or(0, |physical| {
                // At half speed the clock catches up, and locks still expire.
                physical + u64::try_from(elapsed.as_millis() / 2).unwrap_or(0)
            });
            let _saving = self.saving.lock().await;
            let now_ms = self.runtime.clock.unix_millis().max(least_ms);
            let write = {
                let mut tso = self.tso.lock();
                tso.tick(now_ms).or_else(|| tso.plan_renewal(now_ms))
            };
            let Some(write) = write else { continue };
            match self.persist(write).await {
                // The bound on disk is at least the one in force: requests wait for the next tick.
                Err(Error::Store(error @ engine_traits::Error::NoSpace(_))) => {
                    if !full {
                        tracing::warn!(%error, "disk full, failed to write TSO bound");
                    }
                    full = true;
                }
                written => {
                    written?;
                    full = false;
                }
            }
        }
    }

    /// Counts the ticks at which the clock is behind the TSO, and logs that periodically. Returns
    /// the TSO's physical time if the clock is far behind it.
    fn watch_clock(&self, lag: &mut ClockLag, now: Instant) -> Option<u64> {
        let physical = self.tso.lock().current().physical;
        let ahead_ms = physical.saturating_sub(self.runtime.clock.unix_millis());
        let lag = lag.observe(ahead_ms, now);
        if matches!(lag, Lag::Known | Lag::Warn) {
            TSO_EVENTS.with_label_values(&["system_time_slow"]).inc();
        }
        match lag {
            Lag::Warn => tracing::warn!(
                behind_seconds = ahead_ms / 1_000,
                "system clock is behind the TSO, timestamps advance at half speed until it catches up: synchronize the clocks of all PD members"
            ),
            Lag::Over => tracing::info!("system clock has caught up with the TSO"),
            Lag::None | Lag::Known => {}
        }
        matches!(lag, Lag::Known | Lag::Warn).then_some(physical)
    }

    async fn persist(&self, write: BoundWrite) -> Result<()> {
        let mut batch = MetaBatch::default();
        batch.put(BOUND_KEY.to_vec(), number_value(write.bound));
        self.store.commit(batch).await?;
        self.tso.lock().persisted(write);
        TSO_EVENTS.with_label_values(&["save"]).inc();
        Ok(())
    }

    /// Returns whether it is known locally that no other member can allocate timestamps now.
    fn is_sole(&self) -> bool {
        fail_point!("pd_deposed_leader_allocates_ts", |_| true);
        self.store.is_sole()
    }

    /// Allocates `count` timestamps and returns the highest.
    pub async fn timestamps(&self, count: u32) -> Result<Timestamp> {
        let mut granted = Vec::with_capacity(1);
        self.timestamps_each(&[count], &mut granted).await?;
        granted.pop().ok_or(Error::Busy)
    }

    /// Allocates one range per count, in order, and appends the last timestamp of each to
    /// `granted`. The entries in `granted` are valid even after an error. The lock is taken once
    /// for all counts, and the call waits only if a millisecond's logical counter is exhausted.
    pub async fn timestamps_each(
        &self,
        counts: &[u32],
        granted: &mut Vec<Timestamp>,
    ) -> Result<()> {
        let before = granted.len();
        let mut tries = TRIES;
        // A count of 0 has no last timestamp.
        let zero = counts.iter().position(|count| *count == 0);
        let askable = &counts[..zero.unwrap_or(counts.len())];
        let outcome = loop {
            let done = granted.len() - before;
            let now_ms = self.runtime.clock.unix_millis();
            let failure = {
                let mut tso = self.tso.lock();
                tso.follow_clock(now_ms);
                tso.allocate_paced(&askable[done..], granted)
            };

            match failure {
                None if zero.is_some() => {
                    let text = "tso count should be positive";
                    break Err(Error::InvalidArgument(text.to_owned()));
                }
                None | Some(Allocation::Granted(_)) => break Ok(()),
                Some(Allocation::TooMany) => {
                    let count = askable[granted.len() - before];
                    let text = format!("tso count {count} exceeds what a millisecond holds");
                    break Err(Error::InvalidArgument(text));
                }
                Some(Allocation::NotStarted) => break Err(Error::Stopped),
                Some(Allocation::Exhausted) => {}
            }
            TSO_EVENTS.with_label_values(&["logical_overflow"]).inc();

            let has_progressed = granted.len() - before > done;
            tries = if has_progressed { TRIES } else { tries - 1 };
            if tries == 0 {
                break Err(Error::Busy);
            }
            let tick = Duration::from_millis(TICK_MS);
            self.runtime.timer.sleep(tick).await;
        };
        if !self.is_sole()
            && let Err(error) = self.store.confirm_sole().await
        {
            granted.truncate(before);
            return Err(error);
        }
        let done = granted.len() - before;
        let handed_out: u64 = counts[..done].iter().map(|count| u64::from(*count)).sum();
        TSO_TIMESTAMPS.inc_by(handed_out);
        outcome
    }

    /// Advances the TSO above `target`, for data restored from another cluster.
    pub async fn reset(self: &Arc<Self>, target: u64, how: Reset) -> Result<()> {
        let target = Timestamp::from_u64(target);
        let oracle = Arc::clone(self);
        // It writes to the disk.
        let spawner = &self.runtime.spawner;
        let task = spawner.spawn_dedicated("pd-tso-reset", async move {
            let _saving = oracle.saving.lock().await;
            let current = oracle.tso.lock().current();
            if how == Reset::Near && target <= current {
                let text = "the specified ts is smaller than now";
                return Err(Error::Refused(text.to_owned()));
            }
            if how == Reset::Near && target.physical >= current.physical + RESET_GAP_MS {
                let text = "the specified ts is too larger than now";
                return Err(Error::Refused(text.to_owned()));
            }
            if target.physical >= tso::PHYSICAL_MAX {
                let text = "no timestamp could follow the specified ts";
                return Err(Error::Refused(text.to_owned()));
            }
            if target <= current {
                return Ok(());
            }
            let write = oracle.tso.lock().plan_reset(target);
            if let Some(write) = write {
                oracle.persist(write).await?;
            }
            oracle.tso.lock().reset(target);
            Ok(())
        });
        task.await.unwrap_or(Err(Error::Stopped))
    }

    /// Returns the physical time that no timestamp of an earlier run has reached, or 0 in a new
    /// cluster.
    pub fn previous_bound(&self) -> u64 {
        self.previous_bound
    }

    /// Returns the pauses before this run.
    pub fn pauses(&self) -> &TsoPauses {
        &self.pauses
    }

    /// Returns the timestamp above which the next one is allocated.
    pub fn latest(&self) -> u64 {
        self.tso.lock().current().to_u64()
    }

    /// Returns the current time by the TSO and by the system clock.
    pub fn moment(&self) -> Moment {
        let seconds = self.runtime.clock.unix_millis().div_ceil(1000);
        Moment {
            ts: self.latest(),
            seconds: i64::try_from(seconds).unwrap_or(i64::MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use engine_mem::MemEngine;
    use pd_etcd::meta_store::EngineMetaStore;
    use runtime::{ShutdownTrigger, Stepper, shutdown_pair};

    use super::*;

    fn start(stepper: &Stepper, engine: &MemEngine) -> (Arc<Oracle>, ShutdownTrigger) {
        let store = Arc::new(EngineMetaStore::new(engine.clone()));
        let fatal: FatalHandler = Arc::new(|reason| panic!("{reason}"));
        let (stop, stopped) = shutdown_pair();

        let runtime = stepper.runtime();
        let started = Oracle::start(store, fatal, &runtime, stopped);
        (stepper.block_on(started).unwrap().0, stop)
    }

    #[test]
    fn flood_of_large_counts_neither_outruns_the_clock_nor_delays_a_small_one() {
        let stepper = Stepper::new(1);
        let (oracle, _stop) = start(&stepper, &MemEngine::new());
        let clock = stepper.runtime().clock;

        for _ in 0..1000 {
            let last = stepper.block_on(oracle.timestamps(262_143)).unwrap();
            assert!(last.physical <= clock.unix_millis() + TICK_MS);

            let before = clock.now();
            stepper.block_on(oracle.timestamps(1)).unwrap();
            assert_eq!(clock.now(), before);
        }
    }

    #[test]
    fn timestamp_has_the_millisecond_of_its_request() {
        let stepper = Stepper::new(1);
        let (oracle, _stop) = start(&stepper, &MemEngine::new());

        for _ in 0..2000 {
            stepper.advance(Duration::from_millis(7));

            let ts = stepper.block_on(oracle.timestamps(1)).unwrap();
            assert_eq!(ts.physical, stepper.runtime().clock.unix_millis());
        }
    }

    #[test]
    fn tso_advances_at_half_speed_while_the_clock_is_behind() {
        let (stepper, engine) = (Stepper::new(5), MemEngine::new());
        let slow_ticks = || TSO_EVENTS.with_label_values(&["system_time_slow"]).get();
        for begins_behind in [false, true] {
            let (oracle, stop) = start(&stepper, &engine);
            if !begins_behind {
                stepper.advance(Duration::from_secs(1));
                stepper.virtual_clock().jump_unix(-3_600_000_000_000);
            }
            let (before, ts) = (slow_ticks(), oracle.moment().ts);
            stepper.advance(Duration::from_secs(10));
            let advanced_ms = (oracle.moment().ts >> 18) - (ts >> 18);
            assert!((4_500..=5_000).contains(&advanced_ms), "{advanced_ms}");
            assert!(slow_ticks() - before >= 190);
            stop.trigger();
            stepper.run_until_stalled();
        }
    }
}
