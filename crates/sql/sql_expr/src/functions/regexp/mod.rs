//! The functions of regular expressions. Positions count characters from 1.
//!
//! A search sees only the text from its position on, so `^` matches there.

mod costs;
mod engine;
mod go_syntax;

use std::borrow::Cow;
use std::ops::Range;

use engine::{Flags, Regex, failed};
use sql_types::collation::to_utf8;
use sql_types::field_type::tp;
use sql_types::{FieldType, Meter, Result, Value};
use tipb::ScalarFuncSig;

use crate::cache::Cache;
use crate::call::Call;
use crate::context::EvalContext;
use crate::expr::Expr;
use crate::params::{Binder, NodeState, Omittable, Param, Row};

/// The bytes that a replacement character has more than the invalid byte for which it stands.
const REPLACEMENT_SURPLUS: usize = char::REPLACEMENT_CHARACTER.len_utf8() - 1;

/// The text that is searched. Go matches an invalid byte as U+FFFD, but returns the byte itself: in
/// the latin1 text `Caf\xe9`, replacing `C` with `K` gives `Kaf\xe9`.
struct Subject<'a> {
    bytes: &'a [u8],
    text: Cow<'a, str>,
    /// Where `text` has a replacement for an invalid byte.
    replacements: Vec<usize>,
}

impl<'a> Subject<'a> {
    fn new(bytes: &'a [u8], meter: &mut Meter) -> Result<Subject<'a>> {
        let mut replacements = Vec::new();
        let mut offset = 0;

        for chunk in bytes.utf8_chunks() {
            offset += chunk.valid().len();
            for _ in chunk.invalid() {
                meter.reserve(2 * size_of::<usize>())?;
                replacements.push(offset);
                offset += 1 + REPLACEMENT_SURPLUS;
            }
        }

        Ok(Subject {
            bytes,
            text: to_utf8(bytes),
            replacements,
        })
    }

    /// Returns the bytes of a range of `text`.
    fn bytes_of(&self, range: Range<usize>) -> &'a [u8] {
        let original = |offset: usize| {
            let replaced = self.replacements.partition_point(|start| *start < offset);
            offset - replaced * REPLACEMENT_SURPLUS
        };

        &self.bytes[original(range.start)..original(range.end)]
    }

    /// Returns the offset in `text` of a position. Even an empty text has the position 1.
    fn offset_of(&self, position: i64) -> Result<usize> {
        let offset = match position {
            ..1 => None,
            1 => Some(0),
            _ => {
                let mut offsets = self.text.char_indices().map(|(offset, _)| offset);
                offsets.nth(position as usize - 1)
            }
        };

        offset.ok_or_else(|| failed("Index out of bounds in regular expression search"))
    }
}

/// Finds one match after the other. Their offsets count from `start`.
struct Matches<'a> {
    regex: &'a mut Regex,
    subject: &'a Subject<'a>,
    start: usize,
    /// The subject from `start` on.
    text: &'a str,
    last_end: Option<usize>,
}

