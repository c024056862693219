//! Makes the text in the differential test dirty, as text from files and forms is.
//!
//! Fixed lists of values cannot find where a parser of ours differs from one of Go's.

use runtime::Rng;

/// What a mutation inserts, by kind, so that a long list does not crowd out a short one.
#[rustfmt::skip]
const FRAGMENTS: &[&[&str]] = &[
    // White space of ASCII and of Unicode, and what only looks like it.
    &[" ", "\t", "\n", "\r", "\u{b}", "\u{c}", "\u{85}", "\u{a0}", "\u{2003}", "\u{3000}"],
    &["\0", "\u{1f}", "\u{200b}", "\u{feff}"],
    // The parts of numbers, dates and times.
    &["0", "00", "1", "5", "9", "99", "-0", "123456789"],
    &["-", "+", ".", "e", "E", ":", "/", "T", "Z", "_", ",", "x"],
    // Digits and letters outside ASCII, and a combining mark.
    &["٣", "１", "é", "ß", "İ", "中", "😀", "\u{301}", "\u{fffd}"],
    // The syntax of JSON, of its paths, and of patterns.
    &["\"", "\\", "[", "]", "{", "}", "(", ")", "*", "?", "%", "$", "^", "|"],
    &["\\u0061", "\\ud83d", "\\ude00", "\\n", "\\/", "\\101", "\\x41", "\\b", "\\pL", "[:alpha:]"],
];

/// Makes one or two edits at random places. Half of them are at an end, where parsers trim.
pub(crate) fn mutate(text: &str, rng: &Rng) -> String {
    let index_below = |count: usize| rng.below(count as u64) as usize;
    let mut characters = Vec::from_iter(text.chars());

    for _ in 0..=rng.below(2) {
        let at = match rng.below(4) {
            0 => 0,
            1 => characters.len(),
            _ => index_below(characters.len() + 1),
        };
        let next = characters.len().min(at + 1);
        let kind = FRAGMENTS[index_below(FRAGMENTS.len())];
        let fragment = kind[index_below(kind.len())];

        let (replaced, replacement) = match rng.below(8) {
            0 => (at..next, ""),
            1 => (at..characters.len(), ""),
            2 => (at..next, fragment),
            _ => (at..at, fragment),
        };
        characters.splice(replaced, replacement.chars());
    }

    String::from_iter(characters)
}

/// Mutates the text in a string literal of SQL. Returns anything else unchanged.
pub(crate) fn mutate_literal(sql: &str, rng: &Rng) -> String {
    let Some(escaped) = sql
        .strip_prefix('\'')
        .and_then(|rest| rest.strip_suffix('\''))
    else {
        return sql.to_owned();
    };

    // The grammar has no other escapes.
    let pieces = escaped.split("\\\\");
    let pieces = pieces.map(|piece| piece.replace("\\t", "\t").replace("\\n", "\n"));
    let text = Vec::from_iter(pieces).join("\\");

    let mutated = mutate(&text, rng).replace('\\', "\\\\");
    format!("'{}'", mutated.replace('\0', "\\0").replace('\n', "\\n"))
}
