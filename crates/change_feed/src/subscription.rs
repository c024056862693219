//! One subscription that has started: its scan, its locks and its resolved timestamp.

use std::sync::Arc;

use concurrency_manager::{KeySpan, SafePoint};
use engine_traits::{Cf, Snapshot};
use fail::fail_point;
use raftkv::internal::{Observation, Observed};
use txn_types::{Key, KeyRange, TimeStamp};

use crate::event::{End, Event, KeyKinds, Request, Scanned, puts_and_deletes};
use crate::gap_log::Gap;
use crate::inbox::{AppliedItem, Sequence};
use crate::lock_tracker::{LockTracker, writing_lock};
use crate::memory::Account;
use crate::round::Closed;
use crate::scan::{IncrementalScan, raw_part};

pub(crate) enum Phase<S> {
    Scanning(Box<IncrementalScan<S>>),
    /// The scan is complete, but the gap log has not been read yet.
    CheckingGaps,
    Live,
}

pub(crate) struct Subscription<S> {
    pub(crate) region_id: u64,
    pub(crate) observation: Observation,
    pub(crate) phase: Phase<S>,
    /// The keys of the request that are in the region, if there are any.
    range: Option<KeyRange>,
    kinds: KeyKinds,
    /// Whether it follows any raw key.
    has_raw_keys: bool,
    pub(crate) checkpoint: TimeStamp,
    /// The commands up to this index are in the scan's snapshot.
    snapshot_index: u64,
    /// The gaps that were queued before this item are not news to it.
    pub(crate) first_item: Sequence,
    /// The commands that have arrived while the scan reads the locks.
    held_back: Vec<AppliedItem>,
    tracker: LockTracker,
    /// Zero before the first round.
    resolved_ts: TimeStamp,
    /// Whether step 4 of the current round has succeeded.
    pub(crate) is_confirmed: bool,
}

impl<S: Snapshot> Subscription<S> {
    pub(crate) fn new(
        request: &Request,
        observed: Observed<S>,
        first_item: Sequence,
        account: &Arc<Account>,
    ) -> Self {
        let region = observed.observation.region();
        let bounds = KeyRange::new(region.get_start_key(), region.get_end_key());
        let range = request.range.intersection(&bounds);

        let Request {
            kinds, checkpoint, ..
        } = *request;
        let scan = IncrementalScan::new(observed.snapshot, range.as_ref(), kinds, checkpoint);

        Subscription {
            region_id: request.region_id,
            observation: observed.observation,
            phase: Phase::Scanning(Box::new(scan)),
            has_raw_keys: kinds.has_raw() && range.as_ref().and_then(raw_part).is_some(),
            range,
            kinds,
            checkpoint,
            snapshot_index: observed.applied_index,
            first_item,
            held_back: Vec::new(),
            tracker: LockTracker::new(account),
            resolved_ts: TimeStamp::zero(),
            is_confirmed: false,
        }
    }

    pub(crate) fn is_live(&self) -> bool {
        matches!(self.phase, Phase::Live)
    }

    /// Returns the timestamp up to which the consumer has all commits.
    pub(crate) fn complete_until(&self) -> TimeStamp {
        self.checkpoint.max(self.resolved_ts)
    }

    pub(crate) fn oldest_lock(&self) -> Option<(TimeStamp, &[u8])> {
        self.tracker.oldest()
    }

    pub(crate) fn overlaps(&self, other: &KeyRange) -> bool {
        let range = self.range.as_ref();
        range.is_some_and(|range| range.intersection(other).is_some())
    }

    /// Returns the event for a gap, if that concerns this subscription.
    pub(crate) fn gap_event(&self, gap: &Gap) -> Option<Event> {
        Some(Event::Gap {
            gap: gap.within(self.range.as_ref()?)?,
            complete_until: self.complete_until(),
        })
    }

    /// Scans one chunk. Returns whether the scan is complete.
    pub(crate) fn continue_scan(
        &mut self,
        safe_point: &SafePoint,
        emit: &mut impl FnMut(Event),
    ) -> Result<bool, End> {
        let Phase::Scanning(scan) = &mut self.phase else {
            return Ok(true);
        };

        let chunk = scan.next_chunk();
        let has_read_locks = scan.has_read_locks();
        let is_complete = scan.is_complete();

        // GC raises the safe point before it removes a version, so the check follows the read.
        self.check_safe_point(safe_point)?;
        let chunk = chunk?;

        for scanned in &chunk {
            if let Scanned::Lock { key, lock, .. } = scanned
                && tracks_scanned_locks()
            {
                self.tracker.track(key, lock.ts)?;
            }
        }
        if !chunk.is_empty() {
            emit(Event::Scanned(chunk));
        }

        if has_read_locks {
            for applied in std::mem::take(&mut self.held_back) {
                self.pass_on(applied, emit)?;
            }
        }
        Ok(is_complete)
    }

    fn check_safe_point(&self, safe_point: &SafePoint) -> Result<(), End> {
        let Some(range) = &self.range else {
            return Ok(());
        };

        let start = Key::from_encoded_slice(&range.start);
        let end = Key::from_encoded_slice(&range.end);
        let span = KeySpan::of_range(Some(&start), Some(&end));
        Ok(safe_point.check_within(span, self.checkpoint)?)
    }

    pub(crate) fn handle_applied(
        &mut self,
        applied: AppliedItem,
        emit: &mut impl FnMut(Event),
    ) -> Result<(), End> {
        if applied.index <= self.snapshot_index {
            return Ok(());
        }

        // The tracker and the consumer must see a lock before the command that removes it.
        if let Phase::Scanning(scan) = &self.phase
            && !scan.has_read_locks()
        {
            self.held_back.push(applied);
            return Ok(());
        }
        self.pass_on(applied, emit)
    }

    fn pass_on(&mut self, applied: AppliedItem, emit: &mut impl FnMut(Event)) -> Result<(), End> {
        let AppliedItem {
            command, charge, ..
        } = applied;
        drop(charge);

        if let Some(range) = self
            .range
            .as_ref()
            .filter(|_| self.kinds.has_transactional())
        {
            for mutation in puts_and_deletes(&command) {
                if mutation.cf != Cf::Lock || !range.contains(mutation.key) {
                    continue;
                }

                match mutation.value.map(writing_lock).transpose()?.flatten() {
                    Some(lock) => self.tracker.track(mutation.key, lock.ts)?,
                    None => self.tracker.untrack(mutation.key),
                }
            }
        }

        emit(Event::Applied(command));
        Ok(())
    }

    /// Step 6 of a round.
    pub(crate) fn resolve(&mut self, closed: Closed) -> TimeStamp {
        let mut ts = TimeStamp::max();

        if self.kinds.has_transactional() {
            ts = closed.transactional;
        }
        if self.has_raw_keys || !self.kinds.has_transactional() {
            ts = ts.min(closed.raw);
        }
        if let Some((start_ts, _)) = self.tracker.oldest().filter(|_| respects_tracked_locks()) {
            ts = ts.min(start_ts);
        }

        self.resolved_ts = self.resolved_ts.max(ts);
        self.resolved_ts
    }
}

/// Returns true, except in a mutant with which the simulator proves its check.
fn tracks_scanned_locks() -> bool {
    fail_point!("change_feed_scanned_locks_not_tracked", |_| false);
    true
}

/// Returns true, except in the mutant that skips step 6 of a round.
fn respects_tracked_locks() -> bool {
    fail_point!("change_feed_tracked_locks_ignored", |_| false);
    true
}
