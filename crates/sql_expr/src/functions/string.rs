//! The string functions. The UTF8 signatures count characters, and the others bytes.

use std::ops::Range;

use memchr::memmem;
use sql_types::collation::{Charset, chars, decode_gbk, encode_gbk, without_final_spaces};
use sql_types::{Context, Error, EvalType, Result, code};
use tipb::ScalarFuncSig as Sig;

use super::compare::field;
use crate::call::Call;
use crate::expr::Expr;
use crate::types::{Arg as _, Int, Str};

/// The longest result of SPACE.
const BLOB_BYTES_MAX: i64 = 16 << 20;
/// The default of `max_allowed_packet`, which TiDB does not send.
const PACKET_BYTES_MAX: i64 = 64 << 20;
/// The letters whose other case GBK lacks.
const GBK_CASELESS: &str = "àáèéêìíòóùúüāēěīńňōūǎǐǒǔǖǘǚǜⅪⅫ";

/// Returns the bytes or the characters in the range that `select` computes from their count.
fn slice(text: &[u8], is_utf8: bool, select: impl Fn(i64) -> Range<i64>) -> Vec<u8> {
    let within = |count: usize| {
        let Range { start, end } = select(count as i64);
        let start = usize::try_from(start).unwrap_or(count).min(count);
        start..(end.max(0) as usize).clamp(start, count)
    };
    if !is_utf8 || text.is_ascii() {
        return text[within(text.len())].to_vec();
    }
    let range = within(chars(text).count());
    String::from_iter(chars(text).take(range.end).skip(range.start)).into()
}

fn substring(call: Call, is_utf8: bool) -> Result<Expr> {
    call.takes(2.., &[Str::TYPE, Int::TYPE, Int::TYPE], &[])?
        .variadic(move |_, row| {
            let (position, length) = (row.at(1, Int), row.get(2, Int).unwrap_or(i64::MAX));
            Ok(slice(row.at(0, Str), is_utf8, |count| {
                let start = if position < 0 {
                    position + count
                } else {
                    position - 1
                };
                start..start.saturating_add(length)
            }))
        })
}

fn right(call: Call, is_utf8: bool) -> Result<Expr> {
    call.binary((Str, Int), move |_, text, length| {
        Ok(slice(text, is_utf8, |count| {
            count - length.clamp(0, count)..count
        }))
    })
}

fn join<'a>(
    cx: &Context,
    separator: &[u8],
    parts: impl Iterator<Item = &'a [u8]>,
) -> Result<Vec<u8>> {
    let mut joined = Vec::new();
    for (number, part) in parts.enumerate() {
        joined.extend_from_slice(if number > 0 { separator } else { &[] });
        joined.extend_from_slice(part);
        cx.check_size(joined.len())?;
    }
    Ok(joined)
}

fn replace(cx: &mut Context, text: &[u8], old: &[u8], new: &[u8]) -> Result<Vec<u8>> {
    let (matches, mut start) = (
        memmem::find_iter(text, old).take_while(|_| !old.is_empty()),
        0,
    );
    let between = |end: usize| &text[std::mem::replace(&mut start, end + old.len())..end];
    join(cx, new, matches.chain([text.len()]).map(between))
}

fn space(cx: &mut Context, count: i64) -> Result<Option<Vec<u8>>> {
    if count > PACKET_BYTES_MAX {
        let text = format!(
            "Result of space() was larger than max_allowed_packet ({PACKET_BYTES_MAX}) - truncated"
        );
        return cx.tolerate(Error::sql(code::PACKET_OVERFLOW, text), None);
    }
    Ok((count <= BLOB_BYTES_MAX).then(|| vec![b' '; count.max(0) as usize]))
}

/// Unicode's simple mapping, which never makes several characters of one.
fn upper(it: char) -> char {
    let shifted = |by| char::from_u32(u32::from(it) + by);
    let mapped = match it {
        'ᾀ'..='ᾇ' | 'ᾐ'..='ᾗ' | 'ᾠ'..='ᾧ' => shifted(8),
        'ᾳ' | 'ῃ' | 'ῳ' => shifted(9),
        _ => it
            .to_uppercase()
            .next()
            .filter(|_| it.to_uppercase().len() == 1),
    };
    mapped.unwrap_or(it)
}

fn change_case(call: Call, change: fn(char) -> char) -> Result<Expr> {
    let is_gbk = call.arg_type(0)?.charset == Charset::Gbk;
    let change = move |it| {
        if is_gbk && GBK_CASELESS.contains(it) {
            it
        } else {
            change(it)
        }
    };
    call.unary(Str, move |_, text| {
        Ok(String::from_iter(chars(text).map(change)))
    })
}

