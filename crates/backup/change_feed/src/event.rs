//! What a consumer asks for, and what it gets. All keys are encoded, without the data prefix.

use std::sync::Arc;

use cluster_control::gap_records::Gap;
use concurrency_manager::BelowSafePoint;
use engine_traits::Cf;
use kvproto::raft_cmdpb::{CmdType, RaftCmdRequest};
use mvcc::is_raw_key;
use raftkv::Unobservable;
use txn_types::reserved::is_encoded_reserved;
use txn_types::{KeyRange, Lock, TimeStamp, Write};

/// The flag in a command's header that marks a commit without earlier locks.
const ONE_PC_FLAG: u64 = 1;

/// Names a subscription within its subscriber. It is never used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SubscriptionId(pub(crate) u64);

/// The kinds of keys that a subscription follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyKinds {
    /// The keys of transactions.
    Transactional,
    /// The raw keys of API V2.
    Raw,
    /// Both, as far as the store has them.
    All,
}

impl KeyKinds {
    pub(crate) fn has_transactional(self) -> bool {
        self != KeyKinds::Raw
    }

    pub(crate) fn has_raw(self) -> bool {
        self != KeyKinds::Transactional
    }
}

/// Whether a consumer wants to know of range deletions and ingests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gaps {
    /// It gets [`Event::Gap`] at the end of each, and must then unsubscribe.
    Reported,
    /// It gets [`Event::Gap`] at the start and at the end of each, and then a copy of the range.
    Copied,
    /// It gets [`Event::Gap`] only for a recorded gap of all keys after its checkpoint, which means
    /// that the cluster may have lost commits. TiCDC learns of the others from DDL jobs.
    OfAllKeys,
    /// It is told of none.
    Ignored,
}

/// A request for the changes of one region.
#[derive(Clone, Debug)]
pub struct Request {
    /// The region.
    pub region_id: u64,
    /// The version of its epoch.
    pub version: u64,
    /// The keys to follow. Those outside the region are ignored.
    pub range: KeyRange,
    /// The scan finds the commits above this timestamp.
    pub checkpoint: TimeStamp,
    /// The scan leaves out those above this one, because the consumer unsubscribes there.
    pub until: TimeStamp,
    /// The kinds of keys to follow.
    pub kinds: KeyKinds,
}

/// Why a whole range is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadPurpose {
    /// A gap has changed it. The read has the version of each key at `from`, and all later ones.
    Copy,
    /// The consumer has asked. The read has only the version at `from`.
    Digest,
}

/// A read of all keys in a range.
#[derive(Clone, Debug)]
pub struct RangeRead {
    /// Why it takes place.
    pub purpose: ReadPurpose,
    /// The encoded keys.
    pub range: KeyRange,
    /// The earliest time for which it shows the range.
    pub from: TimeStamp,
    /// No commit up to here is applied after it.
    pub until: TimeStamp,
}

/// What has happened to a subscription.
#[derive(Debug)]
pub enum Event {
    /// The first event, unless the subscription cannot start.
    Started {
        /// The Raft term of the leader.
        term: u64,
    },
    /// A part of the incremental scan. All locks come before the first [`Event::Applied`], but the
    /// versions may come after it.
    Scanned(Vec<Scanned>),
    /// A command that was applied after the scan's snapshot. It may have keys outside the range.
    Applied(Arc<RaftCmdRequest>),
    /// The scan is complete. Resolved timestamps come only after this.
    Initialized,
    /// A range deletion or an ingest has changed the range, or is about to.
    Gap {
        /// The part of it that lies in the subscription.
        gap: Gap,
        /// The changes up to this timestamp are complete nevertheless.
        complete_until: TimeStamp,
    },
    /// A read begins. If the subscriber's last one is not done, it never will be.
    ReadStarted(RangeRead),
    /// A part of that read.
    Read(Vec<Scanned>),
    /// The read is complete. Its `from` may have risen.
    ReadDone(RangeRead),
    /// No commit at or below this timestamp follows. It never decreases.
    Resolved(TimeStamp),
    /// The last event.
    Ended(End),
}

/// An entry that the incremental scan has found.
#[derive(Debug)]
pub enum Scanned {
    /// A `Put` or `Delete` lock of any age.
    Lock {
        /// The key.
        key: Vec<u8>,
        /// The lock.
        lock: Box<Lock>,
        /// Its value in the default column family, if it has one there.
        long_value: Option<Vec<u8>>,
    },
    /// A `Put` or `Delete` record above the checkpoint.
    Commit {
        /// The key, without a timestamp.
        key: Vec<u8>,
        /// The timestamp of the record.
        commit_ts: TimeStamp,
        /// The record.
        write: Write,
        /// Its value in the default column family, if it has one there.
        long_value: Option<Vec<u8>>,
    },
    /// A version of a raw key above the checkpoint. The newest version of a key comes first.
    Raw {
        /// The key, without a timestamp.
        key: Vec<u8>,
        /// The timestamp of the version.
        ts: TimeStamp,
        /// The value as it is stored, with its flags.
        stored: Vec<u8>,
    },
}

