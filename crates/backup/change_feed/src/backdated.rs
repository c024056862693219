//! Finds the commits that a client with a slow clock has placed below a resolved timestamp. No IO.
//!
//! They change a past that the log has recorded already. So the log leaves them out, and copies
//! their keys as after an ingest. A paused log or a new leader would not see a commit below the
//! global checkpoint. So the store records that one in PD as a gap, unless it can reject it.
//!
//! A running watch cannot change its past either, and ends with a reset.

use cluster_control::gap_records::whole_keys;
use concurrency_manager::CommitFloor;
use engine_traits::Cf;
use kv::Modify;
use kvproto::raft_cmdpb::{RaftCmdRequest, Request};
use mvcc::is_raw_key;
use txn_types::reserved::is_encoded_reserved;
use txn_types::{Key, KeyRange, TimeStamp, Write, hull};

/// A rollback writes an old record again, with a GC fence.
fn is_new_data(write: &Write) -> bool {
    write.write_type.is_data() && write.gc_fence.is_none()
}

fn range_of_key(versioned_key: &[u8]) -> KeyRange {
    whole_keys(&KeyRange::new(versioned_key, versioned_key)).encoded()
}

/// Returns the range of the keys that a write commits at or below the global checkpoint.
pub(crate) fn below_floor(modifies: &[Modify], floor: &CommitFloor) -> Option<KeyRange> {
    let ranges = modifies.iter().filter_map(|modify| {
        let Modify::Put(Cf::Write, key, value) = modify else {
            return None;
        };

        floor.above(Key::decode_ts_from(key.as_encoded()).ok()?, key)?;
        is_new_data(&Write::parse(value).ok()?).then(|| range_of_key(key.as_encoded()))
    });

    // `Apply` also writes old versions, but releases no lock, and has announced its own gap.
    let is_unlock = |modify: &Modify| matches!(modify, Modify::Delete(Cf::Lock, _));
    ranges
        .reduce(hull)
        .filter(|_| modifies.iter().any(is_unlock))
}

fn is_backdated(
    request: &Request,
    followed: &KeyRange,
    closed_ts: TimeStamp,
    floor_of: impl Fn(TimeStamp) -> TimeStamp,
) -> bool {
    let put = request.get_put();
    if put.get_cf() != Cf::Write.name() {
        return false;
    }

    // The feed does not have these keys, so its resolved timestamp passes their locks.
    let is_followed = Key::truncate_ts_for(put.get_key()).is_ok_and(|key| followed.contains(key));
    if !is_followed || is_encoded_reserved(put.get_key()) {
        return false;
    }

    Key::decode_ts_from(put.get_key()).is_ok_and(|commit_ts| {
        commit_ts <= closed_ts
            && !is_raw_key(Cf::Write, put.get_key())
            && Write::parse(put.get_value())
                .is_ok_and(|write| is_new_data(&write) && commit_ts <= floor_of(write.start_ts))
    })
}

/// If a command has such commits in `followed`, returns the range of their keys, and the rest of
/// the command.
///
/// `floor_of` returns the timestamp above which a transaction must commit, at most `closed_ts`.
pub(crate) fn split_off(
    command: &RaftCmdRequest,
    followed: &KeyRange,
    closed_ts: TimeStamp,
    floor_of: impl Fn(TimeStamp) -> TimeStamp,
) -> Option<(KeyRange, RaftCmdRequest)> {
    let range_of = |request: &Request| range_of_key(request.get_put().get_key());

    let requests = command.get_requests().iter();
    let backdated =
        requests.filter(|request| is_backdated(request, followed, closed_ts, &floor_of));
    let range = backdated.map(range_of).reduce(hull)?;

    let mut rest = command.clone();
    rest.requests
        .retain(|request| !is_backdated(request, followed, closed_ts, &floor_of));
    Some((range, rest))
}

#[cfg(test)]
mod tests {
    use txn_types::{WriteType, reserved};

    use super::*;

    #[test]
    fn late_commit_of_a_reserved_key_is_not_backdated() {
        let is_split_off = |key: &[u8]| {
            let mut request = Request::default();
            let put = request.mut_put();
            put.set_cf(Cf::Write.name().to_owned());
            put.set_key(Key::from_raw(key).append_ts(5.into()).into_encoded());
            put.set_value(Write::new(WriteType::Put, 4.into(), None).to_bytes());

            let mut command = RaftCmdRequest::default();
            command.mut_requests().push(request);

            let resolved_ts = TimeStamp::new(10);
            split_off(&command, &KeyRange::default(), resolved_ts, |_| resolved_ts).is_some()
        };

        assert!(is_split_off(b"key"));
        assert!(!is_split_off(reserved::PREFIX));
    }
}