impl<'a> Matches<'a> {
    fn new(regex: &'a mut Regex, subject: &'a Subject<'a>, start: usize) -> Matches<'a> {
        Matches {
            regex,
            subject,
            start,
            text: &subject.text[start..],
            last_end: None,
        }
    }

    /// An empty match directly after another match does not count.
    fn next(&mut self, meter: &mut Meter) -> Result<Option<Range<usize>>> {
        let from = self.last_end.unwrap_or(0);
        let mut found = self.regex.find(self.text, from, meter)?;

        if self.last_end.is_some() && found == Some(from..from) {
            if from == self.text.len() {
                return Ok(None);
            }
            let next_char = self.text.ceil_char_boundary(from + 1);
            found = self.regex.find(self.text, next_char, meter)?;
        }

        self.last_end = found.as_ref().map(|found| found.end).or(self.last_end);
        Ok(found)
    }

    /// Returns the match with this number. A number below 1 counts as 1.
    fn nth(&mut self, occurrence: i64, meter: &mut Meter) -> Result<Option<Range<usize>>> {
        for _ in 1..occurrence {
            if self.next(meter)?.is_none() {
                return Ok(None);
            }
        }

        self.next(meter)
    }

    /// Appends the replacement for a match. In it, `\0` to `\9` stand for groups, and a backslash
    /// makes any other byte a literal.
    fn expand(
        &mut self,
        mut replacement: &[u8],
        found: Range<usize>,
        meter: &mut Meter,
        out: &mut Vec<u8>,
    ) -> Result<()> {
        while let Some(byte) = replacement.split_off(..1) {
            let part = match byte {
                b"\\" => match replacement.split_off(..1).unwrap_or_default() {
                    [digit @ b'0'..=b'9'] => self.group(digit - b'0', found.clone(), meter)?,
                    escaped => escaped,
                },
                _ => byte,
            };

            meter.reserve(part.len())?;
            meter.work(1 + part.len())?;
            out.extend_from_slice(part);
        }
        Ok(())
    }

    /// Returns the bytes of a group of a match. They are empty if the group has not matched.
    fn group(&mut self, number: u8, found: Range<usize>, meter: &mut Meter) -> Result<&'a [u8]> {
        let range = match usize::from(number) {
            0 => found,
            number if number >= self.regex.group_count() => {
                return Err(failed("Substitution number is out of range"));
            }
            number => {
                let group = self
                    .regex
                    .groups(self.text, found, meter)?
                    .get_group(number);
                group.map_or(0..0, |span| span.range())
            }
        };

        let in_subject = self.start + range.start..self.start + range.end;
        Ok(self.subject.bytes_of(in_subject))
    }
}

/// The arguments that all functions share, as one parameter: the first two, and the last.
pub(crate) struct Search<'a> {
    text: Option<&'a [u8]>,
    pattern: &'a [u8],
    match_type: Option<&'a [u8]>,
}

impl Param for Search<'static> {
    type Item<'a> = Search<'a>;
    type Bound = [usize; 3];

    fn bind(binder: &mut Binder) -> Result<[usize; 3]> {
        let call = &mut binder.call;
        call.arg_type(1)?;

        // The match type moves to the third place, before the arguments that may be omitted.
        let full_count = match call.signature {
            ScalarFuncSig::RegexpLikeSig => 3,
            ScalarFuncSig::RegexpSubstrSig => 5,
            _ => 6,
        };
        if call.args.len() < full_count {
            let text_type = FieldType::new(tp::VARCHAR.into())?;
            call.args
                .push(Expr::constant(text_type, &Value::String(b"".into())));
        }
        call.args[2..].rotate_right(1);

        let mut next_string = || <&[u8]>::bind(binder);
        Ok([next_string()?, next_string()?, next_string()?])
    }

    fn read<'a>(indexes: &'a mut [usize; 3], row: &mut Row<'a>) -> Option<Search<'a>> {
        let [text, pattern, match_type] = indexes.each_mut().map(|index| <&[u8]>::read(index, row));

        Some(Search {
            text,
            pattern: pattern?,
            match_type,
        })
    }
}

/// An integer argument that may be omitted, or be NULL.
type Setting = Omittable<Option<i64>>;

/// The last pattern of a call.
pub(crate) struct Regexp {
    ignores_case: bool,
    compiled: Cache<Regex>,
    /// What the meter counts for the automata of that pattern.
    automata_bytes: usize,
}

impl NodeState for Regexp {
    fn new(call: &mut Call) -> Result<Regexp> {
        Ok(Regexp {
            ignores_case: call.field_type.collation.ignores_case(),
            compiled: Cache::default(),
            automata_bytes: 0,
        })
    }
}

fn compile(
    pattern: &[u8],
    match_type: &[u8],
    mut flags: Flags,
    meter: &mut Meter,
) -> Result<Regex> {
    if pattern.is_empty() {
        return Err(failed("Empty pattern is invalid"));
    }

    for option in match_type {
        match option {
            b'i' => flags.ignores_case = true,
            b'c' => flags.ignores_case = false,
            b'm' => flags.is_multi_line = true,
            b's' => flags.dot_matches_newline = true,
            _ => return Err(failed("Invalid match type")),
        }
    }

    Regex::new(std::str::from_utf8(pattern).map_err(failed)?, flags, meter)
}

