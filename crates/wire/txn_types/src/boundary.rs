//! Converts a region boundary to a user key, also if the boundary is not an encoded key, and
//! combines the bounds of ranges.

use crate::{Key, KeyRange};

/// An encoded key is a series of 8 bytes and a marker. The last group is padded with zeros.
const GROUP_BYTES: usize = 8;
const MORE_GROUPS_FOLLOW: u8 = 0xff;

/// Returns the smallest user key whose encoding is at or above a region boundary. The empty
/// boundary stays empty.
///
/// A boundary need not be a valid encoding: under API V1 the same regions hold raw keys, and may
/// have been split at one.
#[must_use]
pub fn first_key_from(boundary: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(boundary.len());
    for group in boundary.chunks(GROUP_BYTES + 1) {
        key.extend(group.iter().take(GROUP_BYTES));
        if group.get(GROUP_BYTES) != Some(&MORE_GROUPS_FOLLOW) {
            break;
        }
    }

    // `key` is at or above the boundary. So may be a key with fewer zeros at its end.
    while let Some((0, shorter)) = key.split_last()
        && Key::from_raw(shorter).as_encoded() >= boundary
    {
        key.pop();
    }
    key
}

/// Returns the user keys between two such boundaries.
#[must_use]
pub fn user_keys_in(range: &KeyRange) -> KeyRange {
    KeyRange {
        start: first_key_from(&range.start),
        end: first_key_from(&range.end),
    }
}

/// Returns the smallest range that contains both.
#[must_use]
pub fn hull(left: KeyRange, right: KeyRange) -> KeyRange {
    let is_unbounded = left.end.is_empty() || right.end.is_empty();

    KeyRange {
        start: left.start.min(right.start),
        end: match is_unbounded {
            true => Vec::new(),
            false => left.end.max(right.end),
        },
    }
}
