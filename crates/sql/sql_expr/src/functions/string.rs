//! The string functions. Those with `utf8` in their names count characters, and the others bytes.
//!
//! An invalid byte is one character, and a function that works on characters returns U+FFFD for it.

use std::ops::Range;

use memchr::memmem;
use sql_types::collation::{Charset, chars, decode_gbk, encode_gbk, without_final_spaces};
use sql_types::{Collation, Error, FieldType, Result, code, push_char, push_display};

use crate::call::Call;
use crate::context::EvalContext;
use crate::params::{NodeState, Omittable, Rest};

/// The longest result of SPACE.
const BLOB_BYTES_MAX: i64 = 16 << 20;
/// The default of `max_allowed_packet`, which TiDB does not send.
const PACKET_BYTES_MAX: i64 = 64 << 20;
/// The letters whose other case GBK lacks.
const GBK_CASELESS: &str = "àáèéêìíòóùúüāēěīńňōūǎǐǒǔǖǘǚǜⅪⅫ";

/// The character set of the first argument.
pub(crate) struct ArgCharset(Charset);

impl NodeState for ArgCharset {
    fn new(call: &mut Call) -> Result<ArgCharset> {
        Ok(ArgCharset(call.arg_type(0)?.charset))
    }
}

pub(crate) fn length(text: &[u8]) -> usize {
    text.len()
}

pub(crate) fn bit_length(text: &[u8]) -> usize {
    8 * text.len()
}

pub(crate) fn length_utf8(text: &[u8]) -> usize {
    match text.is_ascii() {
        true => text.len(),
        false => chars(text).count(),
    }
}

pub(crate) fn ascii(text: &[u8]) -> usize {
    text.first().map_or(0, |first| usize::from(*first))
}

pub(crate) fn strcmp(collation: Collation, a: &[u8], b: &[u8]) -> i64 {
    collation.compare(a, b) as i64
}

/// LOWER and UPPER of a binary string, which has no case.
pub(crate) fn same(text: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(text);
}

/// Appends a part of a result that may be much longer than the arguments.
fn append(cx: &mut EvalContext, part: &[u8], out: &mut Vec<u8>) -> Result<()> {
    cx.meter.reserve(part.len())?;
    cx.meter.work(1 + part.len())?;

    out.extend_from_slice(part);
    Ok(())
}

pub(crate) fn concat(
    cx: &mut EvalContext,
    parts: Rest<'_, &'static [u8]>,
    out: &mut Vec<u8>,
) -> Result<Option<()>> {
    if parts.iter().any(|part| part.is_none()) {
        return Ok(None);
    }

    concat_ws(cx, b"", parts, out).map(Some)
}

/// It skips the parts that are NULL.
pub(crate) fn concat_ws(
    cx: &mut EvalContext,
    separator: &[u8],
    parts: Rest<'_, &'static [u8]>,
    out: &mut Vec<u8>,
) -> Result<()> {
    for (index, part) in parts.iter().flatten().enumerate() {
        if index > 0 {
            append(cx, separator, out)?;
        }
        append(cx, part, out)?;
    }
    Ok(())
}

/// Returns the item with this number, counted from 1.
pub(crate) fn elt(number: i64, items: Rest<'_, &'static [u8]>, out: &mut Vec<u8>) -> Option<()> {
    let index = usize::try_from(number).ok()?.checked_sub(1)?;

    out.extend_from_slice(items.get(index)?);
    Some(())
}

/// It compares bytes under every collation.
pub(crate) fn replace(
    cx: &mut EvalContext,
    text: &[u8],
    old: &[u8],
    new: &[u8],
    out: &mut Vec<u8>,
) -> Result<()> {
    let mut copied = 0;

    if !old.is_empty() {
        for start in memmem::find_iter(text, old) {
            append(cx, &text[copied..start], out)?;
            append(cx, new, out)?;
            copied = start + old.len();
        }
    }
    append(cx, &text[copied..], out)
}

pub(crate) fn space(cx: &mut EvalContext, count: i64, out: &mut Vec<u8>) -> Result<Option<()>> {
    if count > PACKET_BYTES_MAX {
        let message = format!(
            "Result of space() was larger than max_allowed_packet ({PACKET_BYTES_MAX}) - truncated"
        );
        return cx.tolerate(Error::sql(code::PACKET_OVERFLOW, message), None);
    }
    if count > BLOB_BYTES_MAX {
        return Ok(None);
    }

    let count = count.max(0) as usize;
    cx.meter.reserve(count)?;
    cx.meter.work(count)?;
    out.resize(out.len() + count, b' ');
    Ok(Some(()))
}

pub(crate) fn hex_int(bits: u64, out: &mut Vec<u8>) {
    push_display(out, format_args!("{bits:X}"));
}

pub(crate) fn hex(cx: &mut EvalContext, bytes: &[u8], out: &mut Vec<u8>) -> Result<()> {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";

    cx.meter.reserve(2 * bytes.len())?;
    for byte in bytes {
        out.push(DIGITS[usize::from(byte / 16)]);
        out.push(DIGITS[usize::from(byte % 16)]);
    }
    Ok(())
}

pub(crate) fn ltrim(text: &[u8], out: &mut Vec<u8>) {
    let spaces = text.iter().take_while(|byte| **byte == b' ').count();

    out.extend_from_slice(&text[spaces..]);
}

pub(crate) fn rtrim(text: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(without_final_spaces(text));
}

pub(crate) fn reverse(text: &[u8], out: &mut Vec<u8>) {
    out.extend(text.iter().rev());
}

