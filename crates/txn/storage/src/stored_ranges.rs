//! Maps a range of user keys to the stored keys that `UnsafeDestroyRange` covers. No IO.
//!
//! API V1 stores raw keys as they are, among the encoded keys of transactions. The encoding puts a
//! marker of at least `0xF7` after the first eight bytes, so the two kinds sort differently:
//!
//! ```text
//! logs/2019 < logs/201\xFF8 < logs/2020 < logs/2026 < logs/202\xFF0
//! raw         encoded 2018    raw         raw         encoded 2020
//! ```
//!
//! The encoded range from `logs/2018` to `logs/2020` thus misses the raw key of 2019, and has that
//! of 2026. Both lie between a bound and the first marker after its eight bytes, where no encoded
//! key can be. So the first stretch can be added and the second left out, without a read.
//!
//! A raw key that shares eight bytes with a bound and goes on with a marker's byte cannot be told
//! apart in this way. No UTF-8 text has such a byte.

use api_version::ApiVersion;
use txn_types::{Key, KeyRange};

const GROUP_BYTES: usize = 8;
const MARKER_MIN: u8 = 0xF7;

/// Returns the stored ranges that `UnsafeDestroyRange` deletes, in key order. Neither bound may be
/// empty.
#[must_use]
pub fn destroyed_ranges(api_version: ApiVersion, start: &[u8], end: &[u8]) -> Vec<KeyRange> {
    let mut ranges = match api_version {
        ApiVersion::V1 if divides_encoded_keys(start) => ranges_up_to(start, end),
        ApiVersion::V1 => {
            let first_raw_keys = KeyRange::new(start, end.min(&first_marker_after(start)));

            [vec![first_raw_keys], transactional_ranges(start, end)].concat()
        }
        ApiVersion::V1ttl => vec![KeyRange::new(start, end)],
        ApiVersion::V2 | ApiVersion::V3 => vec![KeyRange::new(start, end).encoded()],
    };

    ranges.retain(|range| range.start < range.end);
    ranges
}

/// Returns ranges with all encoded keys of `[start, end)`, and without the raw keys from `end` on.
fn transactional_ranges(start: &[u8], end: &[u8]) -> Vec<KeyRange> {
    ranges_up_to(Key::from_raw(start).as_encoded(), end)
}

fn ranges_up_to(stored_start: &[u8], end: &[u8]) -> Vec<KeyRange> {
    let encoded_end = Key::from_raw(end).into_encoded();
    let first_marker = first_marker_after(end);

    let mut ranges = if divides_encoded_keys(end) {
        vec![KeyRange::new(stored_start, end)]
    } else if end < first_marker.as_slice() {
        vec![
            KeyRange::new(stored_start, end),
            KeyRange::new(stored_start.max(&first_marker), &encoded_end),
        ]
    } else {
        vec![KeyRange::new(stored_start, &encoded_end)]
    };

    ranges.retain(|range| range.start < range.end);
    ranges
}

/// Returns whether no encoded key lies between `bound` and its own encoding. With a zero at its end
/// one does: `a` is padded to the same eight bytes as `a\0`.
fn divides_encoded_keys(bound: &[u8]) -> bool {
    bound.len() <= GROUP_BYTES && !bound.ends_with(&[0])
}

/// Returns the lower bound of the encoded keys that begin with the same eight bytes as `bound`.
fn first_marker_after(bound: &[u8]) -> Vec<u8> {
    let mut key = bound.to_vec();
    key.resize(GROUP_BYTES, 0);

    key.push(MARKER_MIN);
    key
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use txn_types::TimeStamp;

    use super::*;

    const TEXT_BYTES: &[u8] = &[0, 1, b'a'];
    const ALL_BYTES: &[u8] = &[0, 1, 0xF6, MARKER_MIN, 0xFE, 0xFF];

    /// Keys that differ only around their ninth byte.
    fn keys(alphabet: &'static [u8]) -> impl Strategy<Value = Vec<u8>> {
        let suffixes = prop::collection::vec(prop::sample::select(alphabet), 0..5);

        suffixes.prop_map(|suffix| [b"prefix/".as_slice(), &suffix].concat())
    }

    fn covers(ranges: &[KeyRange], stored_key: &[u8]) -> bool {
        ranges.iter().any(|range| range.contains(stored_key))
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5_000))]

        #[test]
        fn transactional_keys_are_deleted_exactly(
            start in keys(ALL_BYTES),
            end in keys(ALL_BYTES),
            key in keys(ALL_BYTES),
        ) {
            let is_within_bounds = start <= key && key < end;
            let lock = Key::from_raw(&key);
            let version = lock.clone().append_ts(TimeStamp::new(7));

            let destroyed = destroyed_ranges(ApiVersion::V1, &start, &end);
            for ranges in [destroyed, transactional_ranges(&start, &end)] {
                prop_assert_eq!(covers(&ranges, lock.as_encoded()), is_within_bounds);
                prop_assert_eq!(covers(&ranges, version.as_encoded()), is_within_bounds);
            }
        }

        #[test]
        fn raw_text_keys_are_destroyed_exactly(
            start in keys(TEXT_BYTES),
            end in keys(TEXT_BYTES),
            key in keys(TEXT_BYTES),
        ) {
            let is_within_bounds = start <= key && key < end;

            let destroyed = destroyed_ranges(ApiVersion::V1, &start, &end);
            prop_assert_eq!(covers(&destroyed, &key), is_within_bounds);
            prop_assert!(is_within_bounds || !covers(&transactional_ranges(&start, &end), &key));
        }
    }
}
