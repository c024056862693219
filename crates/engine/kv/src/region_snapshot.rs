//! A region's view of an engine snapshot. It hides the data prefix and all data outside the region.
//!
//! The engine may hold data outside the region, such as leftovers or stale data of another region.
//! A key outside is therefore rejected, and iterators are clamped to the region.
//!
//! A snapshot for a thread that must not block reads only from memory, and gives up when a read
//! becomes long: such a thread can afford neither disk I/O nor a thousand versions of one key.

use std::num::NonZeroU64;
use std::sync::Arc;

use engine_traits::{Cf, EngineIterator, Error, IterOptions, Iterable, Peekable, ReadOptions};
use keys::{DATA_PREFIX, DATA_PREFIX_KEY};
use kvproto_core::metapb;
use kvproto_core::raft_serverpb::RaftApplyState;
use protobuf::Message as _;
use txn_types::{Key, TimeStamp};

use crate::in_memory_locks::{
    LockTableLimits, LockTableQuota, RegionLocks, RegionStamp, SnapshotLocks,
};
use crate::region_spans::RegionSpans;
use crate::{ReadMeter, Result, Snapshot, region_error};

/// Limits of a cache-only iterator: its number of movements, and the tombstones that one movement
/// may skip. They suffice for a read that seeks directly to its key and passes a few newer
/// versions.
const MOVES_IN_MEMORY: u32 = 32;

/// How much work the reads of a snapshot may do.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reach {
    /// No limit.
    Everything,
    /// Only short reads from memory.
    Memory,
}

/// The bounds of a region as engine keys. Built once per region state.
#[derive(Debug)]
pub struct RegionBounds {
    region: metapb::Region,
    lower: Vec<u8>,
    upper: Vec<u8>,
    meter: Option<Arc<dyn ReadMeter>>,
    is_replicated: bool,
}

impl RegionBounds {
    /// Creates the bounds of a region whose start and end keys are encoded keys.
    #[must_use]
    pub fn new(region: metapb::Region) -> Self {
        RegionBounds {
            lower: keys::data_key(region.get_start_key()),
            upper: keys::data_end_key(region.get_end_key()),
            region,
            meter: None,
            is_replicated: false,
        }
    }

    /// Sets the result of [`Snapshot::read_meter`] for the snapshots with these bounds.
    #[must_use]
    pub fn with_read_meter(self, meter: Option<Arc<dyn ReadMeter>>) -> Self {
        RegionBounds { meter, ..self }
    }

    /// Declares that every write to the region updates its Raft apply state, which gives its
    /// snapshots a [`Snapshot::data_version`].
    #[must_use]
    pub fn replicated(self) -> Self {
        RegionBounds {
            is_replicated: true,
            ..self
        }
    }

    /// Returns the region.
    #[must_use]
    pub fn region(&self) -> &metapb::Region {
        &self.region
    }

    fn contains(&self, data_key: &[u8]) -> bool {
        *self.lower <= *data_key && *data_key < *self.upper
    }
}

/// A [`Snapshot`] on top of an [`engine_traits`] snapshot.
#[derive(Clone)]
pub struct RegionSnapshot<S> {
    snapshot: S,
    bounds: Arc<RegionBounds>,
    term: Option<NonZeroU64>,
    max_ts_synced: bool,
    flashback_start_ts: TimeStamp,
    memory_locks: SnapshotLocks,
    reach: Reach,
}

impl<S> RegionSnapshot<S> {
    /// Returns a view of all data of the store, as one region without in-memory locks.
    #[must_use]
    pub fn of_store(snapshot: S) -> Self {
        let stamp = RegionStamp {
            term: 0,
            version: 0,
        };
        let locks = RegionLocks::new(stamp, LockTableQuota::new(LockTableLimits::default()));
        let bounds = Arc::new(RegionBounds::new(metapb::Region::default()));

        RegionSnapshot::new(snapshot, bounds, None, locks.at(stamp))
    }

