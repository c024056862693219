//! The term history of a region: committed entries on both sides of its latest changes of term.
//!
//! A replica that has been away cannot compare its log with the leader's once that is compacted.
//! But it may have the last copy of writes that the region has lost (see [`crate::old_copy`]), so
//! it compares its last committed entry with the history before it gives up its data.
//!
//! 1. A replica that applies the first entry of a term records that entry and the one before it,
//!    in the same write batch.
//! 2. A snapshot carries the history of its sender, which replaces that of its receiver. A
//!    tombstone message from a member carries it too.
//! 3. Terms never decrease along a log. So two committed entries conflict if one has a higher term
//!    than the other, but not a higher index.
//!
//! Step 3 holds for any two committed entries of a region, so a history may have gaps. TiKV and
//! earlier releases leave such gaps, because they neither record nor send a history. A gap can hide
//! a loss, but cannot feign one.

use engine_traits::{Cf, Peekable, WriteBatch};
use protobuf::Message;

use crate::log::Position;

/// The field of `RaftSnapshotData` and `RaftMessage` with a history. kvproto does not define it.
const FIELD: u32 = 20_160;

/// The changes of term that a history covers. Each change rewrites the whole history.
const TERM_CHANGES_MAX: usize = 128;
/// A change of term adds two entries.
const ENTRIES_MAX: usize = 2 * TERM_CHANGES_MAX;

/// An index or a term is encoded as a big-endian `u64`.
const NUMBER_BYTES: usize = size_of::<u64>();

/// Committed entries of one region, oldest first.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct TermHistory(Vec<Position>);

impl TermHistory {
    /// Reads the stored history of a region. One that cannot be read is a gap, and no reason to
    /// stop the replica.
    pub(crate) fn load(engine: &impl Peekable, region_id: u64) -> TermHistory {
        match engine.get(Cf::Raft, &keys::term_history_key(region_id)) {
            Ok(Some(bytes)) => TermHistory::decode(&bytes),
            Ok(None) | Err(_) => TermHistory::default(),
        }
    }

    /// Returns the history for another replica. It ends with `applied`, the sender's last applied
    /// entry, because the stored one does not tell how far the current term reaches.
    pub(crate) fn for_sending(
        engine: &impl Peekable,
        region_id: u64,
        applied: Position,
    ) -> TermHistory {
        let mut history = TermHistory::load(engine, region_id);
        history.append(&[applied]);
        history
    }

    /// Adds the write of the history to `batch`.
    pub(crate) fn save(&self, batch: &mut impl WriteBatch, region_id: u64) {
        batch.put(Cf::Raft, &keys::term_history_key(region_id), &self.encode());
    }

    /// Returns the history that a message carries, or an empty one.
    pub(crate) fn of(message: &impl Message) -> TermHistory {
        let values = message.get_unknown_fields().get(FIELD);

        match values.and_then(|values| values.length_delimited.last()) {
            Some(bytes) => TermHistory::decode(bytes),
            None => TermHistory::default(),
        }
    }

    pub(crate) fn attach(&self, message: &mut impl Message) {
        let fields = message.mut_unknown_fields();
        fields.add_length_delimited(FIELD, self.encode());
    }

    /// Adds committed entries, and drops the oldest ones beyond the limit.
    pub(crate) fn append(&mut self, entries: &[Position]) {
        self.0.extend_from_slice(entries);

        let excess = self.0.len().saturating_sub(ENTRIES_MAX);
        self.0.drain(..excess);
    }

    /// Returns whether no log can have both this history and the entry `committed`.
    pub(crate) fn conflicts_with(&self, committed: Position) -> bool {
        let is_out_of_order =
            |one: Position, other: Position| one.term > other.term && one.index <= other.index;

        self.0
            .iter()
            .any(|&known| is_out_of_order(known, committed) || is_out_of_order(committed, known))
    }

    fn encode(&self) -> Vec<u8> {
        let numbers = self.0.iter().flat_map(|entry| [entry.index, entry.term]);

        numbers.flat_map(u64::to_be_bytes).collect()
    }

    /// Ignores an incomplete entry at the end.
    fn decode(bytes: &[u8]) -> TermHistory {
        let (numbers, _) = bytes.as_chunks::<NUMBER_BYTES>();
        let (pairs, _) = numbers.as_chunks::<2>();

        let entries = pairs.iter().map(|&[index, term]| Position {
            index: u64::from_be_bytes(index),
            term: u64::from_be_bytes(term),
        });
        TermHistory(entries.collect())
    }
}

#[cfg(test)]
mod tests {
    use kvproto_messages::raft_serverpb::RaftMessage;
    use test_case::test_case;

    use super::*;

    fn entry(index: u64, term: u64) -> Position {
        Position { index, term }
    }

    /// Term 6 ends at index 10, and term 8 has the entries 11 to 20. After a gap, entry 30 has
    /// term 12.
    fn history() -> TermHistory {
        TermHistory(vec![
            entry(10, 6),
            entry(11, 8),
            entry(20, 8),
            entry(30, 12),
        ])
    }

    #[test_case(7, 5 => false; "before the history")]
    #[test_case(10, 6 => false; "last entry of a term")]
    #[test_case(15, 8 => false; "within a term")]
    #[test_case(25, 10 => false; "within a gap")]
    #[test_case(40, 13 => false; "after the history")]
    #[test_case(11, 6 => true; "beyond the end of its term")]
    #[test_case(12, 7 => true; "of a term that the region has skipped")]
    #[test_case(15, 9 => true; "of a later term than the region had there")]
    fn committed_entry_conflicts(index: u64, term: u64) -> bool {
        history().conflicts_with(entry(index, term))
    }

    #[test]
    fn history_survives_the_encoding_of_its_message() {
        let mut message = RaftMessage::default();
        assert_eq!(TermHistory::of(&message), TermHistory::default());

        history().attach(&mut message);
        let bytes = message.write_to_bytes().unwrap();

        let received = RaftMessage::parse_from_bytes(&bytes).unwrap();
        assert_eq!(TermHistory::of(&received), history());
    }

    #[test]
    fn oldest_entries_are_dropped() {
        let mut history = TermHistory::default();
        for number in 1..=1000 {
            history.append(&[entry(number, number)]);
        }

        assert_eq!(history.0.len(), ENTRIES_MAX);
        assert_eq!(history.0.last(), Some(&entry(1000, 1000)));
    }
}