fn cannot_convert(text: &[u8], direction: &str) -> Error {
    let shown = text.iter().take(6).map(|it| match it.is_ascii() {
        true => char::from(*it).to_string(),
        false => format!("\\x{it:02X}"),
    });
    let shown = String::from_iter(shown) + if text.len() > 6 { "..." } else { "" };
    Error::sql(
        code::CANNOT_CONVERT,
        format!("Cannot convert string '{shown}' from {direction}"),
    )
}

fn from_binary(bytes: &[u8], charset: Charset) -> Result<Vec<u8>> {
    let failed = |name| cannot_convert(bytes, &format!("binary to {name}"));
    match charset {
        Charset::Gbk => decode_gbk(bytes)
            .map(Vec::from)
            .ok_or_else(|| failed("gbk")),
        Charset::Ascii if !bytes.is_ascii() => Err(failed("ascii")),
        Charset::Utf8 if std::str::from_utf8(bytes).is_err() => Err(failed("utf8mb4")),
        _ => Ok(bytes.to_vec()),
    }
}

pub(super) fn build(call: Call) -> Result<Expr> {
    let (collation, charset) = (call.field_type.collation, call.field_type.charset);
    match call.sig {
        Sig::Length | Sig::CharLength => call.map(Str, |it| it.len()),
        Sig::BitLength => call.map(Str, |it| it.len() * 8),
        Sig::CharLengthUTF8 => call.map(Str, |it| chars(it).count()),
        Sig::ASCII => call.map(Str, |it| usize::from(*it.first().unwrap_or(&0))),
        Sig::Concat => call
            .takes(1.., &[], &[Str::TYPE])?
            .variadic(|cx, row| join(cx, b"", row.rest(0, Str).flatten())),
        Sig::ConcatWS => call.takes(1.., &[], &[Str::TYPE])?.nullable(|cx, row| {
            row.get(0, Str)
                .map(|separator| join(cx, separator, row.rest(1, Str).flatten()))
                .transpose()
        }),
        Sig::Elt => call
            .takes(1.., &[Int::TYPE], &[Str::TYPE])?
            .nullable(|_, row| {
                let number = row.get(0, Int).filter(|it| *it > 0);
                Ok(number
                    .and_then(|it| row.get(it as usize, Str))
                    .map(<[u8]>::to_vec))
            }),
        Sig::FieldInt => field(call, EvalType::Int),
        Sig::FieldReal => field(call, EvalType::Real),
        Sig::FieldString => field(call, EvalType::String),
        Sig::HexIntArg => call.map(Int, |it| format!("{it:X}")),
        Sig::HexStrArg => call.map(Str, |it| hex::encode_upper(it)),
        Sig::LTrim => call.map(Str, |it| {
            Vec::from_iter(it.iter().copied().skip_while(|it| *it == b' '))
        }),
        Sig::RTrim => call.map(Str, |it| without_final_spaces(it).to_vec()),
        Sig::LowerUTF8 => change_case(call, |it| it.to_lowercase().next().unwrap_or(it)),
        Sig::UpperUTF8 => change_case(call, upper),
        Sig::Replace => call.ternary((Str, Str, Str), replace),
        Sig::Reverse => call.map(Str, |it| Vec::from_iter(it.iter().rev().copied())),
        Sig::ReverseUTF8 => call.map(Str, |it| {
            String::from_iter(Vec::from_iter(chars(it)).iter().rev())
        }),
        Sig::Right => right(call, false),
        Sig::RightUTF8 => right(call, true),
        Sig::Substring2Args | Sig::Substring3Args => substring(call, false),
        Sig::Substring2ArgsUTF8 | Sig::Substring3ArgsUTF8 => substring(call, true),
        Sig::Space => call.unary(Int, space),
        Sig::Strcmp => call.binary(
            (Str, Str),
            move |_, a, b| Ok(collation.compare(a, b) as i64),
        ),
        Sig::ToBinary if call.arg_type(0)?.charset == Charset::Gbk => call.unary(Str, |_, it| {
            encode_gbk(it).ok_or_else(|| cannot_convert(it, "utf8mb4 to gbk"))
        }),
        Sig::ToBinary | Sig::Lower | Sig::Upper => call.map(Str, |it| it.to_vec()),
        Sig::FromBinary => call.unary(Str, move |_, it| from_binary(it, charset)),
        _ => super::pattern::build(call),
    }
}
