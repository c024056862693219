//! What the clients asked for and what the cluster acknowledged. `model` judges it.
//!
//! Nothing here comes from a server's internals, or from comparing replicas with each other.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use super::layout::{Key, Span, Value};
use super::operations::Operation;

/// The time since the start of the run.
pub(super) type Time = Duration;

/// The end of a request that may still take effect at any time.
pub(super) const NEVER: Time = Duration::MAX;

/// The time from before a request was sent until after its last effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Interval {
    pub(super) began: Time,
    pub(super) ended: Time,
}

impl Interval {
    pub(super) fn overlaps(self, other: Interval) -> bool {
        self.began <= other.ended && other.began <= self.ended
    }
}

/// What a write stores under one key.
#[derive(Clone, Copy, Debug)]
pub(super) enum Content {
    Put(Value),
    /// A raw value with a TTL.
    Expiring(Value, Duration),
    /// A transactional value that a server may delete from this timestamp on.
    Until(Value, u64),
    Delete,
    /// A value that the transaction has read, and has locked or validated until its commit.
    Lock(Option<Value>),
    /// What a read of the key at `ts` would have returned during `read`. Flashbacks, undos and
    /// restores write this.
    CopyOf {
        ts: u64,
        read: Interval,
    },
}

/// How a write is ordered with the other writes of its keys.
#[derive(Clone, Debug)]
pub(super) enum Order {
    /// By a commit timestamp in this range.
    CommitTs(RangeInclusive<u64>),
    /// By the moment at which it is applied, as raw writes are.
    RealTime,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Applied,
    Rejected,
    Undetermined,
}

/// The way in which a write reaches the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WritePath {
    /// With locks, which make it visible to every read at its commit timestamp.
    Transaction,
    Raw,
    Ingest,
    Flashback,
    /// Transactions that write only the keys which differ from the past.
    Undo,
}

#[derive(Clone, Debug)]
pub(super) struct Write {
    pub(super) operation: Operation,
    pub(super) path: WritePath,
    pub(super) interval: Interval,
    pub(super) order: Order,
    pub(super) outcome: Outcome,
    pub(super) contents: Vec<(Key, Content)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WipeKind {
    /// Goes through the Raft log, and is atomic in each region.
    Deletion,
    /// Acts on each store separately. Reads are undefined until a deletion has completed it.
    Destruction,
}

/// An acknowledged removal of all versions and locks of a span.
#[derive(Clone, Debug)]
pub(super) struct Wipe {
    pub(super) kind: WipeKind,
    pub(super) span: Span,
    pub(super) interval: Interval,
}

#[derive(Clone, Debug)]
pub(super) struct Read {
    /// The replica and the kind of read, for the report of a violation.
    pub(super) source: String,
    pub(super) span: Span,
    /// `u64::MAX` for a raw read.
    pub(super) ts: u64,
    /// It begins before `ts` was allocated: a replica may serve any state that is complete at `ts`.
    pub(super) interval: Interval,
    /// One entry for each row of the span.
    pub(super) values: Vec<Option<Value>>,
}

/// A scan that has found a write record without its value.
#[derive(Clone, Debug)]
pub(super) struct BrokenRead {
    pub(super) span: Span,
    pub(super) interval: Interval,
    pub(super) description: String,
}

#[derive(Default)]
pub(super) struct History {
    pub(super) writes: Vec<Write>,
    pub(super) wipes: Vec<Wipe>,
    /// What has gone wrong with a write: a violation, unless the write may have committed in part.
    pub(super) anomalies: Vec<(Write, String)>,
    pub(super) reads: Vec<Read>,
    pub(super) broken_reads: Vec<BrokenRead>,
    /// The periods whose acknowledged writes an unsafe recovery may have lost. The survivors have
    /// all writes from before a period.
    pub(super) recoveries: Vec<Interval>,
    /// The period between a copy of all servers and their return to it. It lies within one of
    /// `recoveries`, and the writes within it are certainly lost.
    pub(super) abandoned: Option<Interval>,
}

impl History {
    pub(super) fn reads_from(&self, source: &str) -> usize {
        self.reads
            .iter()
            .filter(|read| read.source == source)
            .count()
    }

    /// Returns how many of the writes of `operation` have committed at the timestamp of an earlier
    /// one.
    pub(super) fn shared_commits(&self, operation: Operation) -> usize {
        let mut timestamps = BTreeSet::new();
        let mut shared = 0;

        for write in &self.writes {
            if let Order::CommitTs(commit_ts) = &write.order
                && write.operation == operation
                && write.outcome == Outcome::Applied
                && !timestamps.insert(commit_ts.start())
            {
                shared += 1;
            }
        }
        shared
    }

    /// Returns the number of acknowledged transactional puts with a TTL.
    pub(super) fn expiring_puts(&self) -> usize {
        let applied = self
            .writes
            .iter()
            .filter(|write| write.outcome == Outcome::Applied);
        let contents = applied.flat_map(|write| &write.contents);

        contents
            .filter(|(_, content)| matches!(content, Content::Until(..)))
            .count()
    }

    /// Returns the size of the values that the last read of each key has returned.
    pub(super) fn live_bytes(&self) -> u64 {
        let mut values = BTreeMap::new();
        for read in &self.reads {
            values.extend(read.span.keys().zip(&read.values));
        }

        let present = values.into_values().flatten();
        present.map(|value| u64::from(value.len)).sum()
    }
}