pub(crate) fn reverse_utf8(text: &[u8], out: &mut Vec<u8>) {
    let start = out.len();

    // The bytes of each character are reversed twice.
    for character in chars(text) {
        let character_start = out.len();
        push_char(out, character);
        out[character_start..].reverse();
    }
    out[start..].reverse();
}

/// Returns the part of a range that a string of `count` units has. It is empty if the range starts
/// before the string.
fn clamp(range: Range<i64>, count: usize) -> Range<usize> {
    let start = usize::try_from(range.start).unwrap_or(count).min(count);
    let end = (range.end.max(0) as usize).clamp(start, count);

    start..end
}

/// Positions count from 1, or from the end if they are negative. Position 0 is before the string.
fn substring_range(position: i64, length: Omittable<i64>, count: usize) -> Range<usize> {
    let start = match position < 0 {
        true => position + count as i64,
        false => position - 1,
    };

    clamp(start..start.saturating_add(length.or(i64::MAX)), count)
}

fn right_range(length: i64, count: usize) -> Range<usize> {
    count - length.clamp(0, count as i64) as usize..count
}

/// Appends the characters in the range that `select` computes from their count.
fn append_chars(text: &[u8], select: impl FnOnce(usize) -> Range<usize>, out: &mut Vec<u8>) {
    if text.is_ascii() {
        return out.extend_from_slice(&text[select(text.len())]);
    }

    let range = select(chars(text).count());
    for character in chars(text).take(range.end).skip(range.start) {
        push_char(out, character);
    }
}

pub(crate) fn substring(text: &[u8], position: i64, length: Omittable<i64>, out: &mut Vec<u8>) {
    out.extend_from_slice(&text[substring_range(position, length, text.len())]);
}

pub(crate) fn substring_utf8(
    text: &[u8],
    position: i64,
    length: Omittable<i64>,
    out: &mut Vec<u8>,
) {
    append_chars(text, |count| substring_range(position, length, count), out);
}

pub(crate) fn right(text: &[u8], length: i64, out: &mut Vec<u8>) {
    out.extend_from_slice(&text[right_range(length, text.len())]);
}

pub(crate) fn right_utf8(text: &[u8], length: i64, out: &mut Vec<u8>) {
    append_chars(text, |count| right_range(length, count), out);
}

/// Unicode's simple mapping, which never makes several characters of one: `ß` stays.
fn to_upper(character: char) -> char {
    let shifted = |distance| char::from_u32(u32::from(character) + distance);

    // The full mapping of these Greek letters has two characters, and the simple one has one.
    let upper = match character {
        'ᾀ'..='ᾇ' | 'ᾐ'..='ᾗ' | 'ᾠ'..='ᾧ' => shifted(8),
        'ᾳ' | 'ῃ' | 'ῳ' => shifted(9),
        _ if character.to_uppercase().len() == 1 => character.to_uppercase().next(),
        _ => None,
    };
    upper.unwrap_or(character)
}

fn to_lower(character: char) -> char {
    character.to_lowercase().next().unwrap_or(character)
}

fn change_case(charset: Charset, text: &[u8], change: fn(char) -> char, out: &mut Vec<u8>) {
    for character in chars(text) {
        match charset == Charset::Gbk && GBK_CASELESS.contains(character) {
            true => push_char(out, character),
            false => push_char(out, change(character)),
        }
    }
}

pub(crate) fn lower_utf8(charset: &ArgCharset, text: &[u8], out: &mut Vec<u8>) {
    match text.is_ascii() {
        true => out.extend(text.iter().map(u8::to_ascii_lowercase)),
        false => change_case(charset.0, text, to_lower, out),
    }
}

pub(crate) fn upper_utf8(charset: &ArgCharset, text: &[u8], out: &mut Vec<u8>) {
    match text.is_ascii() {
        true => out.extend(text.iter().map(u8::to_ascii_uppercase)),
        false => change_case(charset.0, text, to_upper, out),
    }
}

fn cannot_convert(text: &[u8], from: &str, to: &str) -> Error {
    const SHOWN_BYTES: usize = 6;

    let mut shown = String::new();
    for byte in text.iter().take(SHOWN_BYTES) {
        match byte.is_ascii() {
            true => shown.push(char::from(*byte)),
            false => shown += &format!("\\x{byte:02X}"),
        }
    }
    if text.len() > SHOWN_BYTES {
        shown += "...";
    }

    let message = format!("Cannot convert string '{shown}' from {from} to {to}");
    Error::sql(code::CANNOT_CONVERT, message)
}

/// Returns the bytes of a text in its character set. TiDB stores every text as UTF-8, except that
/// it does not convert latin1.
pub(crate) fn to_binary(charset: &ArgCharset, text: &[u8], out: &mut Vec<u8>) -> Result<()> {
    match charset.0 {
        Charset::Gbk => {
            let encoded = encode_gbk(text).ok_or_else(|| cannot_convert(text, "utf8mb4", "gbk"))?;
            out.extend(encoded);
        }
        _ => out.extend_from_slice(text),
    }
    Ok(())
}

/// Inverts [`to_binary`].
pub(crate) fn from_binary(result: &FieldType, bytes: &[u8], out: &mut Vec<u8>) -> Result<()> {
    let invalid = |charset| cannot_convert(bytes, "binary", charset);

    match result.charset {
        Charset::Gbk => out.extend(decode_gbk(bytes).ok_or_else(|| invalid("gbk"))?.bytes()),
        Charset::Ascii if !bytes.is_ascii() => return Err(invalid("ascii")),
        Charset::Utf8 if std::str::from_utf8(bytes).is_err() => return Err(invalid("utf8mb4")),
        _ => out.extend_from_slice(bytes),
    }
    Ok(())
}
