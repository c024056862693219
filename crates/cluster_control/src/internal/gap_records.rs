//! The records of range deletions and ingests in PD's etcd store.
//!
//! Each is a key of the prefix and the timestamp as 20 decimal digits. Its value is the range of
//! encoded keys, as a `kvrpcpb.KeyRange`.

use kvproto::kvrpcpb;
use protobuf::Message as _;
use txn_types::{KeyRange, TimeStamp};

const PREFIX: &str = "/tikv-server/gaps/";

fn key_of(ts: TimeStamp) -> Vec<u8> {
    format!("{PREFIX}{:020}", ts.into_inner()).into_bytes()
}

/// Returns the keys of the records above a timestamp.
#[must_use]
pub fn after(ts: TimeStamp) -> KeyRange {
    KeyRange::new(&key_of(ts.next()), &key_of(TimeStamp::max()))
}

/// Returns the keys of the records below a timestamp.
#[must_use]
pub fn before(ts: TimeStamp) -> KeyRange {
    KeyRange::new(PREFIX.as_bytes(), &key_of(ts))
}

/// Returns the key and the value of a record.
#[must_use]
pub fn encode(ts: TimeStamp, range: KeyRange) -> (Vec<u8>, Vec<u8>) {
    let mut message = kvrpcpb::KeyRange::default();
    message.set_start_key(range.start);
    message.set_end_key(range.end);

    (
        key_of(ts),
        message.write_to_bytes().expect("it has no required field"),
    )
}

/// Returns the timestamp and the range of a record.
#[must_use]
pub fn decode(key: &[u8], value: &[u8]) -> Option<(TimeStamp, KeyRange)> {
    let digits = key.strip_prefix(PREFIX.as_bytes())?;
    let ts = str::from_utf8(digits).ok()?.parse().ok()?;

    // A range that cannot be read counts as all keys, so that no gap is missed.
    let range = kvrpcpb::KeyRange::parse_from_bytes(value).unwrap_or_default();
    Some((
        TimeStamp::new(ts),
        KeyRange::new(&range.start_key, &range.end_key),
    ))
}
