//! Range reads, in either direction.
//!
//! A scanner iterates over the lock and write column families together. The next user key is the
//! nearer one of the two cursors, so a key that has only a lock or only records is also found. An
//! error that concerns one key (a lock) is reported once, and the scanner is then past that key.
//! Between two calls, both cursors are past every returned key, on the first entry of a later key
//! in scan direction.

mod backward;
mod cursors;
mod deleted_run;
mod forward;
mod long_values;
pub(crate) mod ranges;
mod skipping;

use std::ops::ControlFlow;

use kv::Snapshot;
use txn_types::{Key, TimeStamp};

use crate::{ReadView, Result, Statistics, ValueEntry};
use cursors::{Cursors, Extent, LockRead, Present};

/// The direction of a scan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Direction {
    /// From the smallest key up.
    #[default]
    Forward,
    /// From the largest key down.
    Backward,
}

/// A raw user key and its value.
pub type KvPair = (Vec<u8>, ValueEntry);

/// A row that [`Scanner::lend`] has found. It borrows from the scanner and from the engine's cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Row<'a> {
    /// The raw user key.
    pub key: &'a [u8],
    /// The value; empty when only keys were asked for.
    pub value: &'a [u8],
    /// The commit timestamp, as in [`ValueEntry`].
    pub commit_ts: Option<TimeStamp>,
}

impl Row<'_> {
    /// Copies the row.
    pub fn to_pair(&self) -> KvPair {
        let (value, commit_ts) = (self.value.to_vec(), self.commit_ts);
        (self.key.to_vec(), ValueEntry { value, commit_ts })
    }
}

/// The reason why [`Scanner::lend`] has returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop<B> {
    /// The visitor has returned this value.
    Break(B),
    /// The scan has reached the end of its range.
    End,
    /// The budget of keys is used up.
    Pause,
}

/// The result of [`Scanner::step`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// The next key that has a value.
    Pair(KvPair),
    /// The scan has reached the end of its range.
    End,
    /// The step has used up its budget of keys.
    Pause,
}

/// Reads the keys of a range of one snapshot at one timestamp, one after the other.
pub struct Scanner<S: Snapshot> {
    direction: Direction,
    cursors: Cursors<S>,
}

impl<S: Snapshot> Scanner<S> {
    /// Creates a scanner over `[lower, upper)` of `snapshot` with the parameters of `view`. An
    /// absent bound is unbounded; a backward scan starts at the upper one.
    pub fn new(
        snapshot: S,
        view: ReadView,
        direction: Direction,
        range: (Option<Key>, Option<Key>),
    ) -> Result<Self> {
        let (lower, upper) = range;

        Ok(Self {
            direction,
            cursors: Cursors::new(snapshot, view, lower, upper, Extent::OneRange(direction))?,
        })
    }

    /// Returns the next key that has a value.
    ///
    /// After a `KeyIsLocked` error the scan continues past the locked key. Any other error ends
    /// it, and the results of further calls are unspecified.
    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> Result<Option<KvPair>> {
        let mut keys = usize::MAX;
        match self.step(&mut keys)? {
            Step::Pair(pair) => Ok(Some(pair)),
            Step::End | Step::Pause => Ok(None),
        }
    }

    /// Like [`next`](Self::next), but scans at most `keys` keys, and subtracts those that it has
    /// scanned: millions of keys without a value may lie between two that have one.
    pub fn step(&mut self, keys: &mut usize) -> Result<Step> {
        Ok(
            match self.lend(keys, |row| ControlFlow::Break(row.to_pair()))? {
                Stop::Break(pair) => Step::Pair(pair),
                Stop::End => Step::End,
                Stop::Pause => Step::Pause,
            },
        )
    }

