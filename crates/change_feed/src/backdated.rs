//! Finds the commits that a client with a slow clock has placed below a resolved timestamp. No IO.
//!
//! They change a past that the log has recorded already. So the log leaves them out, and copies
//! their keys as after an ingest. One that is also below the global checkpoint gets this far only on a
//! secondary key: the store rejects it on the primary.

use cluster_control::internal::gap_records::whole_keys;
use engine_traits::Cf;
use kvproto::raft_cmdpb::{RaftCmdRequest, Request};
use txn_types::internal::hull;
use txn_types::{Key, KeyRange, TimeStamp, Write};

fn is_backdated(request: &Request, resolved_ts: TimeStamp) -> bool {
    let put = request.get_put();

    // A rollback writes an old record again, with a GC fence.
    let is_new_data = |write: Write| write.write_type.is_data() && write.gc_fence.is_none();

    put.get_cf() == Cf::Write.name()
        && Key::decode_ts_from(put.get_key()).is_ok_and(|ts| ts <= resolved_ts)
        && Write::parse(put.get_value()).is_ok_and(is_new_data)
}

/// If a command has such commits, returns the range of their keys, and the rest of the command.
pub(crate) fn split_off(
    command: &RaftCmdRequest,
    resolved_ts: TimeStamp,
) -> Option<(KeyRange, RaftCmdRequest)> {
    let range_of = |request: &Request| {
        let key = request.get_put().get_key();
        whole_keys(&KeyRange::new(key, key)).encoded()
    };

    let requests = command.get_requests().iter();
    let backdated = requests.filter(|request| is_backdated(request, resolved_ts));
    let range = backdated.map(range_of).reduce(hull)?;

    let mut rest = command.clone();
    rest.requests
        .retain(|request| !is_backdated(request, resolved_ts));
    Some((range, rest))
}
