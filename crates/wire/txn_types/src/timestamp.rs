//! TSO timestamps, and the sets of them that requests carry.

use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;

/// Number of bits of the logical part.
const LOGICAL_BITS: u32 = 18;

/// One in this many consecutive timestamps is reserved for ingests. Stores and tools of all
/// releases must agree on this value and on [`INGEST_REMAINDER`].
const INGEST_PERIOD: u64 = 8192;

/// The remainder of a reserved timestamp. It is high, so that the logical counter of most clusters
/// never reaches it.
const INGEST_REMAINDER: u64 = 8000;

/// A batch has at least this many unused timestamps below its reserved one. That protects an ingest
/// on stores that know of no reservation, such as TiKV's: their commit timestamps climb through the
/// gap only by one for each transaction that began before the batch was allocated.
const INGEST_GAP: u64 = 1024;

/// A TSO timestamp: physical time in milliseconds, followed by an 18-bit logical counter.
///
/// Used as the start and commit timestamps of transactions and as the versions of keys.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TimeStamp(u64);

impl TimeStamp {
    /// The number of timestamps to allocate for [`TimeStamp::for_ingest`].
    pub const INGEST_BATCH_SIZE: u32 = (INGEST_PERIOD + INGEST_GAP) as u32;

    /// Wraps the `u64` representation.
    #[must_use]
    pub const fn new(ts: u64) -> Self {
        Self(ts)
    }

    /// Composes a timestamp from physical milliseconds and a logical counter.
    #[must_use]
    pub const fn compose(physical: u64, logical: u64) -> Self {
        Self((physical << LOGICAL_BITS).wrapping_add(logical))
    }

    /// Returns the smallest timestamp. In requests it often means "none".
    #[must_use]
    pub const fn zero() -> Self {
        Self(0)
    }

    /// Returns the largest timestamp. A read at it returns the latest version.
    #[must_use]
    pub const fn max() -> Self {
        Self(u64::MAX)
    }

    /// Returns the physical part, in milliseconds.
    #[must_use]
    pub const fn physical(self) -> u64 {
        self.0 >> LOGICAL_BITS
    }

    /// Returns the logical part.
    #[must_use]
    pub const fn logical(self) -> u64 {
        self.0 & ((1 << LOGICAL_BITS) - 1)
    }

    /// Returns the next timestamp, saturating at the maximum.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// Returns the previous timestamp, saturating at zero.
    #[must_use]
    pub const fn prev(self) -> Self {
        Self(self.0.saturating_sub(1))
    }

    /// Returns whether this is zero.
    #[must_use]
    pub const fn is_zero(self) -> bool {
        self.0 == 0
    }

    /// Returns whether this is the largest timestamp.
    #[must_use]
    pub const fn is_max(self) -> bool {
        self.0 == u64::MAX
    }

    /// Returns a timestamp at which no transaction commits, given the last of a batch of
    /// [`TimeStamp::INGEST_BATCH_SIZE`] timestamps from PD.
    ///
    /// An ingest replaces a write record that has its timestamp. A single timestamp from PD does
    /// not prevent that: async commit and 1PC add one to a timestamp in use, which often gives the
    /// next one that PD allocates. So stores commit in two phases if that sum is reserved.
    #[must_use]
    pub const fn for_ingest(last_of_batch: TimeStamp) -> Self {
        let distance = last_of_batch.0.wrapping_sub(INGEST_REMAINDER) % INGEST_PERIOD;

        Self(last_of_batch.0.saturating_sub(distance))
    }

    /// Returns whether [`TimeStamp::for_ingest`] can return this timestamp.
    #[must_use]
    pub const fn is_reserved_for_ingest(self) -> bool {
        self.0 % INGEST_PERIOD == INGEST_REMAINDER
    }

    /// Returns the `u64` representation.
    #[must_use]
    pub const fn into_inner(self) -> u64 {
        self.0
    }
}

impl From<u64> for TimeStamp {
    fn from(ts: u64) -> Self {
        Self(ts)
    }
}

impl fmt::Display for TimeStamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for TimeStamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TimeStamp({})", self.0)
    }
}

/// The size threshold between linear search and a hash set.
const TS_SET_HASH_MIN: usize = 8;

/// A set of start timestamps that a request names: locks to bypass or to read through.
///
/// Cheap to clone, because every scanner of a request keeps one.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum TsSet {
    /// No member: the common case.
    #[default]
    Empty,
    /// A few members, searched one by one.
    Vec(Arc<[TimeStamp]>),
    /// Many members.
    Set(Arc<HashSet<TimeStamp>>),
}

impl TsSet {
    /// Creates a set, choosing the representation by its size.
    #[must_use]
    pub fn new(members: Vec<TimeStamp>) -> Self {
        match members.len() {
            0 => Self::Empty,
            n if n < TS_SET_HASH_MIN => Self::Vec(members.into()),
            _ => Self::Set(Arc::new(members.into_iter().collect())),
        }
    }

    /// Creates a set from the `u64` timestamps of a request.
    #[must_use]
    pub fn from_u64s(members: &[u64]) -> Self {
        Self::new(members.iter().map(|ts| TimeStamp::new(*ts)).collect())
    }

    /// Returns whether `ts` is a member.
    #[must_use]
    pub fn contains(&self, ts: TimeStamp) -> bool {
        match self {
            Self::Empty => false,
            Self::Vec(members) => members.contains(&ts),
            Self::Set(members) => members.contains(&ts),
        }
    }

    /// Returns whether the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        matches!(self, Self::Empty)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn composes_and_splits() {
        let ts = TimeStamp::compose(1568700549751, 108);
        assert_eq!(ts.into_inner(), 411225436913926252);
        assert_eq!((ts.physical(), ts.logical()), (1568700549751, 108));
    }

    #[test]
    fn every_batch_has_a_reserved_timestamp_above_a_gap() {
        let batch_size = u64::from(TimeStamp::INGEST_BATCH_SIZE);

        for logical in 0..2 * INGEST_PERIOD {
            let first = TimeStamp::compose(1568700549751, logical);
            let last = TimeStamp::new(first.0 + batch_size - 1);

            let ts = TimeStamp::for_ingest(last);

            assert!(ts.is_reserved_for_ingest(), "{ts}");
            assert!((first.0 + INGEST_GAP..=last.0).contains(&ts.0), "{ts}");
        }
    }

    #[test]
    fn neighbours_stay_in_range() {
        assert_eq!(TimeStamp::zero().prev(), TimeStamp::zero());
        assert_eq!(TimeStamp::max().next(), TimeStamp::max());
        assert_eq!(TimeStamp::new(7).next().into_inner(), 8);
        assert_eq!(TimeStamp::new(7).prev().into_inner(), 6);
        assert!(TimeStamp::zero().is_zero() && TimeStamp::max().is_max());
    }

    #[test]
    fn contains_works_for_every_set_size() {
        for n in 0..20u64 {
            let set = TsSet::from_u64s(&(0..n).map(|i| i * 2).collect::<Vec<_>>());
            assert_eq!(set.is_empty(), n == 0);
            for ts in 0..50 {
                assert_eq!(
                    set.contains(ts.into()),
                    ts % 2 == 0 && ts < n * 2,
                    "{n} {ts}"
                );
            }
        }
    }
}
