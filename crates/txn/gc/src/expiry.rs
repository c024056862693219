//! Frees the space of expired values when keys have no versions (API V1 with TTL).
//!
//! Readers hide expired values, and the compaction filter of `storage` drops them, but an idle
//! engine never compacts. A periodic scan therefore looks for them and compacts the ranges in which
//! many have expired. It runs only if something was written since the last scan, or if a value that
//! the last scan saw has expired.
//!
//! For keys with versions, [`crate::Pass`] does this with the safe point. This module must never
//! delete a key itself, because a client may put it again between the scan and the deletion.

use std::marker::PhantomData;
use std::ops::ControlFlow;
use std::ops::Range;
use std::time::Duration;

use api_version::KvFormat;
use engine_traits::{Cf, EngineIterator, IterOptions, KvEngine};
use futures::future::{Either, select};
use runtime::{Runtime, Shutdown};

use crate::pass::RANGE_ENTRIES;
use crate::{Settings, metrics};

/// A range is worth a compaction if at least one in this many values has expired. Expiry writes no
/// tombstone, so nothing else may ever compact the range.
const COMPACT_SHARE: u64 = 10;

/// Frees the space of expired values of format `F`.
pub struct Expirer<E, F> {
    engine: E,
    settings: Settings,
    interval: Duration,
    runtime: Runtime,
    seen: Option<Seen>,
    format: PhantomData<fn() -> F>,
}

/// The result of the last scan.
#[derive(Clone, Copy)]
struct Seen {
    /// Number of engine writes that the scan can have seen.
    writes: u64,
    next_expiry: Option<u64>,
}

/// A scan in progress.
struct Scan {
    now_secs: u64,
    next: Vec<u8>,
    /// The start key of the current range, which is compacted as a unit or not at all.
    range_start: Vec<u8>,
    entries: u64,
    expired: u64,
    next_expiry: Option<u64>,
}

impl Scan {
    fn look<F: KvFormat>(&mut self, stored: &[u8]) {
        self.entries += 1;
        let Some(expiry) = F::decode_raw_value(stored)
            .ok()
            .and_then(|value| value.expire_ts)
        else {
            return;
        };
        if expiry <= self.now_secs {
            self.expired += 1;
        } else {
            self.next_expiry = self.next_expiry.into_iter().chain([expiry]).min();
        }
    }

    /// Ends the current range at `next`, and returns it if enough of it has expired.
    fn close_range(&mut self) -> Option<Range<Vec<u8>>> {
        let start = std::mem::replace(&mut self.range_start, self.next.clone());
        let (entries, expired) = (self.entries, self.expired);
        (self.entries, self.expired) = (0, 0);
        let is_worth_it = expired > 0 && expired >= entries / COMPACT_SHARE;
        is_worth_it.then(|| start..self.next.clone())
    }
}

impl<E: KvEngine, F: KvFormat> Expirer<E, F> {
    /// Creates an expirer that checks every `interval`, paced by `settings`.
    pub fn new(engine: E, settings: Settings, interval: Duration, runtime: &Runtime) -> Self {
        Expirer {
            engine,
            settings,
            interval,
            runtime: runtime.clone(),
            seen: None,
            format: PhantomData,
        }
    }

    /// Runs until `stop`, on a thread that may block.
    pub async fn run(mut self, stop: Shutdown) {
        while self.pause(self.interval, &stop).await.is_continue() {
            if !self.is_due() {
                continue;
            }
            if let Err(error) = self.scan(&stop).await {
                tracing::error!(%error, "failed to free the space of expired values");
                metrics::FAILURES.inc();
            }
        }
    }

    fn is_due(&self) -> bool {
        let now = self.now_secs();
        self.seen.is_none_or(|seen| {
            seen.writes != self.engine.stats().writes
                || seen.next_expiry.is_some_and(|expiry| expiry <= now)
        })
    }

    fn now_secs(&self) -> u64 {
        self.runtime.clock.unix_millis() / 1000
    }

    async fn scan(&mut self, stop: &Shutdown) -> engine_traits::Result<()> {
        let writes = self.engine.stats().writes;
        let mut scan = Scan {
            now_secs: self.now_secs(),
            next: keys::DATA_MIN_KEY.to_vec(),
            range_start: keys::DATA_MIN_KEY.to_vec(),
            entries: 0,
            expired: 0,
            next_expiry: None,
        };
        loop {
            let begun = self.runtime.clock.now();
            let is_done = self.step(&mut scan)?;
            let took = self.runtime.clock.now().saturating_duration_since(begun);
            if (is_done || scan.entries >= RANGE_ENTRIES)
                && let Some(range) = scan.close_range()
            {
                self.engine
                    .compact_range(Cf::Default, Some(&range.start), Some(&range.end))?;
            }
            if is_done {
                break;
            }
            let pause = self.settings.pause(took, 0);
            if self.pause(pause, stop).await.is_break() {
                return Ok(());
            }
        }
        self.seen = Some(Seen {
            writes,
            next_expiry: scan.next_expiry,
        });
        Ok(())
    }

    /// Scans one batch of entries. Returns whether the scan is complete.
    fn step(&self, scan: &mut Scan) -> engine_traits::Result<bool> {
        let mut opts = IterOptions::between(scan.next.clone(), keys::DATA_MAX_KEY);
        opts.fill_cache = false;
        let mut iter = self.engine.iter(Cf::Default, opts)?;
        let mut valid = iter.seek_to_first()?;
        for _ in 0..self.settings.batch_keys().max(1) {
            if !valid {
                break;
            }
            scan.look::<F>(iter.value());
            valid = iter.next()?;
        }
        scan.next = if valid {
            iter.key().to_vec()
        } else {
            keys::DATA_MAX_KEY.to_vec()
        };
        Ok(!valid)
    }

    async fn pause(&self, time: Duration, stop: &Shutdown) -> ControlFlow<()> {
        let sleep = Box::pin(self.runtime.timer.sleep(time));
        let is_over = matches!(select(stop.wait(), sleep).await, Either::Left(_));
        if is_over || stop.is_triggered() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }
}
