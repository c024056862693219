//! The entries and the annex that a store has collected since its last flush.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use change_feed::{Mutation, Scanned, SubscriptionId, puts_and_deletes};
use engine_traits::Cf;
use kvproto::raft_cmdpb::RaftCmdRequest;
use log_format::{Annex, PieceBuilder, PieceKind};
use txn_types::{Key, TimeStamp};

use crate::task::Task;

/// The memory of a piece besides its entries.
const PIECE_OVERHEAD_BYTES: usize = 256;

/// Where the entries of a subscription come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Source {
    /// It comes first, so that the pieces of a flush are in the order of their subscriptions.
    pub(crate) id: SubscriptionId,
    pub(crate) region_id: u64,
    pub(crate) version: u64,
    pub(crate) term: u64,
    /// Set for the entries of a copy.
    pub(crate) copy_number: Option<u64>,
}

#[derive(Default)]
pub(crate) struct Buffer {
    pub(crate) pieces: BTreeMap<(Source, PieceKind), PieceBuilder>,
    pub(crate) annex: Annex,
    /// The latest end of the copies that have pieces here.
    pub(crate) copied_until: u64,
    pub(crate) bytes: usize,
    pub(crate) entries: u64,
}

impl Buffer {
    pub(crate) fn is_empty(&self) -> bool {
        self.pieces.is_empty() && self.annex.is_empty()
    }

    fn add(&mut self, source: Source, Mutation { cf, key, value }: Mutation<'_>) {
        let kind = PieceKind::of(cf, key, value);
        let piece = self.pieces.entry((source, kind)).or_insert_with(|| {
            self.bytes += PIECE_OVERHEAD_BYTES;
            PieceBuilder::new(kind)
        });

        self.bytes += piece.add(key, value.unwrap_or_default());
        self.entries += 1;
    }

    fn add_version(&mut self, source: Source, cf: Cf, key: &[u8], ts: TimeStamp, value: &[u8]) {
        let key = Key::from_encoded_slice(key).append_ts(ts);

        let mutation = Mutation {
            cf,
            key: key.as_encoded(),
            value: Some(value),
        };
        self.add(source, mutation);
    }

    pub(crate) fn add_scanned(&mut self, task: &Task, source: Source, scanned: Scanned) {
        let (Scanned::Lock { key, .. } | Scanned::Commit { key, .. } | Scanned::Raw { key, .. }) =
            &scanned;
        if !task.contains(key) {
            return;
        }

        match &scanned {
            // Its commit will arrive without the value.
            Scanned::Lock {
                lock, long_value, ..
            } => {
                if let Some(value) = long_value {
                    self.add_version(source, Cf::Default, key, lock.ts, value);
                }
            }
            Scanned::Commit {
                commit_ts,
                write,
                long_value,
                ..
            } => {
                if let Some(value) = long_value {
                    self.add_version(source, Cf::Default, key, write.start_ts, value);
                }
                self.add_version(source, Cf::Write, key, *commit_ts, &write.to_bytes());
            }
            Scanned::Raw { ts, stored, .. } => {
                self.add_version(source, Cf::Default, key, *ts, stored);
            }
        }
    }

    pub(crate) fn add_applied(&mut self, task: &Task, source: Source, command: &RaftCmdRequest) {
        let locks = puts_and_deletes(command)
            .filter(|mutation| mutation.cf == Cf::Lock && mutation.value.is_some());
        let locked_keys = LazyCell::new(|| BTreeSet::from_iter(locks.map(|lock| lock.key)));

        // A pipelined transaction may delete its own long value, and later write another. BR
        // applies all deletes after all puts, and so would delete that one too.
        let deletes_a_locked_value = |mutation: &Mutation<'_>| {
            mutation.cf == Cf::Default
                && mutation.value.is_none()
                && Key::truncate_ts_for(mutation.key).is_ok_and(|key| locked_keys.contains(key))
        };

        for mutation in puts_and_deletes(command) {
            let is_followed = mutation.cf != Cf::Lock && task.contains(mutation.key);

            if is_followed && is_version(mutation.key) && !deletes_a_locked_value(&mutation) {
                self.add(source, mutation);
            }
        }
    }
}

/// Returns whether a key is encoded and ends in a timestamp. A raw key of API V1 shares the default
/// column family with long values, but has no versions and cannot be logged.
fn is_version(key: &[u8]) -> bool {
    const GROUP_BYTES: usize = 9;
    const FULL_GROUP_MARKER: u8 = u8::MAX;
    const EMPTY_GROUP_MARKER: u8 = u8::MAX - 8;

    let Ok(user_key) = Key::truncate_ts_for(key) else {
        return false;
    };
    let (groups, []) = user_key.as_chunks::<GROUP_BYTES>() else {
        return false;
    };

    let mut markers = groups.iter().map(|[.., marker]| *marker);
    let last_marker = markers.next_back();
    last_marker.is_some_and(|marker| (EMPTY_GROUP_MARKER..FULL_GROUP_MARKER).contains(&marker))
        && markers.all(|marker| marker == FULL_GROUP_MARKER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raw_keys_without_versions_are_told_apart() {
        for length in [0, 7, 8, 9, 30] {
            let key = Key::from_raw(&vec![b'k'; length]);
            assert!(is_version(key.append_ts(5.into()).as_encoded()), "{length}");
        }

        for length in 0..40 {
            assert!(!is_version(&vec![b'k'; length]), "{length}");
        }
    }
}
