//! Collations and character sets. Text is stored as UTF-8 whatever its character set, but may be
//! invalid. Two strings compare as their sort keys do.

mod weights;

use std::borrow::Cow;
use std::cmp::Ordering;

use codec::bytes::encode_bytes;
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
            // binary, ascii_bin, latin1_bin, utf8mb4_bin and utf8_bin
            63 => (Charset::Binary, false, None),
            65 => (Charset::Ascii, true, None),
            47 => (Charset::Latin1, true, None),
            46 | 83 => (Charset::Utf8, true, None),
            // general_ci, unicode_ci and 0900_ai_ci
            45 | 33 => (Charset::Utf8, true, Some(Table::General)),
            224 | 192 => (Charset::Utf8, true, Some(Table::Unicode)),
            255 => (Charset::Utf8, false, Some(Table::Unicode900)),
            // gbk_bin and gbk_chinese_ci
            87 => (Charset::Gbk, true, Some(Table::GbkBin)),
            28 => (Charset::Gbk, true, Some(Table::GbkChinese)),
            // utf8mb4_0900_bin
            _ if id == -309 || id >= 0 => (Charset::Utf8, false, None),
            other => {
                return Err(Error::plan(format!(
                    "the collation {other} is not supported"
                )));
            }
        };

        let has_framework = id < 0;
        Ok(Collation {
            charset,
            pads: pads && has_framework,
            table: table.filter(|_| has_framework),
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
        self.table.is_some_and(|table| table != Table::GbkBin)
    }

    #[inline]
    fn without_padding(self, text: &[u8]) -> &[u8] {
        match self.pads {
            true => without_final_spaces(text),
            false => text,
        }
    }

    /// Returns the sort key.
    #[inline]
    pub fn sort_key(self, text: &[u8]) -> Cow<'_, [u8]> {
        let text = self.without_padding(text);

        match self.table {
            None => text.into(),
            Some(table) => table.weights().sort_key(text).into(),
        }
    }

    /// Appends the sort key in a form that is no prefix of another one.
    #[inline]
    pub(crate) fn write_key(self, text: &[u8], out: &mut Vec<u8>) {
        encode_bytes(out, &self.sort_key(text));
    }

    /// Compares two strings. It builds no sort key, and stops at the first difference.
    #[inline]
    pub fn compare(self, a: &[u8], b: &[u8]) -> Ordering {
        let a = self.without_padding(a);
        let b = self.without_padding(b);

        match self.table {
            None => a.cmp(b),
            Some(table) => table.weights().compare(a, b),
        }
    }

    /// Returns whether two characters match in LIKE.
    #[inline]
    pub fn matches(self, a: char, b: char) -> bool {
        if a == b {
            return true;
        }
        let Some(table) = self.table.filter(|_| self.ignores_case()) else {
            return false;
        };

        // Under unicode_ci, a character above U+FFFF or with more than four weights matches only
        // itself: `'😀' = '😁'` holds, but not `'😀' LIKE '😁'`.
        let weight = table.weights().of(a);
        if table == Table::Unicode && (a.max(b) > '\u{ffff}' || weight.bytes > 8) {
            return false;
        }

        weight == table.weights().of(b)
    }

    /// Maps each ASCII character to the first one that it matches in LIKE, and every other byte to
    /// itself. Returns `None` if the collation distinguishes case.
    pub fn ascii_folding(self) -> Option<&'static [u8; 256]> {
        let table = self.table.filter(|_| self.ignores_case())?;

        Some(&table.weights().ascii_folding)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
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

    const TEXT: &str = "[aAbB sß\\x00\\x01é中\\u{301}😀ﷺ]{0,6}";

    proptest! {
        #[test]
        fn strings_compare_as_their_sort_keys(a in TEXT, b in TEXT, cut in 0..4_usize) {
            // A cut character is invalid.
            let a = &a.as_bytes()[cut.min(a.len())..];
            let b = b.as_bytes();

            for id in [-45, -224, -255, -87, -28] {
                let collation = Collation::of(id).unwrap();
                let expected = collation.sort_key(a).cmp(&collation.sort_key(b));
                prop_assert_eq!(collation.compare(a, b), expected);
            }
        }
    }
}
