//! Schedules and paces GC passes, and compacts afterwards.
//!
//! 1. The safe point is polled from an external source. It is published to readers immediately,
//!    even if there is nothing to collect, because their results must not depend on whether there
//!    was garbage. A safe point that goes backwards is an error of the source; it is logged and
//!    ignored.
//! 2. A higher safe point starts a full pass, unless nothing can have become garbage: nothing was
//!    written since the last pass, and the lowest safe point at which a kept version becomes
//!    garbage has not been reached. An idle store therefore reads nothing. The progress is
//!    persisted in the engine and survives a restart.
//! 3. A pass uses at most a quarter of a core, and writes deletions at no more than the configured
//!    rate. A pass that removed little is followed by a cooldown, so that a large store with a low
//!    write rate is not scanned continuously; its garbage takes little space in the meantime.
//!    During the cooldown a higher safe point starts a pass over only the ranges that probably
//!    have much garbage (`tracked_range`).
//! 4. Ranges from which a pass removed much are compacted to free their space, adjacent ones
//!    together (`compaction`).
//!
//! Everything runs on one dedicated thread, which may block. A keyspace may have its own safe
//! point; only that one then applies to its keys, for GC as for readers. A pass must never use a
//! safe point that has not been published to readers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use concurrency_manager::{SafePoint, SafePoints};
use engine_traits::KvEngine;
use futures::future::{Either, select};
use runtime::{Instant, Runtime, Shutdown};
use txn_types::TimeStamp;

use crate::compaction::{BATCH_BYTES, CompactionBatch};
use crate::pass::{Data, Pass, ScannedRange, Totals};
use crate::progress::{NextDue, Progress};
use crate::staged::ListStagedRanges;
use crate::tracked_range::TrackedRange;
use crate::{Config, metrics};

/// The pause after a step, as a multiple of the step's duration.
const PAUSE_FACTOR: u32 = 3;

/// A pass is followed by a cooldown if it removed less than one in this many versions.
const WORTH_IT: u64 = 10;

/// The cooldown, as a multiple of the duration of the pass without its compactions.
const COOLDOWN_FACTOR: u32 = 9;

/// The current GC settings. Clones share them.
#[derive(Clone, Debug)]
pub struct Settings(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    batch_keys: AtomicUsize,
    max_write_bytes_per_sec: AtomicU64,
    poll_millis: AtomicU64,
    filters_compactions: AtomicBool,
    is_paused: AtomicBool,
}

impl Settings {
    /// Creates the settings from `config`.
    pub fn new(config: &Config) -> Self {
        let this = Settings(Arc::new(Shared {
            batch_keys: AtomicUsize::new(1),
            max_write_bytes_per_sec: AtomicU64::new(0),
            poll_millis: AtomicU64::new(0),
            filters_compactions: AtomicBool::new(false),
            is_paused: AtomicBool::new(false),
        }));
        this.set(config);
        this
    }

    /// Applies `config` from the next step or poll on.
    pub fn set(&self, config: &Config) {
        let shared = &self.0;
        let poll = config.poll_interval.as_millis();
        shared
            .batch_keys
            .store(config.batch_keys, Ordering::Relaxed);
        shared
            .max_write_bytes_per_sec
            .store(config.max_write_bytes_per_sec.bytes(), Ordering::Relaxed);
        shared.poll_millis.store(poll, Ordering::Relaxed);
        shared
            .filters_compactions
            .store(config.enable_compaction_filter, Ordering::Relaxed);
    }

    /// Returns whether a compaction that starts now should drop obsolete versions.
    pub fn filters_compactions(&self) -> bool {
        self.0.filters_compactions.load(Ordering::Relaxed) && !self.is_paused()
    }

    /// Stops or resumes all removal of versions: by passes, and in the compactions that start from
    /// now on. A restore that replays versions below the safe point needs that.
    pub fn set_paused(&self, is_paused: bool) {
        self.0.is_paused.store(is_paused, Ordering::SeqCst);
    }

    /// Returns whether the removal of versions is stopped.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.0.is_paused.load(Ordering::SeqCst)
    }

    pub(crate) fn batch_keys(&self) -> usize {
        self.0.batch_keys.load(Ordering::Relaxed)
    }

    fn poll_interval(&self) -> Duration {
        Duration::from_millis(self.0.poll_millis.load(Ordering::Relaxed))
    }

    /// How long to pause after a step.
    pub(crate) fn pause(&self, took: Duration, written: u64) -> Duration {
        let limit = self.0.max_write_bytes_per_sec.load(Ordering::Relaxed);
        let paced = match limit {
            0 => Duration::ZERO,
            limit => Duration::from_micros(written.saturating_mul(1_000_000) / limit),
        };
        paced.max(took * PAUSE_FACTOR)
    }
}

