//! A half-open range of keys, of user keys or of encoded ones.

use crate::Key;

/// The keys from `start` up to, and not including, `end`. An empty `end` is unbounded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyRange {
    /// The first key.
    pub start: Vec<u8>,
    /// The first key after the range.
    pub end: Vec<u8>,
}

impl KeyRange {
    /// Copies the bounds.
    #[must_use]
    pub fn new(start: &[u8], end: &[u8]) -> KeyRange {
        KeyRange {
            start: start.to_vec(),
            end: end.to_vec(),
        }
    }

    /// Returns the range of all keys that start with `prefix`.
    #[must_use]
    pub fn with_prefix(prefix: &[u8]) -> KeyRange {
        let mut range = KeyRange::new(prefix, prefix);
        while let Some(last) = range.end.pop() {
            if let Some(next) = last.checked_add(1) {
                range.end.push(next);
                break;
            }
        }
        range
    }

    /// Returns whether the range ends after `key`.
    #[must_use]
    pub fn ends_after(&self, key: &[u8]) -> bool {
        self.end.is_empty() || *key < *self.end
    }

    /// Returns whether `key` is in the range.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && self.ends_after(key)
    }

    /// Returns the keys that are in both ranges, or `None` if there are none.
    #[must_use]
    pub fn intersection(&self, other: &KeyRange) -> Option<KeyRange> {
        let ends = [&self.end, &other.end].into_iter();
        let both = KeyRange {
            start: (&self.start).max(&other.start).clone(),
            end: ends
                .filter(|it| !it.is_empty())
                .min()
                .cloned()
                .unwrap_or_default(),
        };
        both.ends_after(&both.start).then_some(both)
    }

    /// Cuts the range at those of the sorted `keys` that lie inside it.
    #[must_use]
    pub fn cut(&self, keys: &[Vec<u8>]) -> Vec<KeyRange> {
        let first = keys.partition_point(|key| *key <= self.start);
        let inside = keys[first..].iter().take_while(|key| self.ends_after(key));

        let mut pieces = Vec::new();
        let mut start = &self.start;
        for key in inside {
            if key > start {
                pieces.push(KeyRange::new(start, key));
                start = key;
            }
        }

        pieces.push(KeyRange::new(start, &self.end));
        pieces
    }

    /// Encodes the bounds of a range of user keys. Empty bounds stay empty.
    #[must_use]
    pub fn encoded(&self) -> KeyRange {
        let encode = |key: &[u8]| match key {
            [] => Vec::new(),
            key => Key::from_raw(key).into_encoded(),
        };
        KeyRange {
            start: encode(&self.start),
            end: encode(&self.end),
        }
    }

    /// Decodes the bounds of a range of encoded keys. Empty bounds stay empty.
    pub fn decoded(&self) -> crate::Result<KeyRange> {
        let decode = |key: &[u8]| match key {
            [] => Ok(Vec::new()),
            key => Key::raw_from_encoded(key),
        };
        Ok(KeyRange {
            start: decode(&self.start)?,
            end: decode(&self.end)?,
        })
    }
}

/// Returns the smallest key above `key`.
#[must_use]
pub fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_end_is_unbounded() {
        let range = |start: &str, end: &str| KeyRange::new(start.as_bytes(), end.as_bytes());
        assert_eq!(
            range("b", "").intersection(&range("", "d")),
            Some(range("b", "d"))
        );
        assert_eq!(
            range("b", "").intersection(&range("c", "")),
            Some(range("c", ""))
        );
        assert_eq!(range("b", "").intersection(&range("a", "b")), None);
        assert_eq!(range("b", "").encoded().decoded().unwrap(), range("b", ""));
        assert_eq!(
            KeyRange::with_prefix(b"a\xff"),
            KeyRange::new(b"a\xff", b"b")
        );
        assert_eq!(KeyRange::with_prefix(b"\xff"), KeyRange::new(b"\xff", b""));
    }
}