    /// Passes rows to `visit` until it breaks, with the budget and the errors of
    /// [`step`](Self::step). A scan allocates nothing for an unlocked key whose newest version is
    /// visible.
    pub fn lend<B>(
        &mut self,
        keys: &mut usize,
        mut visit: impl FnMut(Row<'_>) -> ControlFlow<B>,
    ) -> Result<Stop<B>> {
        self.cursors.start(self.direction)?;
        loop {
            let cursors = &mut self.cursors;
            let flow = match self.direction {
                Direction::Forward => forward::lend_newest(cursors, keys, &mut visit)?,
                Direction::Backward => backward::lend_unlocked(cursors, keys, &mut visit)?,
            };
            if let ControlFlow::Break(value) = flow {
                return Ok(Stop::Break(value));
            }

            // A scan that runs out of time has still made the next one cheaper.
            if *keys == 0 {
                self.cursors.report_deleted_run();
                return Ok(Stop::Pause);
            }

            // A raw key counts too, so that a long run of them cannot keep the thread.
            if self.cursors.skip_raw_key(self.direction)? {
                *keys -= 1;
                continue;
            }

            let Some(present) = self.cursors.take_next_key(self.direction)? else {
                self.cursors.report_deleted_run();
                return Ok(Stop::End);
            };
            *keys -= 1;
            let flow = self.lend_key(present, &mut visit);
            // Move past the key whatever the result, so that an error is not repeated.
            match self.direction {
                Direction::Forward => forward::leave_key(&mut self.cursors, present)?,
                Direction::Backward => backward::leave_key(&mut self.cursors, present)?,
            }
            if let ControlFlow::Break(value) = flow? {
                return Ok(Stop::Break(value));
            }
        }
    }

    fn lend_key<B>(
        &mut self,
        present: Present,
        visit: &mut impl FnMut(Row<'_>) -> ControlFlow<B>,
    ) -> Result<ControlFlow<B>> {
        let had_newer_version = std::mem::take(&mut self.cursors.met_newer_version);
        let entry = self.read_key(present);

        let cursors = &mut self.cursors;
        match matches!(entry, Ok(None)) && !present.lock && !cursors.met_newer_version {
            true => cursors.deleted_run.add_deleted(&cursors.user_key),
            false => cursors
                .deleted_run
                .end_at(&cursors.snapshot, &cursors.user_key),
        }
        cursors.met_newer_version |= had_newer_version;

        match entry? {
            Some(entry) => self.cursors.lend_entry(&entry, visit),
            None => Ok(ControlFlow::Continue(())),
        }
    }

    fn read_key(&mut self, present: Present) -> Result<Option<ValueEntry>> {
        if present.lock
            && let LockRead::Instead(entry) = self.cursors.read_lock()?
        {
            return Ok(entry);
        }
        if !present.write {
            return Ok(None);
        }
        let version = match self.direction {
            Direction::Forward => forward::find_version(&mut self.cursors)?,
            Direction::Backward => backward::find_version(&mut self.cursors)?,
        };
        self.cursors.read_version(version)
    }

    /// Returns up to `limit` pairs. A locked key counts, and has its error in its place; any other
    /// error ends the scan. With a `sample_step` of n above one, only every n-th pair is returned.
    /// Locked keys are always returned and do not count for sampling: the client must resolve them
    /// to learn their values.
    pub fn scan(&mut self, limit: usize, sample_step: usize) -> Result<Vec<Result<KvPair>>> {
        let step = sample_step.max(1);
        let mut pairs = Vec::new();
        let mut found = 0usize;
        while pairs.len() < limit {
            match self.next() {
                Ok(None) => break,
                Ok(Some(pair)) => {
                    if found.is_multiple_of(step) {
                        pairs.push(Ok(pair));
                    }
                    found += 1;
                }
                Err(error) if error.is_key_locked() => pairs.push(Err(error)),
                Err(error) => return Err(error),
            }
        }
        Ok(pairs)
    }

    /// Returns whether an unlocked key that it has read may have a version above its timestamp.
    pub fn met_newer_version(&self) -> bool {
        self.cursors.met_newer_version
    }

    /// Returns the statistics since the last call, and resets them.
    pub fn take_statistics(&mut self) -> Statistics {
        self.cursors.take_statistics()
    }
}