/// The result of the last full pass.
#[derive(Clone, Debug)]
struct LastPass {
    /// Number of engine writes that the pass can have seen.
    writes: u64,
    next_due: NextDue,
    next_expiry: Option<u64>,
    /// No full pass starts before this time.
    cooldown_until: Instant,
    /// The safe points of the last partial pass.
    partly: SafePoints,
}

/// The data that is due for a pass.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Due {
    Nothing,
    /// The ranges that probably have much garbage.
    SomeRanges,
    Everything,
}

/// Collects the garbage of one store.
pub struct Collector<E> {
    engine: E,
    safe_point: SafePoint,
    settings: Settings,
    /// The region that all the data belongs to.
    region: u64,
    data: Vec<Data>,
    /// `None` for a store that stages no SSTs.
    list_staged_ranges: Option<ListStagedRanges>,
    runtime: Runtime,
    /// The safe points of the last completed full pass.
    collected: SafePoints,
    last_pass: Option<LastPass>,
    /// The ranges of the latest scans.
    ranges: Vec<TrackedRange>,
    /// The ranges that were thinned out and are not compacted yet.
    batch: Option<CompactionBatch>,
    /// The size at which the batch is compacted.
    batch_bytes: u64,
    /// How long the current full pass has waited for compactions.
    compaction_time: Duration,
}

impl<E: KvEngine> Collector<E> {
    /// Creates a collector for the data of `region` in `engine`. It advances `safe_point` for the
    /// readers of that data.
    pub fn new(
        engine: E,
        safe_point: SafePoint,
        settings: Settings,
        (region, data): (u64, &[Data]),
        runtime: &Runtime,
    ) -> Self {
        let mut collector = Collector {
            engine,
            safe_point,
            settings,
            region,
            data: data.to_vec(),
            list_staged_ranges: None,
            runtime: runtime.clone(),
            collected: SafePoints::default(),
            last_pass: None,
            ranges: Vec::new(),
            batch: None,
            batch_bytes: BATCH_BYTES,
            compaction_time: Duration::ZERO,
        };
        if let Some(progress) = Progress::read(&collector.engine) {
            collector.restore(progress);
        }
        collector
    }

    /// Keeps the tombstones in the ranges for which the store has staged SSTs.
    #[must_use]
    pub fn with_staged_ranges(mut self, list: ListStagedRanges) -> Self {
        self.list_staged_ranges = Some(list);
        self
    }

    /// Restores the progress from before a restart. Nothing has been written since the engine was
    /// opened.
    fn restore(&mut self, progress: Progress) {
        let Progress {
            collected,
            next_due,
            next_expiry,
            is_all,
        } = progress;
        self.last_pass = is_all.then(|| LastPass {
            writes: self.engine.stats().writes,
            next_due,
            next_expiry,
            cooldown_until: self.runtime.clock.now(),
            partly: collected.clone(),
        });
        metrics::COLLECTED.set(gauge(collected.common().physical()));
        // The source may have lost the safe point, but the versions collected for it are gone
        // regardless.
        self.safe_point.advance_to(&collected);
        self.collected = collected;
    }

    /// Polls `source` for the safe point and collects garbage until `stop`.
    pub async fn run<Source, Asked, Error>(self, source: Source, stop: Shutdown)
    where
        Source: Fn() -> Asked,
        Asked: Future<Output = Result<TimeStamp, Error>>,
        Error: std::fmt::Display,
    {
        let source = || {
            let lookup = source();
            async { lookup.await.map(SafePoints::from) }
        };
        self.run_by_keyspace(source, stop).await;
    }

    /// Like [`Collector::run`], for keyspaces that may have their own safe points.
    pub async fn run_by_keyspace<Source, Asked, Error>(mut self, source: Source, stop: Shutdown)
    where
        Source: Fn() -> Asked,
        Asked: Future<Output = Result<SafePoints, Error>>,
        Error: std::fmt::Display,
    {
        while !stop.is_triggered() {
            // The source may not respond for a long time, and must not delay shutdown.
            match select(stop.wait(), Box::pin(source())).await {
                Either::Left(_) => return,
                Either::Right((Ok(points), _)) => self.update_safe_point(&points),
                Either::Right((Err(error), _)) => {
                    tracing::warn!(%error, "failed to get the gc safe point");
                }
            }
            let collected = match self.due() {
                _ if self.settings.is_paused() => Ok(()),
                Due::Nothing => Ok(()),
                Due::SomeRanges => self.collect_some_ranges(&stop).await,
                Due::Everything => self.collect(&stop).await,
            };
            if let Err(error) = collected {
                tracing::error!(%error, "failed to collect garbage");
                metrics::FAILURES.inc();
            }
            if !self.pause(self.settings.poll_interval(), &stop).await {
                return;
            }
        }
    }

