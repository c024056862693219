//! LIKE, and regular expressions in the syntax of Go, which TiDB uses.

use regex::{Captures, Regex, RegexBuilder};
use sql_types::collation::to_utf8;
use sql_types::{Context, Error, EvalType, Result, code};
use tipb::ScalarFuncSig as Sig;

use super::like::Pattern;
use crate::call::{Call, Prepared, Row};
use crate::expr::Expr;
use crate::types::{Arg as _, Int, Output, Str};

/// The limit of a compiled pattern. Matching takes time in proportion to it and to the text.
const COMPILED_BYTES_MAX: usize = 2 << 20;
const PATTERN_BYTES_MAX: usize = 64 << 10;

fn failed(reason: impl std::fmt::Display) -> Error {
    Error::sql(code::REGEXP, format!("Got error '{reason}' from regexp"))
}

/// Returns whether the text after a brace completes a repetition.
fn is_repetition(rest: &str) -> bool {
    let after = rest.trim_start_matches(|it: char| it.is_ascii_digit());
    let end = after
        .strip_prefix(',')
        .unwrap_or(after)
        .trim_start_matches(|it: char| it.is_ascii_digit());
    after.len() < rest.len() && end.starts_with('}')
}

/// Takes the text up to `end`, and `end` too.
fn take_until<'a>(rest: &mut std::str::Chars<'a>, end: &str) -> &'a str {
    let (taken, after) = rest.as_str().split_once(end).unwrap_or((rest.as_str(), ""));
    *rest = after.chars();
    taken
}

/// Rewrites a pattern for the `regex` crate: Go's classes are ASCII, and it has fewer operators.
fn translate(pattern: &str) -> String {
    // The length of `out` after the bracket that has opened the current class.
    let (mut out, mut rest, mut class) = (String::new(), pattern.chars(), None);
    while let Some(next) = rest.next() {
        match (next, class) {
            ('\\', _) => match rest.next() {
                Some(it @ ('d' | 'D' | 'w' | 'W' | 's' | 'S')) => {
                    out += if it.is_uppercase() { "[^" } else { "[" };
                    out += match it {
                        'd' | 'D' => "0-9]",
                        'w' | 'W' => "0-9A-Za-z_]",
                        _ => r"\t\n\f\r ]",
                    };
                }
                Some(it @ ('b' | 'B')) if class.is_none() => out += &format!(r"(?-u:\{it})"),
                Some('Q') => out += &regex::escape(take_until(&mut rest, r"\E")),
                Some(it @ ('p' | 'P' | 'x')) if rest.as_str().starts_with('{') => {
                    out += &format!(r"\{it}{}}}", take_until(&mut rest, "}"))
                }
                Some(it @ ('<' | '>')) => out.push(it),
                other => out.extend(['\\'].into_iter().chain(other)),
            },
            ('[', None) => {
                out.push(next);
                class = Some(out.len());
            }
            ('[', _) if rest.as_str().starts_with(':') && rest.as_str().contains(":]") => {
                out += &format!("[{}:]", take_until(&mut rest, ":]"))
            }
            (']', Some(start)) if !matches!(&out[start..], "" | "^") => {
                out.push(next);
                class = None;
            }
            ('[' | ']' | '&' | '~', Some(_)) => out.extend(['\\', next]),
            ('-', Some(_)) if out.ends_with('-') => out += r"\x2d",
            ('{', None) if !is_repetition(rest.as_str()) => out += r"\{",
            _ => out.push(next),
        }
    }
    out
}

fn compile(pattern: &[u8], match_type: &[u8], ignores_case: bool) -> Result<Regex> {
    match pattern.len() {
        0 => return Err(failed("Empty pattern is invalid")),
        PATTERN_BYTES_MAX.. => return Err(failed("The pattern is too long")),
        _ => {}
    }
    let mut builder = RegexBuilder::new(&translate(std::str::from_utf8(pattern).map_err(failed)?));
    builder
        .case_insensitive(ignores_case)
        .size_limit(COMPILED_BYTES_MAX);
    for option in match_type {
        match option {
            b'i' | b'c' => builder.case_insensitive(*option == b'i'),
            b'm' => builder.multi_line(true),
            b's' => builder.dot_matches_new_line(true),
            _ => return Err(failed("Invalid match type")),
        };
    }
    builder.build().map_err(failed)
}

