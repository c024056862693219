//! One subscription that has started: its scan, its locks and its resolved timestamp.

use std::sync::Arc;

use cluster_control::gap_records::Gap;
use concurrency_manager::{KeySpan, SafePoint};
use engine_traits::{Cf, KvEngine, Snapshot};
use fail::fail_point;
use raftkv::{Observation, Observed, RaftEngine, Unobservable};
use txn_types::{Key, KeyRange, TimeStamp, user_keys_in};

use crate::backdated;
use crate::destroyed::Destroyed;
use crate::event::{
    End, Event, Gaps, KeyKinds, RangeRead, ReadPurpose, Request, Scanned, puts_and_deletes,
};
use crate::inbox::{AppliedItem, Sequence};
use crate::lock_tracker::{LockTracker, writing_lock};
use crate::memory::Account;
use crate::round::Closed;
use crate::scan::{IncrementalScan, first_lock_of, raw_part};
use crate::uncopied::Uncopied;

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
    pub(crate) range: Option<KeyRange>,
    pub(crate) kinds: KeyKinds,
    /// Whether it follows any raw key.
    has_raw_keys: bool,
    pub(crate) checkpoint: TimeStamp,
    /// The commands up to this index are in the scan's snapshot.
    snapshot_index: u64,
    /// The gaps that were queued before this item are not news to it.
    pub(crate) first_item: Sequence,
    /// The commands that have arrived while the scan reads the locks.
    held_back: Vec<AppliedItem>,
    pub(crate) tracker: LockTracker,
    /// Zero before the first round.
    resolved_ts: TimeStamp,
    /// How far the current round may take it, if step 4 has succeeded.
    pub(crate) confirmed_until: Option<TimeStamp>,
    /// Whether a gap has begun that will reset its consumer. It only waits to report the end: the
    /// records that `Apply` writes meanwhile would look like commits without a prewrite.
    pub(crate) is_spoiled: bool,
    pub(crate) uncopied: Uncopied,
    pub(crate) destroyed: Destroyed,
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
        let scan = IncrementalScan::of_request(observed.snapshot, range.as_ref(), request);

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
            confirmed_until: None,
            is_spoiled: false,
            uncopied: Uncopied::default(),
            destroyed: Destroyed::default(),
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

    /// Returns its range with whole keys. The boundary of a region need not be an encoded key.
    fn whole_keys(&self) -> Option<KeyRange> {
        let range = self.range.as_ref()?;
        let user_keys = user_keys_in(range);

        (range.end.is_empty() || user_keys.start < user_keys.end).then(|| user_keys.encoded())
    }

    /// The lock of a neighbour must not cost the keys of a gap their past.
    fn resolved_within(&self, range: &KeyRange) -> TimeStamp {
        let oldest_lock = self.tracker.oldest_within(range);
        self.tracker
            .closed_ts
            .min(oldest_lock.unwrap_or(TimeStamp::max()))
    }

    /// Notes the start or the end of a gap, and returns what the consumer must know of it.
    pub(crate) fn handle_gap(&mut self, gap: &Gap, gaps: Gaps) -> Option<Event> {
        self.destroyed.remove_covered(&gap.range);

        let is_of_all_keys = gap.range == KeyRange::default();
        let gap = gap.within(&self.whole_keys()?)?;
        let complete_until = self.complete_until();

        match (gaps, gap.end) {
            (Gaps::OfAllKeys, Some(_)) if is_of_all_keys => Some(Event::Gap {
                gap,
                complete_until,
            }),
            (Gaps::OfAllKeys | Gaps::Ignored, _) => None,
            (Gaps::Copied, _) => {
                let resolved_ts = self.resolved_within(&gap.range);
                Some(self.uncopied.add(gap, complete_until.max(resolved_ts)))
            }
            (Gaps::Reported, None) => {
                self.is_spoiled = true;
                None
            }
            (Gaps::Reported, Some(_)) => Some(Event::Gap {
                gap,
                complete_until,
            }),
        }
    }

    /// Resets a watch if a record says that another store has destroyed a range after this one.
    pub(crate) fn handle_late_destruction(&mut self, gap: &Gap) -> Option<Event> {
        let is_news = self.is_live() && gap.end.is_none_or(|end| end > self.checkpoint);
        if !is_news || !self.destroyed.remove_covered(&gap.range) {
            return None;
        }

        // Nothing changes on this store now, so the consumer keeps all that it has got.
        let ts = self.complete_until().max(self.tracker.closed_ts).next();
        self.handle_gap(&Gap::at(gap.range.clone(), ts), Gaps::Reported)
    }

    /// Plans copies of the ranges in which this store may differ from the last leader.
    pub(crate) fn copy_destroyed_ranges(&mut self) {
        // They would make an overlapping copy valid only from now.
        if !self.uncopied.is_empty() {
            return;
        }

        while let Some(range) = self.destroyed.pop() {
            let ts = self.checkpoint.max(self.tracker.closed_ts).next();
            let gap = self
                .whole_keys()
                .and_then(|keys| Gap::at(range, ts).within(&keys));

            // The log gets no report of this gap, which has destroyed no commit that it lacks.
            if let Some(gap) = gap {
                self.uncopied.add(gap, ts.prev());
            }
        }
    }

    /// Removes the backdated commits from a command, and returns the gap that stands for them.
    pub(crate) fn replace_backdated(&mut self, applied: &mut AppliedItem) -> Option<Event> {
        let closed_ts = self.tracker.closed_ts;
        let floor_of = |start_ts| self.resolved_ts.max(self.tracker.commit_floor(start_ts));

        let followed = self.range.as_ref()?;
        let (range, rest) = backdated::split_off(&applied.command, followed, closed_ts, floor_of)?;
        applied.command = rest.into();

        // The copy must be later than all earlier ones, which a lock elsewhere has not held back.
        let ts = self.checkpoint.max(closed_ts).next();
        let gap = Gap::at(range, ts).within(&self.whole_keys()?)?;

        Some(self.uncopied.add(gap, ts.prev()))
    }

    /// Resets a watch if a command commits at a timestamp that the watch has passed. Its consumer
    /// would take a commit up to the checkpoint for one that it has got before.
    pub(crate) fn reset_if_backdated(&mut self, applied: &AppliedItem) -> Option<Event> {
        // `Apply` writes old versions too, and the end of its own gap resets the watch.
        if self.is_spoiled || !self.kinds.has_transactional() {
            return None;
        }

        // A correct client commits up to the checkpoint only under a lock from before it.
        let floor_of = |start_ts| {
            let commit_floor = self.tracker.commit_floor(start_ts);
            self.resolved_ts.max(commit_floor.min(self.checkpoint))
        };

        let closed_ts = self.tracker.closed_ts;
        let followed = self.range.as_ref()?;
        let (range, _) = backdated::split_off(&applied.command, followed, closed_ts, floor_of)?;

        let ts = self.checkpoint.max(closed_ts).next();
        self.handle_gap(&Gap::at(range, ts), Gaps::Reported)
    }

    pub(crate) fn due_copy(&self) -> Option<RangeRead> {
        self.uncopied
            .due(|range, ts| ts <= self.resolved_ts || ts <= self.resolved_within(range))
    }

    pub(crate) fn digest_read(&self) -> Option<RangeRead> {
        let is_settled =
            self.resolved_ts > self.checkpoint && self.uncopied.is_intact_at(self.resolved_ts);

        Some(RangeRead {
            purpose: ReadPurpose::Digest,
            range: self.whole_keys().filter(|_| is_settled)?,
            from: self.resolved_ts,
            until: self.resolved_ts,
        })
    }

    /// Fails once the oldest large transaction has no lock left. The engine may be ahead of the
    /// commands that have arrived, so only a new subscription is sure to get all its commits.
    pub(crate) fn check_large_txn<E: KvEngine>(
        &mut self,
        engine: &RaftEngine<E>,
    ) -> Result<(), End> {
        let Some((start_ts, range)) = self.tracker.oldest_large() else {
            return Ok(());
        };

        let snapshot = engine
            .checked_snapshot(&self.observation)
            .map_err(End::Region)?;
        let first_lock = first_lock_of(&snapshot, range, start_ts)?;

        range.start = first_lock.ok_or(End::Region(Unobservable::LocksDestroyed))?;
        Ok(())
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
        self.check_safe_point(safe_point, self.checkpoint)?;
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

    pub(crate) fn check_safe_point(
        &self,
        safe_point: &SafePoint,
        ts: TimeStamp,
    ) -> Result<(), End> {
        let Some(range) = &self.range else {
            return Ok(());
        };

        let start = Key::from_encoded_slice(&range.start);
        let end = Key::from_encoded_slice(&range.end);
        let span = KeySpan::of_range(Some(&start), Some(&end));
        Ok(safe_point.check_within(span, ts)?)
    }

    pub(crate) fn handle_applied(
        &mut self,
        applied: AppliedItem,
        emit: &mut impl FnMut(Event),
    ) -> Result<(), End> {
        if applied.index <= self.snapshot_index || self.is_spoiled {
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
    pub(crate) fn resolve(&mut self, closed: Closed) -> Option<TimeStamp> {
        let mut ts = self.confirmed_until.take().filter(|_| !self.is_spoiled)?;

        if self.kinds.has_transactional() {
            ts = ts.min(closed.transactional);
        }
        if self.has_raw_keys || !self.kinds.has_transactional() {
            ts = ts.min(closed.raw);
        }
        self.tracker.closed_ts = self.tracker.closed_ts.max(ts);

        if let Some((start_ts, _)) = self.tracker.oldest().filter(|_| respects_tracked_locks()) {
            ts = ts.min(start_ts);
        }

        self.resolved_ts = self.resolved_ts.max(ts);

        let limit = self.uncopied.limit().unwrap_or(TimeStamp::max());
        Some(self.resolved_ts.min(limit))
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