    /// Publishes the safe point to readers.
    fn update_safe_point(&self, points: &SafePoints) {
        let known = self.safe_point.get();
        if points.common() < known {
            tracing::error!(
                %known, given = %points.common(),
                "gc safe point went backwards, keeping the current one"
            );
        }
        let has_moved = self.safe_point.advance_to(points);
        let safe_point = self.safe_point.get();
        metrics::SAFE_POINT.set(gauge(safe_point.into_inner()));
        if has_moved {
            tracing::info!(%safe_point, of_keyspaces = points.own().count(), "gc safe point advanced");
        }
    }

    fn due(&self) -> Due {
        let points = self.safe_point.points();
        // Safe points never go backwards.
        if points == self.collected || points == SafePoints::default() {
            return Due::Nothing;
        }
        let Some(last_pass) = &self.last_pass else {
            return Due::Everything;
        };
        let now = self.now_secs();
        let may_have_garbage = last_pass.writes != self.engine.stats().writes
            || last_pass.next_due.is_reached(&points)
            || last_pass.next_expiry.is_some_and(|expiry| expiry <= now);
        if !may_have_garbage {
            Due::Nothing
        } else if last_pass.cooldown_until <= self.runtime.clock.now() {
            Due::Everything
        } else if points != last_pass.partly {
            Due::SomeRanges
        } else {
            Due::Nothing
        }
    }

    fn now_secs(&self) -> u64 {
        self.runtime.clock.unix_millis() / 1000
    }

    fn new_pass(&self, data: Data, points: &SafePoints) -> Pass<E> {
        let pass = Pass::by_keyspace(self.engine.clone(), data, points.clone(), self.now_secs());

        match &self.list_staged_ranges {
            Some(list) => pass.with_staged_ranges(list.clone()),
            None => pass,
        }
    }

    /// Runs one full pass. On shutdown it ends early, without recording progress.
    async fn collect(&mut self, stop: &Shutdown) -> engine_traits::Result<()> {
        let begun = self.runtime.clock.now();
        let points = self.safe_point.points();
        let mut last_pass = LastPass {
            writes: self.engine.stats().writes,
            next_due: NextDue::default(),
            next_expiry: None,
            cooldown_until: begun,
            partly: points.clone(),
        };
        self.ranges.clear();
        self.compaction_time = Duration::ZERO;

        let mut all = Totals::default();
        for data in self.data.clone() {
            let mut pass = self.new_pass(data, &points);
            if !self.run_pass(&mut pass, data, stop).await? {
                return Ok(());
            }
            let totals = pass.totals();
            last_pass.writes += totals.batches;
            last_pass.next_due.merge(pass.all_next_due());
            last_pass.next_expiry = last_pass
                .next_expiry
                .into_iter()
                .chain(pass.next_expiry())
                .min();
            all.versions += totals.versions;
            all.removed += totals.removed;
            all.unreadable += totals.unreadable;
        }
        self.compact_batch()?;

        if all.unreadable > 0 {
            tracing::error!(
                entries = all.unreadable,
                "failed to parse some entries, kept them and the older versions of their keys"
            );
        }
        let now = self.runtime.clock.now();
        let took = now.saturating_duration_since(begun);
        if all.removed.saturating_mul(WORTH_IT) < all.versions {
            let scan_time = took.saturating_sub(self.compaction_time);
            last_pass.cooldown_until = now + scan_time * COOLDOWN_FACTOR;
        }
        let safe_point = points.common();
        tracing::info!(%safe_point, versions = all.versions, removed = all.removed, ?took, "garbage collected");
        metrics::oldest_garbage(self.region, last_pass.next_due.least());
        metrics::COLLECTED.set(gauge(safe_point.physical()));
        let progress = Progress {
            collected: points.clone(),
            next_due: last_pass.next_due.clone(),
            next_expiry: last_pass.next_expiry,
            is_all: last_pass.writes == self.engine.stats().writes,
        };
        self.collected = points;
        let kept = progress.keep(&self.engine);
        last_pass.writes += u64::from(kept.is_ok());
        self.last_pass = Some(last_pass);
        kept
    }