/// Adapts a function of a text, a pattern, the arguments `between`, and a match type.
fn with_regex<R: Output + 'static>(
    call: Call,
    between: &[Option<EvalType>],
    f: fn(&Context, &str, &Regex, Row<'_>) -> Result<R>,
) -> Result<Expr> {
    let types = [&[Str::TYPE; 2], between, &[Str::TYPE]].concat();
    let (ignores_case, last, mut prepared) = (
        call.field_type.collation.ignores_case(),
        types.len() - 1,
        Prepared::new(),
    );
    call.takes(2.., &types, &[])?.nullable(move |cx, row| {
        if row.get(1, Str).is_none() {
            return Ok(None);
        }
        let (pattern, match_type) = (row.at(1, Str), row.get(last, Str).unwrap_or_default());
        let regex = prepared.get([pattern, match_type], || {
            compile(pattern, match_type, ignores_case)
        })?;
        (!row.has_null())
            .then(|| f(cx, &to_utf8(row.at(0, Str)), regex, row))
            .transpose()
    })
}

/// Returns the byte offset of a position in characters, which counts from 1.
fn offset_of(text: &str, position: Option<i64>) -> Result<usize> {
    let found = match position.unwrap_or(1) {
        ..1 => None,
        1 => Some(0),
        position => text
            .char_indices()
            .nth(position as usize - 1)
            .map(|it| it.0),
    };
    found.ok_or_else(|| failed("Index out of bounds in regular expression search"))
}

/// Returns the bytes of the match at the position and the occurrence in the arguments 2 and 3.
fn find(text: &str, regex: &Regex, row: Row<'_>) -> Result<Option<std::ops::Range<usize>>> {
    let (start, occurrence) = (
        offset_of(text, row.get(2, Int))?,
        row.get(3, Int).unwrap_or(1).max(1),
    );
    let found = regex.find_iter(&text[start..]).nth(occurrence as usize - 1);
    Ok(found.map(|it| start + it.start()..start + it.end()))
}

fn instr(_: &Context, text: &str, regex: &Regex, row: Row<'_>) -> Result<usize> {
    let offset = match (row.get(4, Int).unwrap_or(0), find(text, regex, row)?) {
        (0, found) => found.map(|it| it.start),
        (1, found) => found.map(|it| it.end),
        _ => {
            return Err(failed(
                "Incorrect arguments to regexp_instr: return_option must be 1 or 0",
            ));
        }
    };
    Ok(offset.map_or(0, |it| text[..it].chars().count() + 1))
}

/// Appends a replacement, in which a backslash and a digit stand for a group.
fn expand(
    cx: &Context,
    replacement: &[u8],
    groups: &Captures<'_>,
    out: &mut Vec<u8>,
) -> Result<()> {
    let mut rest = replacement.iter();
    while let Some(byte) = rest.next() {
        match if *byte == b'\\' {
            (true, rest.next())
        } else {
            (false, Some(byte))
        } {
            (true, Some(digit @ b'0'..=b'9')) => {
                let group = groups.iter().nth((digit - b'0').into());
                let group = group.ok_or_else(|| failed("Substitution number is out of range"))?;
                out.extend(group.map_or("", |it| it.as_str()).bytes());
            }
            (_, literal) => out.extend(literal),
        }
        cx.check_size(out.len())?;
    }
    Ok(())
}

fn replace(cx: &Context, text: &str, regex: &Regex, row: Row<'_>) -> Result<Vec<u8>> {
    let (before, text) = text.split_at(offset_of(text, row.get(3, Int))?);
    let (skipped, count) = match row.get(4, Int).unwrap_or(0) {
        0 => (0, usize::MAX),
        occurrence => (occurrence.max(1) as usize - 1, 1),
    };
    let (mut out, mut copied) = (Vec::from(before), 0);
    for groups in regex.captures_iter(text).skip(skipped).take(count) {
        out.extend(text[copied..groups.get_match().start()].bytes());
        expand(cx, row.get(2, Str).unwrap_or_default(), &groups, &mut out)?;
        copied = groups.get_match().end();
    }
    out.extend(text[copied..].bytes());
    Ok(out)
}

pub(super) fn build(call: Call) -> Result<Expr> {
    let (collation, mut prepared) = (call.field_type.collation, Prepared::new());
    match call.sig {
        Sig::LikeSig => call.ternary((Str, Str, Int), move |_, text, pattern, escape| {
            let parse = || Ok(Pattern::new(pattern, escape as u8, collation));
            Ok(prepared
                .get([pattern, &[escape as u8]], parse)?
                .matches(text))
        }),
        Sig::RegexpLikeSig => with_regex(call, &[], |_, text, regex, _| Ok(regex.is_match(text))),
        Sig::RegexpInStrSig => with_regex(call, &[Int::TYPE; 3], instr),
        Sig::RegexpSubstrSig => with_regex(call, &[Int::TYPE; 2], |_, text, regex, row| {
            Ok(find(text, regex, row)?.map(|it| text[it].to_owned()))
        }),
        Sig::RegexpReplaceSig => with_regex(call, &[Str::TYPE, Int::TYPE, Int::TYPE], replace),
        _ => super::time::build(call),
    }
}
