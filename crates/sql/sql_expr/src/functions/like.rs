//! LIKE.
//!
//! Most patterns are literal pieces with `%` between them, and a substring search finds each piece.
//! All others are matched character by character, which can cost the product of both lengths.

use memchr::memmem::Finder;
use sql_types::{Collation, Meter, Result, take_char};

use crate::cache::Cache;
use crate::call::Call;
use crate::context::EvalContext;
use crate::params::NodeState;

/// The work of comparing two characters.
const CHAR_WORK: usize = 4;

/// The last pattern of a LIKE.
#[derive(Default)]
pub(crate) struct Like {
    pattern: Cache<Pattern>,
}

impl NodeState for Like {
    fn new(_: &mut Call) -> Result<Like> {
        Ok(Like::default())
    }
}

impl Like {
    /// Spaces at the end count, even where `=` ignores them: `'a ' LIKE 'a'` is false.
    pub(crate) fn matches(
        &mut self,
        cx: &mut EvalContext,
        collation: Collation,
        text: &[u8],
        pattern: &[u8],
        escape: i64,
    ) -> Result<bool> {
        let escape = escape as u8;
        let parse = |meter: &mut Meter| Pattern::parse(pattern, escape.into(), collation, meter);
        let pattern = self.pattern.get(&mut cx.meter, pattern, &[escape], parse)?;

        match (&pattern.pieces, pattern.folding) {
            (Some(pieces), None) => Ok(match_pieces(pieces, text)),
            (Some(pieces), Some(folding)) if text.is_ascii() => {
                cx.scratch.clear();
                folding.apply(text, &mut cx.scratch);
                Ok(match_pieces(pieces, &cx.scratch))
            }
            _ => match_tokens(&pattern.tokens, text, collation, &mut cx.meter),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Token {
    /// `%`
    AnyRun,
    /// `_`
    AnyChar,
    Char(char),
}

/// Maps ASCII characters that match each other to one of them.
#[derive(Clone, Copy)]
struct Folding {
    table: &'static [u8; 256],
}

impl Folding {
    fn apply(self, ascii: &[u8], out: &mut Vec<u8>) {
        out.extend(ascii.iter().map(|byte| self.table[usize::from(*byte)]));
    }
}

struct Pattern {
    tokens: Vec<Token>,
    /// What stands around each `%`, if a search for bytes suffices. With a `folding` the pieces are
    /// folded, and hold only for ASCII text.
    pieces: Option<Vec<Finder<'static>>>,
    /// `None` if the collation distinguishes case.
    folding: Option<Folding>,
}

/// Under the binary collation, each byte is a character.
#[inline]
fn take_unit(text: &mut &[u8], collation: Collation) -> Option<char> {
    match collation.is_binary() {
        true => text.split_off_first().map(|byte| char::from(*byte)),
        false => take_char(text),
    }
}

impl Pattern {
    fn parse(
        text: &[u8],
        escape: char,
        collation: Collation,
        meter: &mut Meter,
    ) -> Result<Pattern> {
        let piece_count = 1 + memchr::memchr_iter(b'%', text).count();
        meter.reserve(text.len() * (size_of::<Token>() + 1))?;
        meter.reserve(piece_count * size_of::<Finder<'_>>())?;

        let mut rest = text;
        let mut tokens = Vec::with_capacity(text.len());
        while let Some(unit) = take_unit(&mut rest, collation) {
            tokens.push(match unit {
                // The escape character may be `%` or `_`. At the end it stands for itself.
                _ if unit == escape => Token::Char(take_unit(&mut rest, collation).unwrap_or(unit)),
                '%' => Token::AnyRun,
                '_' => Token::AnyChar,
                _ => Token::Char(unit),
            });
        }

        let folding = collation.ascii_folding().map(|table| Folding { table });
        let pieces = tokens
            .split(|token| *token == Token::AnyRun)
            .map(|piece| literal_piece(piece, collation, folding))
            .collect();

        Ok(Pattern {
            tokens,
            pieces,
            folding,
        })
    }
}

/// Returns a search for the bytes of a piece, if it matches only those.
fn literal_piece(
    piece: &[Token],
    collation: Collation,
    folding: Option<Folding>,
) -> Option<Finder<'static>> {
    let mut bytes = Vec::new();

    for token in piece {
        match (*token, folding) {
            (Token::Char(ascii @ ..='\x7f'), Some(folding)) => {
                folding.apply(&[ascii as u8], &mut bytes);
            }
            (Token::Char(byte), None) if collation.is_binary() => bytes.push(byte as u8),
            // U+FFFD also matches every invalid byte.
            (Token::Char(character), None) if character != char::REPLACEMENT_CHARACTER => {
                sql_types::push_char(&mut bytes, character);
            }
            _ => return None,
        }
    }
    Some(Finder::new(&bytes).into_owned())
}

/// Matches the first piece at the start, the last at the end, and each other one as early as it
/// can.
fn match_pieces(pieces: &[Finder<'_>], text: &[u8]) -> bool {
    let [first, middle @ .., last] = pieces else {
        return pieces.iter().all(|only| only.needle() == text);
    };
    let between = text
        .strip_prefix(first.needle())
        .and_then(|rest| rest.strip_suffix(last.needle()));
    let Some(mut rest) = between else {
        return false;
    };

    for piece in middle {
        match piece.find(rest) {
            Some(start) => rest = &rest[start + piece.needle().len()..],
            None => return false,
        }
    }
    true
}

/// After a mismatch, only the last `%` takes one more character. An earlier one need not: the last
/// can take whatever it would have.
fn match_tokens(
    mut tokens: &[Token],
    mut text: &[u8],
    collation: Collation,
    meter: &mut Meter,
) -> Result<bool> {
    // The tokens after the last `%`, and the text that it has not taken.
    let mut retry: Option<(&[Token], &[u8])> = None;

    loop {
        meter.work(CHAR_WORK)?;

        let is_match = match tokens.split_off_first() {
            None if text.is_empty() => return Ok(true),
            None => false,
            Some(Token::AnyRun) if tokens.is_empty() => return Ok(true),
            Some(Token::AnyRun) => {
                retry = Some((tokens, text));
                true
            }
            Some(Token::AnyChar) => take_unit(&mut text, collation).is_some(),
            Some(Token::Char(wanted)) => take_unit(&mut text, collation)
                .is_some_and(|found| collation.matches(found, *wanted)),
        };
        if is_match {
            continue;
        }

        let Some((after_run, untaken)) = &mut retry else {
            return Ok(false);
        };
        if take_unit(untaken, collation).is_none() {
            return Ok(false);
        }
        tokens = after_run;
        text = untaken;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use runtime::{Rng, Stepper};
    use sql_types::Context;

    use super::*;

    proptest! {
        #[test]
        fn search_for_pieces_agrees_with_the_tokens(
            text in "[aAbé \\x00\\x01]{0,5}",
            pattern in "[aAbé%%\\\\\\x00]{0,4}",
            cut in 0..3_usize,
        ) {
            // A cut character is invalid.
            let text = &text.as_bytes()[cut.min(text.len())..];
            let pattern = pattern.as_bytes();
            let mut cx = EvalContext {
                scratch: Vec::new(),
                statement: Context::new(Stepper::new(0).clock(), Rng::from_seed(0)),
                meter: Meter::new(usize::MAX),
            };

            for id in [-63, -46, -45, -224, -255, -28] {
                let collation = Collation::of(id).unwrap();
                let parsed = Pattern::parse(pattern, '\\', collation, &mut cx.meter).unwrap();
                let expected = match_tokens(&parsed.tokens, text, collation, &mut cx.meter);

                let found = Like::default().matches(&mut cx, collation, text, pattern, 92);
                prop_assert_eq!(found, expected);
            }
        }
    }
}
