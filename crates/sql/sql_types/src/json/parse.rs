//! Parses JSON text into the binary form, without a tree.
//!
//! `serde_json` checks the syntax. It cannot read the values, because TiDB's parser, which is Go's,
//! accepts more: half a surrogate pair and invalid UTF-8 become U+FFFD, and `-0` is an integer.

use std::ops::Range;

use super::build::{ENTRY_WORK, write_array, write_object, write_scalar};
use super::path::take_quoted;
use super::view::{JsonRef, Member, View};
use super::{DEPTH_MAX, too_deep};
use crate::collation::to_utf8;
use crate::meter::Meter;
use crate::text::{push_char, take_prefix, take_while};
use crate::{Error, Result, code};

/// The memory of a member while its container is parsed, beside its key and its value.
const MEMBER_BYTES: usize = 96;

/// Returns whether a text has the syntax of a document, however large its numbers are.
pub fn is_valid(text: &[u8]) -> bool {
    serde_json::from_slice::<serde::de::IgnoredAny>(text).is_ok()
}

#[cold]
fn invalid(reason: &str) -> Error {
    Error::sql(code::JSON_TEXT, format!("Invalid JSON text: {reason}"))
}

/// Fails unless a text has the syntax of a document.
pub fn check_syntax(text: &[u8]) -> Result<()> {
    if is_valid(text) {
        return Ok(());
    }

    // TiDB gives the second reason for every other error of syntax.
    Err(invalid(match text.is_empty() {
        true => "The document is empty",
        false => "The document root must not be followed by other values.",
    }))
}

/// Parses a text, and appends the document.
pub fn parse(text: &[u8], meter: &mut Meter, out: &mut Vec<u8>) -> Result<()> {
    check_syntax(text)?;

    let mut parser = Parser {
        rest: text,
        meter,
        out,
    };
    parser.value(0)
}

/// Takes the four hexadecimal digits after `\u`.
fn take_code_unit(text: &mut &[u8]) -> Option<u16> {
    let digits = text.split_off(..4)?;

    u16::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
}

/// Takes what follows `\u`, and the second half of a surrogate pair.
fn take_escaped_char(text: &mut &[u8]) -> Option<char> {
    let first = take_code_unit(text)?;
    if let Some(character) = char::from_u32(first.into()) {
        return Some(character);
    }

    // The next escape stays unread unless it completes the pair.
    let mut rest = text.strip_prefix(b"\\u")?;
    let second = take_code_unit(&mut rest)?;
    let character = char::decode_utf16([first, second]).next()?.ok()?;

    *text = rest;
    Some(character)
}

/// Appends the value of a string, given what stands between its quotes.
pub fn unescape(mut escaped: &[u8], out: &mut Vec<u8>) {
    loop {
        out.extend_from_slice(take_while(&mut escaped, |byte| byte != b'\\'));
        let Some([_, letter]) = escaped.split_off(..2) else {
            return;
        };

        match letter {
            b'b' => out.push(0x08),
            b'f' => out.push(0x0c),
            b'n' => out.push(b'\n'),
            b'r' => out.push(b'\r'),
            b't' => out.push(b'\t'),
            b'u' => {
                let character = take_escaped_char(&mut escaped);
                push_char(out, character.unwrap_or(char::REPLACEMENT_CHARACTER));
            }
            other => out.push(*other),
        }
    }
}

/// Reads a text whose syntax is valid.
struct Parser<'a> {
    rest: &'a [u8],
    meter: &'a mut Meter,
    out: &'a mut Vec<u8>,
}

/// Where the key and the value of a member are, counted from the start of its container.
struct ParsedMember {
    key: Range<usize>,
    value: Range<usize>,
}

impl Parser<'_> {
    /// Takes white space, and the commas and colons that the valid syntax makes redundant.
    fn skip_separators(&mut self) {
        take_while(&mut self.rest, |byte| {
            byte.is_ascii_whitespace() || b",:".contains(&byte)
        });
    }

    /// Appends the next value as a document, and reserves its memory.
    fn value(&mut self, depth: usize) -> Result<()> {
        if depth > DEPTH_MAX {
            return Err(too_deep());
        }
        self.skip_separators();

        let start = self.out.len();
        match self.rest.first() {
            Some(b'[' | b'{') => return self.container(depth),
            Some(b'"') => {
                self.string();
                let text = self.out.split_off(start);
                write_scalar(View::String(&text), self.out);
            }
            _ => {
                let scalar = self.word()?;
                write_scalar(scalar, self.out);
            }
        }

        let size = self.out.len() - start;
        self.meter.work(ENTRY_WORK + size)?;
        self.meter.reserve(size)
    }

    /// Appends the value of the next string.
    fn string(&mut self) {
        take_prefix(&mut self.rest, b"\"");
        let escaped = take_quoted(&mut self.rest).unwrap_or_default();

        unescape(to_utf8(escaped).as_bytes(), self.out);
    }

    /// Takes a literal or a number. A number has the first type that fits.
    fn word(&mut self) -> Result<View<'static>> {
        let word = take_while(&mut self.rest, |byte| {
            byte.is_ascii_alphanumeric() || b"+-.".contains(&byte)
        });

        let number = match std::str::from_utf8(word).unwrap_or_default() {
            "null" => return Ok(View::Null),
            "true" => return Ok(View::Boolean(true)),
            "false" => return Ok(View::Boolean(false)),
            number => number,
        };

        if let Ok(integer) = number.parse() {
            return Ok(View::Integer(integer));
        }
        if let Ok(integer) = number.parse() {
            return Ok(View::Unsigned(integer));
        }
        match number.parse::<f64>() {
            Ok(double) if double.is_finite() => Ok(View::Double(double)),
            _ => Err(invalid("A number is out of range")),
        }
    }

    /// Appends the keys and the values first, and then replaces them with the container.
    fn container(&mut self, depth: usize) -> Result<()> {
        let is_object = self.rest.split_off_first() == Some(&b'{');
        let closing: &[u8] = if is_object { b"}" } else { b"]" };
        let bytes_left = self.meter.bytes_left;
        let start = self.out.len();

        let mut parsed = Vec::new();
        self.skip_separators();
        while !take_prefix(&mut self.rest, closing) {
            let key_start = self.out.len() - start;
            if is_object {
                self.string();
            }
            let key = key_start..self.out.len() - start;

            self.meter.reserve(MEMBER_BYTES + key.len())?;
            self.value(depth + 1)?;
            let value = key.end..self.out.len() - start;

            parsed.push(ParsedMember { key, value });
            self.skip_separators();
        }

        let contents = self.out.split_off(start);
        let members = parsed.into_iter().map(|member| Member {
            key: &contents[member.key],
            value: JsonRef::new(&contents[member.value]),
        });
        if is_object {
            write_object(members.collect(), self.meter, self.out)?;
        } else {
            let elements = Vec::from_iter(members.map(|member| member.value));
            write_array(&elements, self.meter, self.out)?;
        }

        self.meter.bytes_left = bytes_left;
        self.meter.reserve(self.out.len() - start)
    }
}