/// Why a subscription has ended.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum End {
    /// The region has changed or moved.
    #[error("the region has changed or moved")]
    Region(Unobservable),
    /// The consumer has used up its share of the memory quota.
    #[error("the consumer has exceeded its share of cdc.sink-memory-quota")]
    Congested,
    /// Too many subscriptions wait for their scan.
    #[error("too many subscriptions wait for their incremental scan")]
    Busy,
    /// GC may have removed versions that the consumer needs.
    #[error(transparent)]
    Compacted(#[from] BelowSafePoint),
    /// The checkpoint is a timestamp that PD cannot have allocated yet, as far as the store knows.
    #[error("the checkpoint is in the future")]
    CheckpointInFuture,
    /// The data cannot be read.
    #[error("{0}")]
    Unreadable(String),
}

impl End {
    pub(crate) fn unreadable(error: impl ToString) -> End {
        End::Unreadable(error.to_string())
    }
}

/// A put or a delete of one key in an applied command.
#[derive(Clone, Copy, Debug)]
pub struct Mutation<'a> {
    /// The column family.
    pub cf: Cf,
    /// The key. It ends in a timestamp, except for a lock or a raw key of API V1.
    pub key: &'a [u8],
    /// `None` for a delete.
    pub value: Option<&'a [u8]>,
}

/// Returns the puts and deletes of a command, in order. It leaves out those of reserved keys, and
/// those of raw keys in the column families `lock` and `write`.
pub fn puts_and_deletes(command: &RaftCmdRequest) -> impl Iterator<Item = Mutation<'_>> {
    command.get_requests().iter().filter_map(|request| {
        let put = request.get_put();
        let delete = request.get_delete();

        let (cf_name, key, value) = match request.get_cmd_type() {
            CmdType::Put => (put.get_cf(), put.get_key(), Some(put.get_value())),
            CmdType::Delete => (delete.get_cf(), delete.get_key(), None),
            _ => return None,
        };
        if is_encoded_reserved(key) {
            return None;
        }

        // The default column family may have the empty name.
        let cf = Cf::DATA.into_iter().find(|cf| cf.name() == cf_name);
        let cf = cf.unwrap_or(Cf::Default);
        if cf != Cf::Default && is_raw_key(cf, key) {
            return None;
        }

        Some(Mutation { cf, key, value })
    })
}

/// Returns whether a command commits without earlier locks, as 1PC and a flashback do.
#[must_use]
pub fn is_one_pc(command: &RaftCmdRequest) -> bool {
    command.get_header().get_flags() & ONE_PC_FLAG != 0
}

/// Returns whether a command deletes a range of locks that overlaps `range`.
pub(crate) fn deletes_locks_in(command: &RaftCmdRequest, range: &KeyRange) -> bool {
    command.get_requests().iter().any(|request| {
        let deletion = request.get_delete_range();
        if deletion.get_cf() != Cf::Lock.name() {
            return false;
        }

        let deleted = KeyRange::new(deletion.get_start_key(), deletion.get_end_key());
        deleted.intersection(range).is_some()
    })
}

#[cfg(test)]
mod tests {
    use txn_types::Key;

    use super::*;

    #[test]
    fn raw_keys_among_locks_and_write_records_are_no_mutations() {
        let locked_key = Key::from_raw(b"k").into_encoded();
        let version = Key::from_raw(b"k").append_ts(5.into()).into_encoded();

        let mut command = RaftCmdRequest::default();
        for (cf, key) in [
            (Cf::Lock, b"raw".to_vec()),
            (Cf::Lock, locked_key.clone()),
            (Cf::Write, b"a longer raw key".to_vec()),
            (Cf::Write, version.clone()),
        ] {
            let mut request = kvproto::raft_cmdpb::Request::default();
            request.set_cmd_type(CmdType::Put);
            request.mut_put().set_cf(cf.name().to_owned());
            request.mut_put().set_key(key);
            command.mut_requests().push(request);
        }

        let keys = Vec::from_iter(puts_and_deletes(&command).map(|mutation| mutation.key.to_vec()));
        assert_eq!(keys, [locked_key, version]);
    }
}
