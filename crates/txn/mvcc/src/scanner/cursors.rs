//! The two cursors of a scan and its current key, shared by both directions.

use std::cmp::Ordering;

use engine_traits::{Cf, EngineIterator, IterOptions, ScanFrom};
use kv::{KeyBounds, Snapshot};
use txn_types::{Key, TimeStamp, Write};

use super::deleted_run::DeletedRun;
use super::long_values::LongValues;
use super::ranges::ScanRange;
use super::skipping::{SkippingIterator, Span};
use super::{Direction, Row};
use crate::cursor::Cursor;
use crate::{Error, IsolationLevel, ReadView, Result, Statistics, ValueEntry, user_key_in};

/// The steps towards the next of several ranges that take about as long as a seek.
const STEPS_TO_NEAR_RANGE: u64 = 16;

/// How far the next of several ranges is from the cursors.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Distance {
    /// Within a few steps.
    Near,
    Far,
}

/// What a scanner reads between its bounds.
#[derive(Clone, Copy)]
pub(super) enum Extent {
    OneRange(Direction),
    /// Forward, and with gaps. So it cannot tell that a span is empty.
    ManyRanges {
        /// See [`IterOptions::max_skipped_internal`].
        skipped_max: u64,
    },
}

/// The state of a scan in either direction.
pub(super) struct Cursors<S: Snapshot> {
    pub(super) snapshot: S,
    pub(super) view: ReadView,
    /// `None` if the read ignores locks.
    pub(super) lock: Option<Cursor<S::Iter>>,
    pub(super) write: Cursor<SkippingIterator<S::Iter>>,
    pub(super) deleted_run: DeletedRun,
    pub(super) statistics: Statistics,
    /// Whether the cursors were positioned.
    started: bool,
    /// The end of the current one of several ranges, as an encoded user key. The cursors go beyond.
    pub(super) range_end: Option<Vec<u8>>,
    /// The current encoded user key; reused to save allocations.
    pub(super) user_key: Vec<u8>,
    /// The seek target; reused to save allocations.
    pub(super) seek_key: Vec<u8>,
    /// The raw key of the row that is lent; reused to save allocations.
    pub(super) raw_key: Vec<u8>,
    /// The value of the visible write record in a backward scan, whose cursor has moved on.
    pub(super) short_value: Vec<u8>,
    pub(super) long_values: LongValues<S>,
    /// Whether a key that was read may have a version above the read's timestamp.
    pub(super) met_newer_version: bool,
}

/// The effect of a lock on the read of its key.
pub(super) enum LockRead {
    /// The records decide.
    Ignored,
    /// The lock is read instead of the write records.
    Instead(Option<ValueEntry>),
}

/// The column families that have an entry for the current user key.
#[derive(Clone, Copy)]
pub(super) struct Present {
    pub(super) lock: bool,
    pub(super) write: bool,
}

impl<S: Snapshot> Cursors<S> {
    /// Both cursors over `[lower, upper)`, not yet positioned.
    pub(super) fn new(
        snapshot: S,
        view: ReadView,
        lower: Option<Key>,
        upper: Option<Key>,
        extent: Extent,
    ) -> Result<Self> {
        // A span from the maximum timestamp on would serve no other scan.
        let (direction, report_ts, max_skipped_internal) = match extent {
            Extent::OneRange(direction) => (direction, (!view.ts.is_max()).then_some(view.ts), 0),
            Extent::ManyRanges { skipped_max } => (Direction::Forward, None, skipped_max),
        };

        let options = IterOptions {
            lower: lower.map(Key::into_encoded),
            upper: upper.map(Key::into_encoded),
            fill_cache: view.fill_cache,
            max_skipped_internal,
            ..IterOptions::default()
        };
        let lock = match view.isolation {
            IsolationLevel::Rc => None,
            IsolationLevel::Si | IsolationLevel::RcCheckTs => {
                Some(Cursor::new(snapshot.iter(Cf::Lock, options.clone())?))
            }
        };

        let bounds = KeyBounds {
            lower: options.lower.clone(),
            upper: options.upper.clone(),
        };
        let spans = empty_spans_in(&snapshot, &bounds, view.ts, direction);

        Ok(Self {
            lock,
            deleted_run: DeletedRun::new(direction, report_ts, bounds),
            long_values: LongValues::new(options.lower.clone(), options.upper.clone()),
            met_newer_version: false,
            write: Cursor::new(SkippingIterator::new(
                snapshot.iter(Cf::Write, options)?,
                spans,
            )),
            snapshot,
            view,
            statistics: Statistics::default(),
            started: false,
            range_end: None,
            short_value: Vec::new(),
            user_key: Vec::new(),
            seek_key: Vec::new(),
            raw_key: Vec::new(),
        })
    }