    /// Runs a pass over the ranges that probably have much garbage, during the cooldown of full
    /// passes.
    async fn collect_some_ranges(&mut self, stop: &Shutdown) -> engine_traits::Result<()> {
        let points = self.safe_point.points();
        let safe_point = points.common();
        let mut all = Totals::default();
        let mut known = std::mem::take(&mut self.ranges).into_iter();
        while let Some(mut tracked) = known.next() {
            let scanned = self.ranges.len();
            match self.rescan_if_needed(&mut tracked, &points, stop).await {
                Ok(Some(totals)) => {
                    all.versions += totals.versions;
                    all.removed += totals.removed;
                }
                Ok(None) => self.ranges.push(tracked),
                Err(error) => {
                    // The unfinished range and all later ones are checked again next time.
                    self.ranges.truncate(scanned);
                    self.ranges.push(tracked);
                    self.ranges.extend(known);
                    return Err(error);
                }
            }
            if stop.is_triggered() {
                return Ok(());
            }
        }
        self.compact_batch()?;

        let Totals {
            versions, removed, ..
        } = all;
        if versions > 0 {
            tracing::info!(%safe_point, versions, removed, "garbage collected in write-heavy ranges");
        }
        if let Some(last_pass) = &mut self.last_pass {
            last_pass.partly = points;
        }
        Ok(())
    }

    /// Scans a range if it needs that. The ranges of the new scan then replace it.
    async fn rescan_if_needed(
        &mut self,
        tracked: &mut TrackedRange,
        points: &SafePoints,
        stop: &Shutdown,
    ) -> engine_traits::Result<Option<Totals>> {
        if !tracked.needs_scan(&self.engine, points)? {
            return Ok(None);
        }
        let data = tracked.data;
        let mut pass = self.new_pass(data, points).over(tracked.range.clone());
        self.run_pass(&mut pass, data, stop).await?;
        Ok(Some(pass.totals()))
    }

    /// Runs one pass to its end. Returns false on shutdown, and if GC is paused.
    async fn run_pass(
        &mut self,
        pass: &mut Pass<E>,
        data: Data,
        stop: &Shutdown,
    ) -> engine_traits::Result<bool> {
        let clock = self.runtime.clock.clone();
        let mut before = Totals::default();
        loop {
            // The pass ends instead of waiting: what it has read is out of date after a restore.
            if self.settings.is_paused() {
                return Ok(false);
            }

            let begun = clock.now();
            let step = pass.step(self.settings.batch_keys())?;
            let took = clock.now().saturating_duration_since(begun);
            metrics::step(&before, &pass.totals());
            before = pass.totals();
            if let Some(scanned) = step.walked {
                self.track(data, scanned, pass.rescan_at())?;
            }
            if step.is_done {
                return Ok(!stop.is_triggered());
            }
            let pause = self.settings.pause(took, step.written_bytes);
            if !self.pause(pause, stop).await {
                return Ok(false);
            }
        }
    }

    /// Tracks a range that a pass has scanned. If it is thinned out, it joins the batch, which is
    /// compacted as soon as it cannot grow.
    fn track(
        &mut self,
        data: Data,
        scanned: ScannedRange,
        rescan_at: Option<TimeStamp>,
    ) -> engine_traits::Result<()> {
        let tracked = TrackedRange::new(&self.engine, data, scanned.range, rescan_at)?;

        if !scanned.is_thinned_out {
            self.ranges.push(tracked);
            return self.compact_batch();
        }

        let leaves_gap = |batch: &CompactionBatch| !batch.is_followed_by(&tracked);
        if self.batch.as_ref().is_some_and(leaves_gap) {
            self.compact_batch()?;
        }

        let batch = self
            .batch
            .get_or_insert_with(|| CompactionBatch::starting_at(&tracked));
        batch.push(&tracked);
        self.ranges.push(tracked);

        if batch.bytes() >= self.batch_bytes {
            self.compact_batch()?;
        }
        Ok(())
    }

    /// Compacts the ranges that wait for it, if there are any.
    fn compact_batch(&mut self) -> engine_traits::Result<()> {
        let Some(batch) = self.batch.take() else {
            return Ok(());
        };

        let clock = &self.runtime.clock;
        let begun = clock.now();
        batch.compact(&self.engine)?;
        self.compaction_time += clock.now().saturating_duration_since(begun);

        for tracked in &mut self.ranges {
            if batch.contains(tracked) {
                tracked.measure_again(&self.engine)?;
            }
        }
        Ok(())
    }

    /// Sleeps for `time`. Returns false on shutdown.
    async fn pause(&self, time: Duration, stop: &Shutdown) -> bool {
        let sleep = Box::pin(self.runtime.timer.sleep(time));
        matches!(select(stop.wait(), sleep).await, Either::Right(_)) && !stop.is_triggered()
    }
}

fn gauge(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests;
