//! A key range in etcd's notation: a key, and a range end that is empty, `\0` or a key.

use std::ops::Bound;
use std::sync::Arc;

/// The bounds of a range, as an ordered map takes them.
pub type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// The keys from `start` to `end`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    start: Vec<u8>,
    end: Bound<Vec<u8>>,
}

impl KeyRange {
    /// Creates a range. An empty `range_end` selects the single key, `\0` selects all keys from
    /// `key` on, and any other value is the exclusive end key.
    pub fn new(key: &[u8], range_end: &[u8]) -> KeyRange {
        KeyRange {
            start: key.to_vec(),
            end: match range_end {
                b"" => Bound::Included(key.to_vec()),
                b"\0" => Bound::Unbounded,
                end => Bound::Excluded(end.to_vec()),
            },
        }
    }

    /// Returns whether the range contains no key.
    pub fn is_empty(&self) -> bool {
        match &self.end {
            Bound::Excluded(end) => *end <= self.start,
            _ => false,
        }
    }

    /// Returns whether the range contains `key`.
    pub fn contains(&self, key: &[u8]) -> bool {
        key >= self.start() && !self.ends_before(key)
    }

    /// Returns the start key, which is inclusive.
    pub(super) fn start(&self) -> &[u8] {
        &self.start
    }

    /// Returns whether `key` lies beyond the end of the range.
    pub(super) fn ends_before(&self, key: &[u8]) -> bool {
        match &self.end {
            Bound::Included(end) => key > end.as_slice(),
            Bound::Excluded(end) => key >= end.as_slice(),
            Bound::Unbounded => false,
        }
    }

    /// Returns whether the end of this range lies beyond that of `other`.
    pub(super) fn ends_after(&self, other: &KeyRange) -> bool {
        match (&self.end, &other.end) {
            (_, Bound::Unbounded) => false,
            (Bound::Unbounded, _) => true,
            (Bound::Included(end), _) => other.ends_before(end),
            (Bound::Excluded(end), Bound::Included(other_end) | Bound::Excluded(other_end)) => {
                end > other_end
            }
        }
    }

    /// Returns the part of `sorted_keys` that the range contains.
    pub(super) fn select<'a>(&self, sorted_keys: &'a [Arc<[u8]>]) -> &'a [Arc<[u8]>] {
        let first = sorted_keys.partition_point(|key| **key < *self.start());
        let from_start = &sorted_keys[first..];
        let length = from_start.partition_point(|key| !self.ends_before(key));

        &from_start[..length]
    }

    /// Returns the bounds for an ordered map, or `None` for an empty range, whose bounds a map
    /// rejects.
    pub fn bounds(&self) -> Option<Bounds<'_>> {
        if self.is_empty() {
            return None;
        }
        let end = match &self.end {
            Bound::Included(end) => Bound::Included(end.as_slice()),
            Bound::Excluded(end) => Bound::Excluded(end.as_slice()),
            Bound::Unbounded => Bound::Unbounded,
        };
        Some((Bound::Included(self.start.as_slice()), end))
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    #[test_case(b"b", b"", &[b"b"]; "single")]
    #[test_case(b"b", b"c", &[b"b", b"bb"]; "half open")]
    #[test_case(b"b", b"\0", &[b"b", b"bb", b"c"]; "from key")]
    #[test_case(b"\0", b"\0", &[b"a", b"b", b"bb", b"c"]; "all")]
    #[test_case(b"b", b"b", &[]; "empty")]
    #[test_case(b"c", b"a", &[]; "backwards")]
    fn contains_what_the_protocol_says(key: &[u8], end: &[u8], expected: &[&[u8]]) {
        let range = KeyRange::new(key, end);
        let all: [&[u8]; 4] = [b"a", b"b", b"bb", b"c"];
        let found: Vec<&[u8]> = all.into_iter().filter(|key| range.contains(key)).collect();
        assert_eq!(found, expected);
        assert_eq!(range.bounds().is_none(), expected.is_empty());
    }
}
