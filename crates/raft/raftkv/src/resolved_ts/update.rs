//! The messages that carry resolved timestamps from one store to another.
//!
//! They travel as `MsgRegionWakeUp` for region 0. The `extra_ctx` is a type byte, followed by
//! variable-length numbers.

use codec::number::{decode_var_u64, encode_var_u64};
use kvproto::raft_serverpb::RaftMessage;

const UPDATE: u8 = 32;
const RESTART: u8 = 33;

/// The state of one region. It holds for all later timestamps of the stream, until the next entry
/// of the region.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) region_id: u64,
    pub(super) term: u64,
    /// The epoch version.
    pub(super) version: u64,
    /// The leader's applied index, or 0 if the region leaves the stream.
    pub(super) index: u64,
    /// The `start_ts` of the oldest lock.
    pub(super) limit: Option<u64>,
}

impl Entry {
    pub(super) fn removal(region_id: u64) -> Entry {
        Entry {
            region_id,
            ..Entry::default()
        }
    }
}

/// One message of a stream. The first has the sequence number 0.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Update {
    pub(super) stream: u64,
    pub(super) sequence: u64,
    pub(super) ts: u64,
    pub(super) entries: Vec<Entry>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Payload {
    Update(Update),
    /// The receiver of a stream has missed a message, and needs a new stream.
    Restart,
}

impl Payload {
    pub(super) fn to_message(&self, from: u64, to: u64) -> RaftMessage {
        let mut message = RaftMessage::default();
        message.mut_from_peer().set_store_id(from);
        message.mut_to_peer().set_store_id(to);
        message.mut_extra_msg();
        let bytes = message.mut_extra_ctx();
        let Payload::Update(update) = self else {
            bytes.push(RESTART);
            return message;
        };
        bytes.push(UPDATE);
        let entries = update.entries.iter().flat_map(|it| {
            let limit = it.limit.map_or(0, |ts| ts.saturating_add(1));
            [it.region_id, it.term, it.version, it.index, limit]
        });
        let numbers = [update.stream, update.sequence, update.ts].into_iter();
        numbers
            .chain(entries)
            .for_each(|it| encode_var_u64(bytes, it));
        message
    }

    pub(super) fn of(message: &RaftMessage) -> Option<Payload> {
        let mut rest = match message.get_extra_ctx().split_first()? {
            (&UPDATE, rest) => rest,
            (&RESTART, _) => return Some(Payload::Restart),
            _ => return None,
        };
        let next = |rest: &mut &[u8]| decode_var_u64(rest).ok();
        let mut update = Update {
            stream: next(&mut rest)?,
            sequence: next(&mut rest)?,
            ts: next(&mut rest)?,
            entries: Vec::new(),
        };
        while !rest.is_empty() {
            update.entries.push(Entry {
                region_id: next(&mut rest)?,
                term: next(&mut rest)?,
                version: next(&mut rest)?,
                index: next(&mut rest)?,
                limit: next(&mut rest)?.checked_sub(1),
            });
        }
        Some(Payload::Update(update))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn update_has_a_stable_format_and_a_torn_one_is_ignored() {
        let locked = Entry {
            region_id: 4,
            term: 6,
            version: 2,
            index: 300,
            limit: Some(8),
        };
        let update = Payload::Update(Update {
            stream: 1,
            sequence: 2,
            ts: 3,
            entries: vec![locked, Entry::removal(5)],
        });
        let mut message = update.to_message(1, 2);
        assert_eq!(
            message.get_extra_ctx(),
            [32, 1, 2, 3, 4, 6, 2, 172, 2, 9, 5, 0, 0, 0, 0]
        );
        assert_eq!(Payload::of(&message), Some(update));
        message.mut_extra_ctx().pop();
        assert_eq!(Payload::of(&message), None);
        assert_eq!(
            Payload::of(&Payload::Restart.to_message(1, 2)),
            Some(Payload::Restart)
        );
    }
}
