//! The reserved keys: transactional keys under which servers keep records of their own.
//!
//! A transaction can write them together with the keys of users. But they are no data of users, so
//! stores leave them out of scans, change feeds, backups, logs, range deletions and flashbacks.
//!
//! They begin with [`PREFIX`], under API V2 after the prefix of their keyspace. Users may have keys
//! on both sides of them.

use crate::KeyRange;

/// Two bytes that sort it above nearly all keys, and 128 random bits, which no user has chosen.
pub const PREFIX: &[u8] =
    b"\xff\xff\xde\x7c\x40\xe3\xc9\x1a\xa2\x6d\xe4\x51\x7d\x39\x45\x14\x02\xbf";

/// The `Context.request_source` of a scan that wants reserved keys. Its range could not say so,
/// because a client cuts a scan of all keys at the boundaries of regions.
pub const SCAN_SOURCE: &str = "internal_reserved";

/// The prefix of a keyspace is this byte and an id of three bytes.
const TXN_MODE: u8 = b'x';
const KEYSPACE_BYTES: usize = 4;

/// An encoded key has a marker after each group of this many bytes.
const GROUP_BYTES: usize = 8;

/// Returns the length of the keyspace prefix that `key` has if it is reserved.
fn keyspace_bytes(key: &[u8]) -> usize {
    match key.first() {
        Some(&TXN_MODE) => KEYSPACE_BYTES,
        _ => 0,
    }
}

/// Returns whether a key, as a request names it, is reserved.
#[inline]
#[must_use]
pub fn is_reserved(key: &[u8]) -> bool {
    key.get(keyspace_bytes(key)..)
        .is_some_and(|rest| rest.starts_with(PREFIX))
}

/// Like [`is_reserved`], for an encoded key with or without a timestamp.
#[inline]
#[must_use]
pub fn is_encoded_reserved(encoded: &[u8]) -> bool {
    let skipped_bytes = keyspace_bytes(encoded);
    if encoded.get(skipped_bytes) != PREFIX.first() {
        return false;
    }

    // A shorter key is padded with zeros, and the prefix has none.
    let groups = encoded.chunks(GROUP_BYTES + 1);
    let bytes = groups.flat_map(|group| group.iter().take(GROUP_BYTES));

    bytes.skip(skipped_bytes).take(PREFIX.len()).eq(PREFIX)
}

/// Returns the reserved keys of the keyspace of `key`, or those outside of any keyspace.
#[must_use]
pub fn range_near(key: &[u8]) -> KeyRange {
    let mut prefix = key.to_vec();
    prefix.resize(keyspace_bytes(key), 0);
    prefix.extend_from_slice(PREFIX);

    KeyRange::with_prefix(&prefix)
}

/// Returns the parts of a bounded range that remain without the reserved keys, in ascending order.
///
/// A keyspace between those of the two bounds is covered whole, and so with its reserved keys.
#[must_use]
pub fn parts_around(range: KeyRange) -> Vec<KeyRange> {
    let mut parts = vec![range.clone()];

    for reserved in [range_near(&range.start), range_near(&range.end)] {
        let sides = [
            KeyRange::new(&[], &reserved.start),
            KeyRange::new(&reserved.end, &[]),
        ];

        let cut = |part: &KeyRange| sides.each_ref().map(|side| side.intersection(part));
        parts = parts.iter().flat_map(cut).flatten().collect();
    }
    parts
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{Key, TimeStamp};

    /// Keys that have a part of the prefix, or all of it, in one keyspace or outside of any.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        let keyspace = prop::sample::select(vec![&b""[..], b"x\0\0\x01"]);
        let shared_bytes = prop_oneof![0..PREFIX.len(), Just(PREFIX.len())];
        let suffix = prop::collection::vec(prop::sample::select(vec![0, 0xbf, 0xff]), 0..3);

        (keyspace, shared_bytes, suffix).prop_map(|(keyspace, shared_bytes, suffix)| {
            [keyspace, &PREFIX[..shared_bytes], &suffix].concat()
        })
    }

    proptest! {
        #[test]
        fn all_forms_of_a_key_agree(key in key(), ts: u64) {
            let encoded = Key::from_raw(&key);
            prop_assert_eq!(is_encoded_reserved(encoded.as_encoded()), is_reserved(&key));

            let version = encoded.append_ts(TimeStamp::new(ts));
            prop_assert_eq!(is_encoded_reserved(version.as_encoded()), is_reserved(&key));

            prop_assert_eq!(range_near(&key).contains(&key), is_reserved(&key));
        }

        #[test]
        fn parts_have_exactly_the_keys_of_users(start in key(), end in key(), probe in key()) {
            let range = KeyRange::new((&start).min(&end), (&start).max(&end));
            prop_assume!(!range.end.is_empty());

            let is_of_a_bound = [&start, &end].map(|bound| range_near(bound) == range_near(&probe));
            prop_assume!(is_of_a_bound.contains(&true));

            let is_wanted = range.contains(&probe) && !is_reserved(&probe);

            let is_covered = parts_around(range).iter().any(|part| part.contains(&probe));
            prop_assert_eq!(is_covered, is_wanted);
        }
    }
}
