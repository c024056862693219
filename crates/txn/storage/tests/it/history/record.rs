//! The record of a history: the transactions, as their clients saw them.
//! Must never know what the store holds; that is read afterwards.

use std::collections::BTreeMap;

pub(super) type RawKey = Vec<u8>;
pub(super) type RawValue = Vec<u8>;

/// How a transaction is to be committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum CommitMode {
    TwoPhases,
    Async,
    OnePhase,
    /// In two phases, the first of which goes along with the writes. For optimistic transactions
    /// only.
    Pipelined,
}

/// How a transaction prevents concurrent changes to its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum LockMode {
    /// Conflicts are detected at prewrite.
    Optimistic,
    /// It locks first, and retries when it is woken.
    Pessimistic,
    /// It locks first, and is resumed with the lock when it is woken.
    ForceLock,
}

/// The outcome that the client of a transaction last received.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Reported {
    Committed(u64),
    Failed,
    /// The client crashed before it received one.
    Nothing,
}

/// A value that a transaction saw.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Read {
    pub(super) key: RawKey,
    pub(super) value: Option<RawValue>,
    /// The timestamp at which it is the newest version.
    pub(super) at: u64,
    /// Whether the read locked the key, so that it cannot have changed before the commit.
    pub(super) locked: bool,
}

/// One transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Txn {
    pub(super) start: u64,
    pub(super) locking: LockMode,
    pub(super) commit: CommitMode,
    pub(super) reads: Vec<Read>,
    pub(super) writes: BTreeMap<RawKey, RawValue>,
    pub(super) reported: Reported,
}

impl Txn {
    pub(super) fn new(start: u64, locking: LockMode, commit: CommitMode) -> Self {
        Txn {
            start,
            locking,
            commit,
            reads: Vec::new(),
            writes: BTreeMap::new(),
            reported: Reported::Failed,
        }
    }
}