    /// Creates a region's view of `snapshot`, which was taken in the state given by `term` and
    /// `memory_locks`.
    #[must_use]
    pub fn new(
        snapshot: S,
        bounds: Arc<RegionBounds>,
        term: Option<NonZeroU64>,
        memory_locks: SnapshotLocks,
    ) -> Self {
        RegionSnapshot {
            snapshot,
            flashback_start_ts: bounds.region.get_flashback_start_ts().into(),
            bounds,
            term,
            max_ts_synced: true,
            memory_locks,
            reach: Reach::Everything,
        }
    }

    /// Restricts the snapshot to short reads from memory, for a thread that must not block.
    #[must_use]
    pub fn of_memory(self) -> Self {
        RegionSnapshot {
            reach: Reach::Memory,
            ..self
        }
    }

    /// Sets the result of [`Snapshot::max_ts_synced`].
    #[must_use]
    pub fn with_max_ts_synced(self, max_ts_synced: bool) -> Self {
        RegionSnapshot {
            max_ts_synced,
            ..self
        }
    }

    /// Sets the result of [`Snapshot::flashback_start_ts`], which otherwise comes from the region
    /// of the bounds.
    #[must_use]
    pub(crate) fn with_flashback_start_ts(self, flashback_start_ts: TimeStamp) -> Self {
        RegionSnapshot {
            flashback_start_ts,
            ..self
        }
    }
}

impl<S: engine_traits::Snapshot> Snapshot for RegionSnapshot<S> {
    type Iter = RegionIterator<<S as Iterable>::Iter>;

    fn get_with<R>(
        &self,
        cf: Cf,
        key: &Key,
        opts: &ReadOptions,
        f: impl FnOnce(&[u8]) -> R,
    ) -> Result<Option<R>> {
        let data_key = keys::data_key(key.as_encoded());
        if !self.bounds.contains(&data_key) {
            return Err(
                region_error::key_not_in_region(key.as_encoded(), &self.bounds.region).into(),
            );
        }
        let opts = ReadOptions {
            only_cached: opts.only_cached || self.reach == Reach::Memory,
            ..*opts
        };
        Ok(Peekable::get_with(&self.snapshot, cf, &data_key, &opts, f)?)
    }

    fn iter(&self, cf: Cf, mut opts: IterOptions) -> Result<Self::Iter> {
        // A bound of the caller only ever narrows the region.
        let bounds = &*self.bounds;
        let lower = opts.lower.take().map(|key| keys::data_key(&key));
        let upper = opts.upper.take().map(|key| keys::data_key(&key));
        opts.lower = Some(
            lower
                .filter(|key| *key > bounds.lower)
                .unwrap_or_else(|| bounds.lower.clone()),
        );
        opts.upper = Some(
            upper
                .filter(|key| *key < bounds.upper)
                .unwrap_or_else(|| bounds.upper.clone()),
        );
        let moves_left = match self.reach {
            Reach::Everything => None,
            Reach::Memory => {
                opts.only_cached = true;
                opts.max_skipped_internal = MOVES_IN_MEMORY.into();
                Some(MOVES_IN_MEMORY)
            }
        };
        let iter = Iterable::iter(&self.snapshot, cf, opts)?;
        Ok(RegionIterator {
            iter,
            target: DATA_PREFIX_KEY.to_vec(),
            moves_left,
            stopped: false,
        })
    }

    fn term(&self) -> Option<NonZeroU64> {
        self.term
    }

    fn max_ts_synced(&self) -> bool {
        self.max_ts_synced
    }

    fn flashback_start_ts(&self) -> Option<TimeStamp> {
        Some(self.flashback_start_ts)
    }

    fn memory_locks(&self) -> Option<&SnapshotLocks> {
        Some(&self.memory_locks)
    }

