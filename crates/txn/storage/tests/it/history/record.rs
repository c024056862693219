//! The record of a history: the transactions, as their clients saw them.
//! Must never know what the store holds; that is read afterwards.

use std::collections::BTreeMap;

use kvproto_core::kvrpcpb::{Mutation, Op};
use test_tools::requests;

pub(crate) type RawKey = Vec<u8>;
pub(crate) type RawValue = Vec<u8>;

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
pub(crate) enum Reported {
    Committed(u64),
    Failed,
    /// The client crashed before it received one.
    Nothing,
}

impl Reported {
    /// Returns whether the store may end with this commit timestamp for the transaction.
    pub(crate) fn allows(self, final_commit_ts: Option<u64>) -> bool {
        match self {
            Reported::Committed(commit_ts) => final_commit_ts == Some(commit_ts),
            Reported::Failed => final_commit_ts.is_none(),
            Reported::Nothing => true,
        }
    }
}

/// Returns the mutation that writes a value, or deletes the key if there is none.
pub(crate) fn put_or_delete(key: &[u8], value: Option<&RawValue>) -> Mutation {
    match value {
        Some(value) => requests::put(key, value),
        None => requests::mutation(Op::Del, key),
    }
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
