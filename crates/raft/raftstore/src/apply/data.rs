//! Applies data writes to a region: `Put`, `Delete` and `DeleteRange`.

use engine_traits::{Cf, WriteBatch};
use kv::region_error;
use kv::space::Deleted;
use kvproto_messages::errorpb;
use kvproto_messages::metapb::Region;
use kvproto_messages::raft_cmdpb::{CmdType, RaftCmdRequest, Request};
use protobuf::Message as _;

type Rejected = Box<errorpb::Error>;

/// The field number of `Request.cmd_type`.
pub(super) const CMD_TYPE_FIELD: u32 = 1;

/// Describes the part of a committed command that this version cannot apply, if there is one.
///
/// The proposer knew it, so other replicas may apply it. Unlike a rejection, the result therefore
/// differs between replicas, and this one has to stop.
pub(super) fn unsupported(command: &RaftCmdRequest) -> Option<String> {
    if command.has_custom_request() {
        return Some("custom request".to_owned());
    }
    if let Some((field, _)) = command.get_unknown_fields().iter().next() {
        return Some(format!("command field {field}"));
    }
    if super::ingest::is_ingest(command) {
        return None;
    }
    command.get_requests().iter().find_map(|request| {
        let cf = match request.get_cmd_type() {
            CmdType::Put => request.get_put().get_cf(),
            CmdType::Delete => request.get_delete().get_cf(),
            CmdType::DeleteRange => request.get_delete_range().get_cf(),
            known => {
                // The decoder keeps an unknown enum value among the unknown fields.
                let unknown = request.get_unknown_fields().get(CMD_TYPE_FIELD);
                return Some(match unknown.and_then(|values| values.varint.last()) {
                    Some(number) => format!("request type {number}"),
                    None => format!("request type {known:?}"),
                });
            }
        };
        let is_known = cf.is_empty() || Cf::from_name(cf).is_some();
        (!is_known).then(|| format!("column family {cf:?}"))
    })
}

/// Adds all of `requests` to the batch, or rejects them all. Returns the ranges that they delete.
pub(super) fn write(
    region: &Region,
    requests: &[Request],
    batch: &mut impl WriteBatch,
) -> Result<Vec<Deleted>, Rejected> {
    // Check all requests first, so that nothing has to be rolled back.
    for request in requests {
        check(region, request)?;
    }

    let mut deleted_ranges = Vec::new();
    let mut key = Vec::new();
    for request in requests {
        match request.get_cmd_type() {
            CmdType::Put => {
                let put = request.get_put();
                set_data_key(&mut key, put.get_key());
                batch.put(cf_of(put.get_cf())?, &key, put.get_value());
            }
            CmdType::Delete => {
                let delete = request.get_delete();
                set_data_key(&mut key, delete.get_key());
                batch.delete(cf_of(delete.get_cf())?, &key);
            }
            _ => {
                let range = request.get_delete_range();
                if !range.get_notify_only() {
                    let cf = cf_of(range.get_cf())?;
                    let start = keys::data_key(range.get_start_key());
                    let end = keys::data_end_key(range.get_end_key());

                    batch.delete_range(cf, &start, &end);
                    deleted_ranges.push(Deleted::unmeasured(cf, start..end));
                }
            }
        }
    }
    Ok(deleted_ranges)
}

/// Checks that a request is a write to a data column family inside the region.
pub(crate) fn check(region: &Region, request: &Request) -> Result<(), Rejected> {
    match request.get_cmd_type() {
        CmdType::Put => {
            cf_of(request.get_put().get_cf())?;
            check_key(region, request.get_put().get_key())
        }
        CmdType::Delete => {
            cf_of(request.get_delete().get_cf())?;
            check_key(region, request.get_delete().get_key())
        }
        CmdType::DeleteRange => {
            let range = request.get_delete_range();
            cf_of(range.get_cf())?;
            check_key(region, range.get_start_key())?;
            check_end(region, range.get_end_key())
        }
        other => Err(rejection(format!("{other:?} is not a write request"))),
    }
}

/// Checks that a key is in the region.
pub(super) fn check_key(region: &Region, key: &[u8]) -> Result<(), Rejected> {
    let end = region.get_end_key();
    if key >= region.get_start_key() && (end.is_empty() || key < end) {
        return Ok(());
    }
    Err(Box::new(region_error::key_not_in_region(key, region)))
}

/// Checks that an exclusive end key does not exceed the region's. An empty key is unbounded.
fn check_end(region: &Region, key: &[u8]) -> Result<(), Rejected> {
    let end = region.get_end_key();
    if end.is_empty() || (!key.is_empty() && key <= end) {
        return Ok(());
    }
    Err(Box::new(region_error::key_not_in_region(key, region)))
}

fn cf_of(name: &str) -> Result<Cf, Rejected> {
    let found = match name {
        "" => Some(Cf::Default),
        name => Cf::from_name(name),
    };
    found
        .filter(|cf| Cf::DATA.contains(cf))
        .ok_or_else(|| rejection(format!("{name:?} is not a data column family")))
}

fn rejection(message: String) -> Rejected {
    let mut error = errorpb::Error::default();
    error.set_message(message);
    Box::new(error)
}

fn set_data_key(out: &mut Vec<u8>, key: &[u8]) {
    out.clear();
    out.push(keys::DATA_PREFIX);
    out.extend_from_slice(key);
}