    /// Positions both cursors where a scan in `direction` begins, unless that is done.
    pub(super) fn start(&mut self, direction: Direction) -> Result<()> {
        if self.started {
            return Ok(());
        }
        if let Some(lock) = &mut self.lock {
            seek_to_start(lock, direction)?;
        }

        let tombstones_before = S::thread_read_counts().tombstones_skipped;
        let has_entry = seek_to_start(&mut self.write, direction)?;
        let tombstones = S::thread_read_counts()
            .tombstones_skipped
            .saturating_sub(tombstones_before);

        // An empty span has whole user keys, so a raw key cannot be its bound.
        let first_key = user_key_in(Cf::Write, self.write.key());
        if first_key.is_some() || !has_entry {
            self.deleted_run
                .report_start(&self.snapshot, first_key, tombstones);
        }

        self.started = true;
        Ok(())
    }

    pub(super) fn report_deleted_run(&mut self) {
        self.deleted_run.report(&self.snapshot);
    }

    /// Moves forward to the next of several ranges, and returns how far that was.
    pub(super) fn enter(&mut self, range: &ScanRange, expected: Distance) -> Result<Distance> {
        self.start(Direction::Forward)?;
        let lower = range.lower.as_encoded();

        // The buffer is reused from range to range.
        let mut end = self.range_end.take().unwrap_or_default();
        if range.is_point {
            // No encoded key lies between this one and its extension.
            lower.clone_into(&mut end);
            end.push(0);
            self.range_end = Some(end);
        } else if let Some(upper) = &range.upper {
            upper.as_encoded().clone_into(&mut end);
            self.range_end = Some(end);
        }

        if let Some(lock) = &mut self.lock {
            lock.near_seek(lower)?;
        }

        let seeks = self.write.seek_count();
        let steps = match expected {
            Distance::Near => STEPS_TO_NEAR_RANGE,
            Distance::Far => 0,
        };
        self.write.near_seek_within(steps, lower)?;

        match self.write.seek_count() == seeks {
            true => Ok(Distance::Near),
            false => Ok(Distance::Far),
        }
    }

    /// Sets `seek_key` to the current key with the timestamp `ts`.
    pub(super) fn set_seek_key(&mut self, ts: TimeStamp) {
        self.seek_key.clear();
        self.seek_key.extend_from_slice(&self.user_key);
        codec::number::encode_u64_desc(&mut self.seek_key, ts.into_inner());
    }

    /// Moves one cursor past a raw pair of API V1. Returns `false` if neither is on one.
    pub(super) fn skip_raw_key(&mut self, direction: Direction) -> Result<bool> {
        if let Some(lock) = &mut self.lock
            && lock.is_on_raw_key(Cf::Lock)
        {
            step(lock, direction)?;
            return Ok(true);
        }

        if self.write.is_on_raw_key(Cf::Write) {
            step(&mut self.write, direction)?;
            return Ok(true);
        }
        Ok(false)
    }

