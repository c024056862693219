//! A range of keys as the caller names it.

use std::ops::{Range, RangeFrom, RangeFull, RangeInclusive, RangeTo};

use crate::{KeyRange, successor};

/// A range of keys, made from a Rust range or from a prefix.
///
/// ```
/// use txn_types::KeySpan;
///
/// assert_eq!(KeySpan::prefix("user/"), KeySpan::from("user/".."user0"));
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeySpan {
    /// The first key.
    start: Vec<u8>,
    /// The first key after the range, if there is one.
    end: Option<Vec<u8>>,
}

impl KeySpan {
    /// Returns the range that has only `key`.
    pub fn key(key: impl AsRef<[u8]>) -> KeySpan {
        KeySpan::from(key.as_ref()..=key.as_ref())
    }

    /// Returns the range of the keys that start with `prefix`.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> KeySpan {
        let range = KeyRange::with_prefix(prefix.as_ref());

        KeySpan {
            start: range.start,
            end: Some(range.end).filter(|end| !end.is_empty()),
        }
    }
}

/// Returns the first key of `span`, and the first key after it if there is one.
pub fn bounds_of(span: &KeySpan) -> (&[u8], Option<&[u8]>) {
    (&span.start, span.end.as_deref())
}

/// Returns the part of `span` above one of its keys.
pub fn span_above(span: KeySpan, key: &[u8]) -> KeySpan {
    KeySpan {
        start: successor(key),
        end: span.end,
    }
}

impl<K: AsRef<[u8]>> From<Range<K>> for KeySpan {
    fn from(range: Range<K>) -> KeySpan {
        KeySpan {
            start: range.start.as_ref().to_vec(),
            end: Some(range.end.as_ref().to_vec()),
        }
    }
}

impl<K: AsRef<[u8]>> From<RangeInclusive<K>> for KeySpan {
    fn from(range: RangeInclusive<K>) -> KeySpan {
        KeySpan {
            start: range.start().as_ref().to_vec(),
            end: Some(successor(range.end().as_ref())),
        }
    }
}

impl<K: AsRef<[u8]>> From<RangeFrom<K>> for KeySpan {
    fn from(range: RangeFrom<K>) -> KeySpan {
        KeySpan {
            start: range.start.as_ref().to_vec(),
            end: None,
        }
    }
}

impl<K: AsRef<[u8]>> From<RangeTo<K>> for KeySpan {
    fn from(range: RangeTo<K>) -> KeySpan {
        KeySpan {
            start: Vec::new(),
            end: Some(range.end.as_ref().to_vec()),
        }
    }
}

impl From<RangeFull> for KeySpan {
    fn from(_: RangeFull) -> KeySpan {
        KeySpan::default()
    }
}
