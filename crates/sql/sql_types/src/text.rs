//! Reads and trims text that may be invalid UTF-8, as Go does.

use std::fmt::Display;
use std::io::Write as _;

/// The longest character in UTF-8.
const CHAR_BYTES_MAX: usize = 4;

/// Takes the first character. An invalid byte is one replacement character.
#[inline]
pub fn take_char(text: &mut &[u8]) -> Option<char> {
    let first = *text.first()?;
    if first.is_ascii() {
        *text = &text[1..];
        return Some(first.into());
    }

    // The leading ones of the first byte give the length of a character.
    let length = first.leading_ones() as usize;
    let character = text
        .get(..length)
        .and_then(|bytes| std::str::from_utf8(bytes).ok())
        .and_then(|valid| valid.chars().next());

    *text = &text[character.map_or(1, char::len_utf8)..];
    Some(character.unwrap_or(char::REPLACEMENT_CHARACTER))
}

/// Appends a character in UTF-8.
#[inline]
pub fn push_char(out: &mut Vec<u8>, character: char) {
    let mut buffer = [0; CHAR_BYTES_MAX];

    out.extend_from_slice(character.encode_utf8(&mut buffer).as_bytes());
}

/// Appends the text of a value.
pub fn push_display(out: &mut Vec<u8>, value: impl Display) {
    write!(out, "{value}").expect("a vector takes every write");
}

/// Removes Unicode white space from both ends, as TiDB does before it reads a number or a time:
/// `'\u{a0}12' + 0` is 12.
pub fn trim_space(mut text: &[u8]) -> &[u8] {
    let mut rest = text;
    while take_char(&mut rest).is_some_and(char::is_whitespace) {
        text = rest;
    }

    while let Some(rest) = without_last_space(text) {
        text = rest;
    }
    text
}

fn without_last_space(text: &[u8]) -> Option<&[u8]> {
    let start = text.iter().rposition(|byte| !is_continuation(*byte))?;
    let (before, mut last) = text.split_at(start);

    let is_space = take_char(&mut last)?.is_whitespace();
    (is_space && last.is_empty()).then_some(before)
}

/// Returns whether a byte continues a character.
#[inline]
pub fn is_continuation(byte: u8) -> bool {
    byte.leading_ones() == 1
}

/// Returns whether a byte is white space in Latin-1. Inside a TIME or a JSON path, TiDB tests
/// single bytes like this, so the second byte of `à`, 0xa0, counts as a space.
pub(crate) fn is_space_byte(byte: u8) -> bool {
    char::from(byte).is_whitespace()
}

/// Takes the bytes at the start of `text` that `accepts` accepts.
#[inline]
pub(crate) fn take_while<'a>(text: &mut &'a [u8], accepts: impl Fn(u8) -> bool) -> &'a [u8] {
    let count = text.iter().take_while(|byte| accepts(**byte)).count();
    let (taken, rest) = text.split_at(count);

    *text = rest;
    taken
}

/// Takes `prefix` from the start of `text`, and returns whether it was there.
#[inline]
pub fn take_prefix(text: &mut &[u8], prefix: &[u8]) -> bool {
    let Some(rest) = text.strip_prefix(prefix) else {
        return false;
    };

    *text = rest;
    true
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use test_case::test_case;

    use super::*;
    use crate::collation::chars;

    #[test_case("\u{a0}\u{b}1 2\u{3000}\n".as_bytes(), b"1 2"; "unicode")]
    #[test_case(b" \xa01\xa0 ", b"\xa01\xa0"; "latin1 is invalid")]
    #[test_case("à".as_bytes(), "à".as_bytes(); "a letter that ends in a0")]
    #[test_case(b"1 \x80", b"1 \x80"; "stray continuation")]
    #[test_case(b" \t", b""; "blank")]
    fn only_whole_spaces_are_trimmed(text: &[u8], expected: &[u8]) {
        assert_eq!(trim_space(text), expected);
    }

    proptest! {
        #[test]
        fn characters_are_those_of_the_lossy_text(bytes: Vec<u8>) {
            let mut rest = &bytes[..];
            let taken = Vec::from_iter(std::iter::from_fn(|| take_char(&mut rest)));

            prop_assert_eq!(taken, Vec::from_iter(chars(&bytes)));
        }
    }
}