    /// The apply state is written atomically with the data. Its term is included, because unsafe
    /// recovery may use an index again.
    fn data_version(&self) -> Result<Option<NonZeroU64>> {
        if !self.bounds.is_replicated {
            return Ok(None);
        }
        let key = keys::apply_state_key(self.bounds.region.get_id());
        let version = |bytes: &[u8]| {
            let state = RaftApplyState::parse_from_bytes(bytes).ok()?;
            NonZeroU64::new(state.applied_index ^ state.commit_term << 44)
        };
        Ok(Peekable::get_with(
            &self.snapshot,
            Cf::Raft,
            &key,
            &ReadOptions::default(),
            version,
        )?
        .flatten())
    }

    fn thread_read_counts() -> engine_traits::ReadCounts {
        S::thread_read_counts()
    }

    fn empty_spans(&self) -> Option<RegionSpans<'_>> {
        Some(RegionSpans {
            spans: self.snapshot.empty_spans()?,
            lower: &self.bounds.lower,
            upper: &self.bounds.upper,
        })
    }

    fn read_meter(&self) -> Option<&Arc<dyn ReadMeter>> {
        self.bounds.meter.as_ref()
    }
}

/// An iterator of a [`RegionSnapshot`].
pub struct RegionIterator<I> {
    /// Its bounds lie within the data, so each of its keys begins with the prefix.
    iter: I,
    /// The engine key of the last seek, kept to reuse its allocation.
    target: Vec<u8>,
    /// Remaining movements, if they are limited.
    moves_left: Option<u32>,
    /// The iterator exceeded its movement limit and is invalid.
    stopped: bool,
}

impl<I> RegionIterator<I> {
    fn set_target(&mut self, key: &[u8]) {
        self.target.clear();
        self.target.push(DATA_PREFIX);
        self.target.extend_from_slice(key);
    }

    /// To be called before each movement.
    fn count_move(&mut self) -> engine_traits::Result<()> {
        match &mut self.moves_left {
            None => Ok(()),
            Some(0) => {
                self.stopped = true;
                Err(Error::NotCached)
            }
            Some(left) => {
                *left -= 1;
                Ok(())
            }
        }
    }

    /// Maps the result of a movement. One that skipped too many tombstones must also be retried on
    /// another thread.
    fn moved(&self, outcome: engine_traits::Result<bool>) -> engine_traits::Result<bool> {
        match outcome {
            Err(Error::TooManySkipped) if self.moves_left.is_some() => Err(Error::NotCached),
            outcome => outcome,
        }
    }
}

impl<I: EngineIterator> EngineIterator for RegionIterator<I> {
    fn seek(&mut self, key: &[u8]) -> engine_traits::Result<bool> {
        self.count_move()?;
        self.set_target(key);
        let outcome = self.iter.seek(&self.target);
        self.moved(outcome)
    }

    fn seek_for_prev(&mut self, key: &[u8]) -> engine_traits::Result<bool> {
        self.count_move()?;
        self.set_target(key);
        let outcome = self.iter.seek_for_prev(&self.target);
        self.moved(outcome)
    }

    fn seek_to_first(&mut self) -> engine_traits::Result<bool> {
        self.count_move()?;
        let outcome = self.iter.seek_to_first();
        self.moved(outcome)
    }

    fn seek_to_last(&mut self) -> engine_traits::Result<bool> {
        self.count_move()?;
        let outcome = self.iter.seek_to_last();
        self.moved(outcome)
    }

    fn next(&mut self) -> engine_traits::Result<bool> {
        self.count_move()?;
        let outcome = self.iter.next();
        self.moved(outcome)
    }

    fn prev(&mut self) -> engine_traits::Result<bool> {
        self.count_move()?;
        let outcome = self.iter.prev();
        self.moved(outcome)
    }

    fn valid(&self) -> bool {
        !self.stopped && self.iter.valid()
    }

    fn key(&self) -> &[u8] {
        self.iter
            .key()
            .strip_prefix(DATA_PREFIX_KEY)
            .unwrap_or_default()
    }

    fn value(&self) -> &[u8] {
        self.iter.value()
    }
}