    /// Makes the next user key in `direction` the current one. Neither cursor may be on a raw key.
    pub(super) fn take_next_key(&mut self, direction: Direction) -> Result<Option<Present>> {
        let locked = self
            .lock
            .as_ref()
            .filter(|cursor| cursor.valid())
            .map(Cursor::key);
        let written = match self.write.valid() {
            true => Some(self.write.version()?.0),
            false => None,
        };
        let nearer = match direction {
            Direction::Forward => Ordering::Less,
            Direction::Backward => Ordering::Greater,
        };
        let (key, lock, write) = match (locked, written) {
            (None, None) => return Ok(None),
            (Some(key), None) => (key, true, false),
            (None, Some(key)) => (key, false, true),
            (Some(locked), Some(written)) => match locked.cmp(written) {
                Ordering::Equal => (locked, true, true),
                order if order == nearer => (locked, true, false),
                _ => (written, false, true),
            },
        };
        if self.range_end.as_ref().is_some_and(|end| key >= &end[..]) {
            return Ok(None);
        }

        self.user_key.clear();
        self.user_key.extend_from_slice(key);
        Ok(Some(Present { lock, write }))
    }

    /// Checks the lock of the current key, on which the lock cursor is positioned.
    pub(super) fn read_lock(&mut self) -> Result<LockRead> {
        let Some(cursor) = &mut self.lock else {
            return Ok(LockRead::Ignored);
        };
        cursor.count_processed();
        match self.view.check_lock(&self.user_key, cursor.value())? {
            None => Ok(LockRead::Ignored),
            Some(lock) => self
                .view
                .read_through(
                    &self.snapshot,
                    &self.user_key,
                    lock,
                    &mut self.statistics.data,
                )
                .map(LockRead::Instead),
        }
    }

    /// Returns the value of a version of the current key.
    pub(super) fn read_version(
        &mut self,
        version: Option<(TimeStamp, Write)>,
    ) -> Result<Option<ValueEntry>> {
        match version {
            None => Ok(None),
            Some((commit_ts, write)) => self.view.read_version(
                &self.snapshot,
                &self.user_key,
                commit_ts,
                write,
                &mut self.statistics.data,
            ),
        }
    }

    /// Lends the current key with `entry`.
    pub(super) fn lend_entry<T>(
        &mut self,
        entry: &ValueEntry,
        visit: impl FnOnce(Row<'_>) -> T,
    ) -> Result<T> {
        self.statistics.processed_size += (self.user_key.len() + entry.value.len()) as u64;
        Ok(visit(Row {
            key: decode(&self.user_key, &mut self.raw_key)?,
            value: &entry.value,
            commit_ts: entry.commit_ts,
        }))
    }

    pub(super) fn take_statistics(&mut self) -> Statistics {
        if let Some(cursor) = &mut self.lock {
            self.statistics.lock.add(&cursor.take_statistics());
        }
        self.statistics
            .data
            .add(&self.long_values.take_statistics());
        self.statistics.write.add(&self.write.take_statistics());
        std::mem::take(&mut self.statistics)
    }
}

fn empty_spans_in(
    snapshot: &impl Snapshot,
    bounds: &KeyBounds<Vec<u8>>,
    ts: TimeStamp,
    direction: Direction,
) -> Vec<Span> {
    let range = KeyBounds {
        lower: bounds.lower.as_deref(),
        upper: bounds.upper.as_deref(),
    };
    let from = match direction {
        Direction::Forward => ScanFrom::Start,
        Direction::Backward => ScanFrom::End,
    };

    let spans = snapshot.empty_spans();
    spans.map_or_else(Vec::new, |spans| spans.find(&range, ts, from))
}

fn seek_to_start(cursor: &mut Cursor<impl EngineIterator>, direction: Direction) -> Result<bool> {
    match direction {
        Direction::Forward => cursor.seek_to_first(),
        Direction::Backward => cursor.seek_to_last(),
    }
}

fn step(cursor: &mut Cursor<impl EngineIterator>, direction: Direction) -> Result<bool> {
    match direction {
        Direction::Forward => cursor.next(),
        Direction::Backward => cursor.prev(),
    }
}

/// Decodes a user key into `buffer`.
#[inline]
pub(super) fn decode<'a>(encoded: &[u8], buffer: &'a mut Vec<u8>) -> Result<&'a [u8]> {
    codec::bytes::decode_bytes_into(encoded, buffer)
        .map_err(|error| Error::InvalidKey(error.into()))?;
    Ok(buffer)
}