impl Regexp {
    /// Compiles the pattern and calls `search`. TiDB compiles it even if another argument is NULL,
    /// so `NULL REGEXP '('` is an error.
    fn run<T>(
        &mut self,
        meter: &mut Meter,
        args: Search<'_>,
        search: impl FnOnce(&mut Regex, &Subject<'_>, &mut Meter) -> Result<Option<T>>,
    ) -> Result<Option<T>> {
        let match_type = args.match_type.unwrap_or_default();
        let flags = Flags {
            ignores_case: self.ignores_case,
            ..Flags::default()
        };
        let regex = self
            .compiled
            .get(meter, args.pattern, match_type, |meter| {
                compile(args.pattern, match_type, flags, meter)
            })?;

        let result = match args.text.filter(|_| args.match_type.is_some()) {
            Some(text) => Subject::new(text, meter).and_then(|text| search(regex, &text, meter)),
            None => Ok(None),
        };

        meter.retain(&mut self.automata_bytes, regex.automata_bytes());
        result
    }

    pub(crate) fn like(&mut self, cx: &mut EvalContext, args: Search<'_>) -> Result<Option<bool>> {
        self.run(&mut cx.meter, args, |regex, subject, meter| {
            regex.is_match(&subject.text, meter).map(Some)
        })
    }

    /// Returns the position of a match, or of what follows it. Without a match it returns 0.
    pub(crate) fn instr(
        &mut self,
        cx: &mut EvalContext,
        args: Search<'_>,
        position: Setting,
        occurrence: Setting,
        return_option: Setting,
    ) -> Result<Option<usize>> {
        let settings = (
            position.or(Some(1)),
            occurrence.or(Some(1)),
            return_option.or(Some(0)),
        );

        self.run(&mut cx.meter, args, |regex, subject, meter| {
            let (Some(position), Some(occurrence), Some(return_option)) = settings else {
                return Ok(None);
            };

            let found = find(regex, subject, position, occurrence, meter)?;
            let offset = match return_option {
                0 => found.map(|found| found.start),
                1 => found.map(|found| found.end),
                _ => {
                    return Err(failed(
                        "Incorrect arguments to regexp_instr: return_option must be 1 or 0",
                    ));
                }
            };

            let position_at = |offset: usize| subject.text[..offset].chars().count() + 1;
            Ok(Some(offset.map_or(0, position_at)))
        })
    }

    pub(crate) fn substr(
        &mut self,
        cx: &mut EvalContext,
        args: Search<'_>,
        position: Setting,
        occurrence: Setting,
        out: &mut Vec<u8>,
    ) -> Result<Option<()>> {
        let settings = position.or(Some(1)).zip(occurrence.or(Some(1)));

        self.run(&mut cx.meter, args, |regex, subject, meter| {
            let Some((position, occurrence)) = settings else {
                return Ok(None);
            };

            let found = find(regex, subject, position, occurrence, meter)?;
            Ok(found.map(|found| out.extend_from_slice(subject.bytes_of(found))))
        })
    }

    /// The occurrence 0, which is the default, replaces all matches.
    pub(crate) fn replace(
        &mut self,
        cx: &mut EvalContext,
        args: Search<'_>,
        replacement: Option<&[u8]>,
        position: Setting,
        occurrence: Setting,
        out: &mut Vec<u8>,
    ) -> Result<Option<()>> {
        let settings = (replacement, position.or(Some(1)), occurrence.or(Some(0)));

        self.run(&mut cx.meter, args, |regex, subject, meter| {
            let (Some(replacement), Some(position), Some(occurrence)) = settings else {
                return Ok(None);
            };
            let start = subject.offset_of(position)?;
            let mut matches = Matches::new(regex, subject, start);

            let mut copied = 0;
            while let Some(found) = matches.nth(occurrence, meter)? {
                out.extend_from_slice(subject.bytes_of(copied..start + found.start));
                copied = start + found.end;
                matches.expand(replacement, found, meter, out)?;

                if occurrence != 0 {
                    break;
                }
            }

            out.extend_from_slice(subject.bytes_of(copied..subject.text.len()));
            Ok(Some(()))
        })
    }
}

/// Returns where an occurrence at or after a position is in the whole text.
fn find(
    regex: &mut Regex,
    subject: &Subject<'_>,
    position: i64,
    occurrence: i64,
    meter: &mut Meter,
) -> Result<Option<Range<usize>>> {
    let start = subject.offset_of(position)?;
    let found = Matches::new(regex, subject, start).nth(occurrence, meter)?;

    Ok(found.map(|found| start + found.start..start + found.end))
}
