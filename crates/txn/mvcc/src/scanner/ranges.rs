//! Reads many ranges of one snapshot, such as the rows of an index lookup or of an index join.
//!
//! Opening iterators for a range costs as much as reading thirty rows. So many ascending ranges
//! share one scanner, which steps or seeks from each range to the next. That has two hazards:
//!
//! 1. The bound of the shared iterators is the end of the last range, so one step may pass any
//!    number of tombstones between two ranges. The engine stops such a step, and each remaining
//!    range then gets its own scanner.
//! 2. A seek reads a block of every level, where a point read has bloom filters. So single keys
//!    that are far apart are read as points.

use std::ops::ControlFlow;

use kv::Snapshot;
use txn_types::Key;

use super::cursors::{Cursors, Distance, Extent, decode};
use super::{Direction, Row, Scanner, Stop};
use crate::{Error, PointGetter, ReadView, Result, Statistics};

/// With this many ranges, a shared scanner pays off.
const SHARED_RANGES_MIN: usize = 8;
/// The tombstones that one step of the shared scanner may pass, for each range and at most.
const SKIPPED_PER_RANGE: usize = 8;
const SKIPPED_MAX: usize = 4096;

/// Once the far ranges outnumber the near ones by this many, the next ones are taken to be far too.
/// The steps towards a far range are wasted.
const FAR_LEAD_MAX: usize = 4;
const RANGES_TAKEN_FOR_FAR: usize = 256;

/// Going to a range takes about as long as reading this many keys.
const KEYS_PER_RANGE: usize = 8;

/// A range of encoded user keys.
#[derive(Clone, Debug)]
pub struct ScanRange {
    /// The first key.
    pub lower: Key,
    /// The key after the last, or `None` if there is none.
    pub upper: Option<Key>,
    /// Whether only the key `lower` is wanted.
    pub is_point: bool,
}

enum Reader<S: Snapshot> {
    /// Between two ranges.
    None,
    Shared,
    Own(Box<Scanner<S>>),
}

/// Lends the rows of ranges in their order. Any error ends it.
pub struct RangesScanner<S: Snapshot> {
    snapshot: S,
    view: ReadView,
    direction: Direction,
    /// The last is being read, or is the next.
    ranges: Vec<ScanRange>,

    reader: Reader<S>,
    shared: Option<Box<Scanner<S>>>,
    getter: Option<PointGetter<S>>,
    /// Whether the shared scanner has lent a row of the current range.
    has_lent: bool,
    /// By how many the recent far ranges outnumber the near ones.
    far_lead: usize,
    ranges_taken_for_far: usize,

    detects_newer_versions: bool,
    met_newer_version: bool,
    statistics: Statistics,
    raw_key: Vec<u8>,
}

fn are_ascending(ranges: &[ScanRange]) -> bool {
    ranges.array_windows().all(|[range, next]| {
        let upper = range.upper.as_ref();
        upper.is_some_and(|upper| *upper <= next.lower)
    })
}

impl<S: Snapshot> RangesScanner<S> {
    /// A backward scan starts at the last key of the last range.
    pub fn new(
        snapshot: S,
        view: ReadView,
        direction: Direction,
        mut ranges: Vec<ScanRange>,
    ) -> Result<Self> {
        let mut shared = None;
        if direction == Direction::Forward {
            if ranges.len() >= SHARED_RANGES_MIN && are_ascending(&ranges) {
                let lower = Some(ranges[0].lower.clone());
                let upper = ranges[ranges.len() - 1].upper.clone();
                let skipped_max = SKIPPED_MAX.min(ranges.len() * SKIPPED_PER_RANGE) as u64;

                let extent = Extent::ManyRanges { skipped_max };
                let cursors = Cursors::new(snapshot.clone(), view.clone(), lower, upper, extent)?;
                shared = Some(Box::new(Scanner { direction, cursors }));
            }
            ranges.reverse();
        }

        Ok(RangesScanner {
            snapshot,
            view,
            direction,
            ranges,
            reader: Reader::None,
            shared,
            getter: None,
            has_lent: false,
            far_lead: 0,
            ranges_taken_for_far: 0,
            detects_newer_versions: false,
            met_newer_version: false,
            statistics: Statistics::default(),
            raw_key: Vec::new(),
        })
    }

    /// See [`PointGetter::detect_newer_versions`].
    pub fn detect_newer_versions(&mut self) {
        self.detects_newer_versions = true;
    }

    /// Returns whether an unlocked key that it has read may have a version above its timestamp.
    pub fn met_newer_version(&self) -> bool {
        self.met_newer_version
    }

    /// Returns the statistics since the last call, and resets them.
    pub fn take_statistics(&mut self) -> Statistics {
        std::mem::take(&mut self.statistics)
    }

