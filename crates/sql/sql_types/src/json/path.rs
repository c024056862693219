//! JSON paths and their syntax.

use std::ops::Range;

use super::parse::unescape;
use crate::text::{is_space_byte, take_prefix, take_while};
use crate::{Error, Result, code};

/// A position in an array. -1 is the last.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Index(pub(super) i64);

impl Index {
    fn offset(self, count: usize) -> i64 {
        match self.0 < 0 {
            true => self.0 + count as i64,
            false => self.0,
        }
    }

    /// Returns the element that it names in an array of `count` elements.
    pub(super) fn within(self, count: usize) -> Option<usize> {
        let offset = usize::try_from(self.offset(count)).ok()?;

        (offset < count).then_some(offset)
    }

    /// Returns the elements from this one to `last`. There are none if this one does not exist.
    pub(super) fn range_to(self, last: Index, count: usize) -> Range<usize> {
        let end = (last.offset(count) + 1).clamp(0, count as i64) as usize;

        self.within(count).unwrap_or(end)..end
    }
}

/// One step of a path.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Leg {
    /// `.name`
    Member(Vec<u8>),
    /// `[3]` or `[last - 1]`
    Element(Index),
    /// `.*`
    AllMembers,
    /// `[*]`
    AllElements,
    /// `[1 to 3]`
    Range(Index, Index),
    /// `**`
    Descendants,
}

impl Leg {
    /// Returns whether it selects a value that is not an array, which counts as its own first
    /// element: `$[0]` of `7` is `7`.
    pub(super) fn selects_non_array(&self) -> bool {
        matches!(
            self,
            Leg::Element(Index(0)) | Leg::Range(Index(0), Index(-1..))
        )
    }
}

/// A parsed path.
#[derive(Clone, Debug)]
pub struct Path {
    pub(super) legs: Vec<Leg>,
}

/// What [`edit`](super::edit()) may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Edit {
    /// Adds or replaces a value.
    Set,
    /// Only adds a value.
    Insert,
    /// Only replaces a value.
    Replace,
    /// Appends to the value, which becomes an array.
    Append,
}

/// Takes white space, and returns whether there was any.
fn skip_space(text: &mut &[u8]) -> bool {
    !take_while(text, is_space_byte).is_empty()
}

/// Takes the white space before `token`, and `token` if it is next.
fn accept(text: &mut &[u8], token: &[u8]) -> bool {
    skip_space(text);
    take_prefix(text, token)
}

fn parse_number(text: &mut &[u8]) -> Option<i64> {
    skip_space(text);
    let digits = take_while(text, |byte| byte.is_ascii_digit());

    let number: u32 = std::str::from_utf8(digits).ok()?.parse().ok()?;
    Some(number.into())
}

fn parse_index(text: &mut &[u8]) -> Option<Index> {
    if !accept(text, b"last") {
        return parse_number(text).map(Index);
    }

    // As in TiDB, this takes the white space after `last`. So no `to` can follow it.
    match accept(text, b"-") {
        true => Some(Index(-1 - parse_number(text)?)),
        false => Some(Index(-1)),
    }
}

/// Parses what stands between brackets.
fn parse_elements(text: &mut &[u8]) -> Option<Leg> {
    if accept(text, b"*") {
        return Some(Leg::AllElements);
    }

    let first = parse_index(text)?;
    let is_range = skip_space(text) && take_prefix(text, b"to") && skip_space(text);
    if !is_range {
        return Some(Leg::Element(first));
    }

    // Indexes from different ends have no order until the array is known.
    let last = parse_index(text)?;
    let is_reversed = (first.0 < 0) == (last.0 < 0) && first.0 > last.0;
    (!is_reversed).then_some(Leg::Range(first, last))
}

/// Takes the rest of a string after its opening quote, and returns it without the closing one.
pub(super) fn take_quoted<'a>(text: &mut &'a [u8]) -> Option<&'a [u8]> {
    let mut length = 0;
    loop {
        match *text.get(length)? {
            b'"' => break,
            b'\\' => length += 2,
            _ => length += 1,
        }
    }

    let escaped = &text[..length];
    *text = &text[length + 1..];
    Some(escaped)
}

/// TiDB takes every byte outside ASCII for a letter: `$.ชื่อ` and `$.€` need no quotes.
fn is_identifier(name: &[u8]) -> bool {
    let is_letter = |byte: &u8| byte.is_ascii_alphabetic() || b"$_".contains(byte) || *byte >= 0x80;

    name.first().is_some_and(is_letter)
        && name
            .iter()
            .all(|byte| is_letter(byte) || byte.is_ascii_digit())
}

/// Parses what follows a dot. A name may have escapes even without quotes: `$.\u0061` is `$.a`.
fn parse_members(text: &mut &[u8]) -> Option<Leg> {
    if accept(text, b"*") {
        return Some(Leg::AllMembers);
    }

    let is_quoted = take_prefix(text, b"\"");
    let escaped = match is_quoted {
        true => take_quoted(text)?,
        false => take_while(text, |byte| !is_space_byte(byte) && !b".[*".contains(&byte)),
    };
    if !super::is_valid(&[b"\"", escaped, b"\""].concat()) {
        return None;
    }

    let mut name = Vec::new();
    unescape(escaped, &mut name);

    (is_quoted || is_identifier(&name)).then_some(Leg::Member(name))
}

fn parse_leg(text: &mut &[u8]) -> Option<Leg> {
    if take_prefix(text, b"**") {
        return (!text.starts_with(b"*")).then_some(Leg::Descendants);
    }

    if take_prefix(text, b"[") {
        let leg = parse_elements(text)?;
        return accept(text, b"]").then_some(leg);
    }

    take_prefix(text, b".").then(|| parse_members(text))?
}

fn parse_legs(text: &mut &[u8]) -> Option<Vec<Leg>> {
    if !accept(text, b"$") {
        return None;
    }

    let mut legs = Vec::new();
    skip_space(text);
    while !text.is_empty() {
        legs.push(parse_leg(text)?);
        skip_space(text);
    }

    (legs.last() != Some(&Leg::Descendants)).then_some(legs)
}

impl Path {
    /// Parses a path.
    pub fn parse(text: &[u8]) -> Result<Path> {
        let mut rest = text;
        if let Some(legs) = parse_legs(&mut rest) {
            return Ok(Path { legs });
        }

        let position = (text.len() - rest.len()).max(1);
        Err(Error::sql(
            code::JSON_PATH,
            format!(
                "Invalid JSON path expression. The error is around character position {position}."
            ),
        ))
    }

    /// Returns whether it has a wildcard or a range.
    pub fn is_multi_valued(&self) -> bool {
        let is_single = |leg: &Leg| matches!(leg, Leg::Member(_) | Leg::Element(_));

        !self.legs.iter().all(is_single)
    }

    /// Fails if it has a wildcard or a range.
    pub fn single(&self) -> Result<&Path> {
        if self.is_multi_valued() {
            return Err(Error::sql(
                code::JSON_PATH_WILDCARD,
                "In this situation, path expressions may not contain the * and ** tokens or an \
                 array range.",
            ));
        }
        Ok(self)
    }

    /// Returns the leg of the value that it removes, and the legs to that value's parent.
    pub(super) fn split_for_removal(&self) -> Result<(&Leg, &[Leg])> {
        self.single()?.legs.split_last().ok_or_else(|| {
            Error::sql(
                code::JSON_PATH_ROOT,
                "The path expression '$' is not allowed in this context.",
            )
        })
    }
}
