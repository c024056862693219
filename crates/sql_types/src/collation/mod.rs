//! Collations and character sets. Text is stored as UTF-8 whatever its character set, but may be
//! invalid. Two strings compare as their sort keys do.

mod weights;

use std::borrow::Cow;
use std::cmp::Ordering;

use weights::Table;
pub use weights::{decode_gbk, encode_gbk};

use crate::{Error, Result};

/// Returns the characters of a text. Each invalid byte is one replacement character.
pub fn chars(text: &[u8]) -> impl Iterator<Item = char> + Clone {
    text.utf8_chunks().flat_map(|chunk| {
        let invalid = chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER);
        chunk.valid().chars().chain(invalid)
    })
}

/// Returns a text with the replacements of [`chars`].
pub fn to_utf8(text: &[u8]) -> Cow<'_, str> {
    std::str::from_utf8(text).map_or_else(|_| chars(text).collect(), Cow::Borrowed)
}

/// Returns a text without the spaces at its end.
#[inline]
pub fn without_final_spaces(mut text: &[u8]) -> &[u8] {
    while let [rest @ .., b' '] = text {
        text = rest;
    }
    text
}

/// A character set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are MySQL's")]
pub enum Charset {
    Binary,
    Ascii,
    Latin1,
    Utf8,
    Gbk,
}

/// An order of strings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Collation {
    /// The character set that it belongs to.
    pub charset: Charset,
    /// Whether spaces at the end are ignored.
    pub pads: bool,
    /// `None` if the weights are the bytes.
    table: Option<Table>,
}

impl Collation {
    /// The order of binary strings.
    pub const BINARY: Collation = Collation {
        charset: Charset::Binary,
        pads: false,
        table: None,
    };

    /// Returns the collation for MySQL's id, which TiDB negates. A cluster without the new
    /// collation framework does not negate it, and compares bytes.
    pub fn of(id: i32) -> Result<Collation> {
        let (charset, pads, table) = match id.unsigned_abs() {
            63 => (Charset::Binary, false, None),
            65 => (Charset::Ascii, true, None),
            47 => (Charset::Latin1, true, None),
            46 | 83 => (Charset::Utf8, true, None),
            45 | 33 => (Charset::Utf8, true, Some(Table::General)),
            224 | 192 => (Charset::Utf8, true, Some(Table::Unicode)),
            255 => (Charset::Utf8, false, Some(Table::Unicode900)),
            87 => (Charset::Gbk, true, Some(Table::GbkBin)),
            28 => (Charset::Gbk, true, Some(Table::GbkChinese)),
            _ if id == -309 || id >= 0 => (Charset::Utf8, false, None),
            other => {
                return Err(Error::plan(format!(
                    "the collation {other} is not supported"
                )));
            }
        };
        Ok(Collation {
            charset,
            pads: pads && id < 0,
            table: table.filter(|_| id < 0),
        })
    }

    /// Returns whether strings are bytes, not text.
    pub fn is_binary(self) -> bool {
        self.charset == Charset::Binary
    }

    /// Returns whether a sort key is the string, except for its padding.
    pub fn is_bytewise(self) -> bool {
        self.table.is_none()
    }

    /// Returns whether it ignores case.
    pub fn ignores_case(self) -> bool {
        self.table.is_some_and(|it| it != Table::GbkBin)
    }

    /// Returns the sort key.
    #[inline]
    pub fn sort_key(self, text: &[u8]) -> Cow<'_, [u8]> {
        let text = if self.pads {
            without_final_spaces(text)
        } else {
            text
        };
        self.table
            .map_or(text.into(), |table| table.sort_key(text).into())
    }

    /// Compares two strings.
    #[inline]
    pub fn compare(self, a: &[u8], b: &[u8]) -> Ordering {
        self.sort_key(a).cmp(&self.sort_key(b))
    }

    /// Returns whether two characters match in LIKE.
    pub fn matches(self, a: char, b: char) -> bool {
        a == b
            || match self.table {
                None | Some(Table::GbkBin) => false,
                Some(Table::Unicode) if a.max(b) > '\u{ffff}' || Table::Unicode.weight(a).1 > 8 => {
                    false
                }
                Some(table) => table.weight(a) == table.weight(b),
            }
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    #[test_case(-63, "a ", "6120")]
    #[test_case(-46, "a ", "61")]
    #[test_case(45, "b ", "6220")]
    #[test_case(-45, "aäß😀 ", "004100410053fffd")]
    #[test_case(-224, "aß", "0e330fea0fea")]
    #[test_case(-255, "a\u{301}ß ", "1c471e711e710209")]
    #[test_case(-87, "a中€", "61d6d03f")]
    #[test_case(-28, "a中", "41d321")]
    fn sort_key_is_tidbs(id: i32, text: &str, expected: &str) {
        assert_eq!(
            hex::encode(Collation::of(id).unwrap().sort_key(text.as_bytes())),
            expected
        );
    }
}