    /// Like [`Scanner::lend`]. Each range also counts as a few keys.
    pub fn lend(
        &mut self,
        keys: &mut usize,
        visit: &mut impl FnMut(Row<'_>) -> ControlFlow<()>,
    ) -> Result<Stop<()>> {
        let stop = self.lend_ranges(keys, visit);

        if let Some(getter) = &mut self.getter {
            self.statistics.add(&getter.take_statistics());
            self.met_newer_version |= getter.met_newer_version();
        }
        self.collect_from_scanners();
        stop
    }

    fn collect_from_scanners(&mut self) {
        let own = match &mut self.reader {
            Reader::Own(scanner) => Some(scanner),
            Reader::None | Reader::Shared => None,
        };

        for scanner in own.into_iter().chain(&mut self.shared) {
            self.statistics.add(&scanner.take_statistics());
            self.met_newer_version |= scanner.met_newer_version();
        }
    }

    fn lend_ranges(
        &mut self,
        keys: &mut usize,
        visit: &mut impl FnMut(Row<'_>) -> ControlFlow<()>,
    ) -> Result<Stop<()>> {
        loop {
            let stop = match &mut self.reader {
                Reader::None if self.ranges.is_empty() => return Ok(Stop::End),
                Reader::None if *keys == 0 => return Ok(Stop::Pause),
                Reader::None => {
                    *keys = keys.saturating_sub(KEYS_PER_RANGE);
                    match self.begin_range(visit)? {
                        ControlFlow::Break(()) => return Ok(Stop::Break(())),
                        ControlFlow::Continue(()) => continue,
                    }
                }
                Reader::Own(scanner) => scanner.lend(keys, &mut *visit)?,
                Reader::Shared => self.lend_shared(keys, visit)?,
            };
            if stop != Stop::End {
                return Ok(stop);
            }

            if matches!(self.reader, Reader::Own(_)) {
                self.collect_from_scanners();
            }
            self.reader = Reader::None;
            self.ranges.pop();
        }
    }

    /// Prepares a reader for the next range, or reads its only key.
    fn begin_range(
        &mut self,
        visit: &mut impl FnMut(Row<'_>) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>> {
        let range = self.ranges.last().expect("a range is left");
        let expected = match self.ranges_taken_for_far {
            0 => Distance::Near,
            _ => Distance::Far,
        };
        self.ranges_taken_for_far = self.ranges_taken_for_far.saturating_sub(1);

        let Some(shared) = &mut self.shared else {
            return self.begin_own_range(visit);
        };
        if range.is_point && expected == Distance::Far {
            return self.begin_own_range(visit);
        }

        match shared.cursors.enter(range, expected) {
            Ok(Distance::Far) if expected == Distance::Near => self.far_lead += 1,
            Ok(Distance::Far) => {}
            Ok(Distance::Near) => self.far_lead = self.far_lead.saturating_sub(1),
            Err(error) if error.has_skipped_too_many() => {
                self.stop_sharing();
                return self.begin_own_range(visit);
            }
            Err(error) => return Err(error),
        }
        if self.far_lead == FAR_LEAD_MAX {
            self.far_lead = 0;
            self.ranges_taken_for_far = RANGES_TAKEN_FOR_FAR;
        }

        self.has_lent = false;
        self.reader = Reader::Shared;
        Ok(ControlFlow::Continue(()))
    }

    fn begin_own_range(
        &mut self,
        visit: &mut impl FnMut(Row<'_>) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>> {
        if let Some(point) = self.ranges.pop_if(|range| range.is_point) {
            return self.lend_point(&point.lower, visit);
        }

        let range = self.ranges.last_mut().expect("a range is left");
        let bounds = (Some(std::mem::take(&mut range.lower)), range.upper.take());
        let scanner = Scanner::new(
            self.snapshot.clone(),
            self.view.clone(),
            self.direction,
            bounds,
        )?;

        self.reader = Reader::Own(Box::new(scanner));
        Ok(ControlFlow::Continue(()))
    }

    fn lend_point(
        &mut self,
        key: &Key,
        visit: &mut impl FnMut(Row<'_>) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>> {
        let getter = self
            .getter
            .get_or_insert_with(|| PointGetter::new(self.snapshot.clone(), self.view.clone()));
        if self.detects_newer_versions {
            getter.detect_newer_versions();
        }

        let Some(entry) = getter.get(key)? else {
            return Ok(ControlFlow::Continue(()));
        };
        Ok(visit(Row {
            key: decode(key.as_encoded(), &mut self.raw_key)?,
            value: &entry.value,
            commit_ts: entry.commit_ts,
        }))
    }

    fn lend_shared(
        &mut self,
        keys: &mut usize,
        visit: &mut impl FnMut(Row<'_>) -> ControlFlow<()>,
    ) -> Result<Stop<()>> {
        let shared = self.shared.as_mut().expect("it reads the current range");

        // The step after a row may fail, and then the scanner drops the visitor's answer.
        let mut last_answer = ControlFlow::Continue(());
        let stop = shared.lend(keys, |row| {
            self.has_lent = true;
            last_answer = visit(row);
            last_answer
        });
        if !stop.as_ref().is_err_and(Error::has_skipped_too_many) {
            return stop;
        }

        if self.has_lent {
            // A scanner decodes a key only to lend its row.
            let last_lent = std::mem::take(&mut shared.cursors.raw_key);
            self.resume_after(last_lent);
        }
        self.stop_sharing();

        Ok(match last_answer {
            ControlFlow::Break(()) => Stop::Break(()),
            ControlFlow::Continue(()) => Stop::Pause,
        })
    }

    /// Reduces the current range to the keys after a raw key.
    fn resume_after(&mut self, mut raw_key: Vec<u8>) {
        let range = self.ranges.last_mut().expect("a range is being read");

        if range.is_point {
            self.ranges.pop();
        } else {
            raw_key.push(0);
            range.lower = Key::from_raw(&raw_key);
        }
    }

    fn stop_sharing(&mut self) {
        self.collect_from_scanners();
        self.shared = None;
        self.reader = Reader::None;
    }
}
