//! LIKE. A pattern is a list of pieces with `%` between them, and each piece takes its first match.

use memchr::memmem;
use sql_types::Collation;
use sql_types::collation::chars;

pub(super) struct Pattern {
    collation: Collation,
    /// The characters of each piece. `None` is `_`.
    pieces: Vec<Vec<Option<char>>>,
    /// The bytes of each piece, if a comparison of bytes suffices.
    literals: Option<Vec<Vec<u8>>>,
}

/// Under the binary collation, each byte is a character.
fn units(text: &[u8], collation: Collation) -> Vec<char> {
    match collation.is_binary() {
        true => text.iter().map(|it| char::from(*it)).collect(),
        false => chars(text).collect(),
    }
}

/// Matches the first piece at the start, the last at the end, and the others in between.
fn match_pieces<T, P>(
    mut text: &[T],
    pieces: &[Vec<P>],
    find: impl Fn(&[T], &[P]) -> Option<usize>,
) -> Option<()> {
    let (first, rest) = pieces.split_first()?;
    find(text.split_off(..first.len())?, first)?;
    let Some((last, middle)) = rest.split_last() else {
        return text.is_empty().then_some(());
    };
    find(text.split_off(text.len().checked_sub(last.len())?..)?, last)?;
    for piece in middle {
        text = &text[find(text, piece)? + piece.len()..];
    }
    Some(())
}

impl Pattern {
    pub(super) fn new(pattern: &[u8], escape: u8, collation: Collation) -> Pattern {
        let (mut pieces, mut piece, mut rest) = (
            Vec::new(),
            Vec::new(),
            units(pattern, collation).into_iter(),
        );
        while let Some(unit) = rest.next() {
            match unit {
                _ if unit == char::from(escape) => piece.push(rest.next().or(Some(unit))),
                '%' => pieces.push(std::mem::take(&mut piece)),
                _ => piece.push(Some(unit).filter(|it| *it != '_')),
            }
        }
        pieces.push(piece);
        let byte = |unit: &Option<char>| {
            unit.filter(|it| it.is_ascii() && !collation.ignores_case())
                .map(|it| it as u8)
        };
        let literals = pieces
            .iter()
            .map(|it| it.iter().map(byte).collect())
            .collect();
        Pattern {
            collation,
            pieces,
            literals,
        }
    }

    pub(super) fn matches(&self, text: &[u8]) -> bool {
        if let Some(literals) = &self.literals {
            return match_pieces(text, literals, memmem::find).is_some();
        }
        let fits = |(unit, wanted): (&char, &Option<char>)| {
            wanted.is_none_or(|it| self.collation.matches(*unit, it))
        };
        let find = |text: &[char], piece: &[Option<char>]| {
            (0..=text.len().checked_sub(piece.len())?)
                .find(|at| text[*at..].iter().zip(piece).all(fits))
        };
        match_pieces(&units(text, self.collation), &self.pieces, find).is_some()
    }
}
