//! A minimal Rust lexer for the rules: finds comments, literals and the extent of functions.
//!
//! This is not a parser. `regions` is exact about comments and literals. `functions` assumes code
//! that compiles and is formatted by rustfmt, which the build and `lint` check.

use std::ops::Range;

/// The lexical class of a region of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Code,
    /// A string or character literal, with its quotes.
    Literal,
    /// A comment, with its markers.
    Comment,
}

/// Splits `text` into code, literals and comments. The byte ranges cover `text` in order.
pub(super) fn regions(text: &str) -> Vec<(Kind, Range<usize>)> {
    let bytes = text.as_bytes();
    let mut regions = Vec::new();
    let (mut code_start, mut at) = (0, 0);
    while at < bytes.len() {
        if !matches!(bytes[at], b'/' | b'"' | b'\'' | b'b' | b'c' | b'r') {
            at += 1;
            continue;
        }
        let rest = &bytes[at..];
        let (kind, length) = match rest {
            [b'/', b'/', ..] => (Kind::Comment, text[at..].find('\n').or(Some(rest.len()))),
            [b'/', b'*', ..] => (Kind::Comment, Some(block_comment(rest))),
            [b'"', ..] => (Kind::Literal, Some(string(rest, 1))),
            [b'\'', ..] => (Kind::Literal, character(&text[at..])),
            _ if at > 0 && is_identifier_byte(bytes[at - 1]) => (Kind::Code, None),
            [b'b' | b'c', b'"', ..] => (Kind::Literal, Some(string(rest, 2))),
            [b'r', b'"' | b'#', ..] => (Kind::Literal, raw_string(&text[at..], 1)),
            [b'b' | b'c', b'r', b'"' | b'#', ..] => (Kind::Literal, raw_string(&text[at..], 2)),
            _ => (Kind::Code, None),
        };
        let Some(length) = length else {
            at += 1;
            continue;
        };
        regions.push((Kind::Code, code_start..at));
        regions.push((kind, at..at + length));
        at += length;
        code_start = at;
    }
    regions.push((Kind::Code, code_start..bytes.len()));
    regions
}

/// Returns `text` with comments and literals replaced by spaces. Lines and columns do not move.
pub(super) fn code_only(text: &str) -> String {
    let mut code = String::with_capacity(text.len());
    for (kind, range) in regions(text) {
        match kind {
            Kind::Code => code.push_str(&text[range]),
            _ => code.extend(text[range].chars().map(|c| if c == '\n' { c } else { ' ' })),
        }
    }
    code
}

pub(super) fn is_identifier_byte(byte: u8) -> bool {
    matches!(byte, b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'_')
}

fn block_comment(rest: &[u8]) -> usize {
    let mut depth = 0;
    let mut at = 0;
    while at < rest.len() {
        match rest[at..] {
            [b'/', b'*', ..] => (depth, at) = (depth + 1, at + 2),
            [b'*', b'/', ..] => (depth, at) = (depth - 1, at + 2),
            _ => at += 1,
        }
        if depth == 0 {
            break;
        }
    }
    at
}

fn string(rest: &[u8], start: usize) -> usize {
    let mut at = start;
    while at < rest.len() {
        match rest[at] {
            b'\\' => at += 2,
            b'"' => return at + 1,
            _ => at += 1,
        }
    }
    rest.len()
}

/// Returns the length of a raw string whose `#`s begin at `start`, or `None` for a raw identifier.
fn raw_string(rest: &str, start: usize) -> Option<usize> {
    let (hashes, body) = rest[start..].split_once('"')?;
    if hashes.bytes().any(|byte| byte != b'#') {
        return None;
    }
    let after = body.split_once(&format!("\"{hashes}"));
    Some(rest.len() - after.map_or(0, |(_, after)| after.len()))
}

/// Returns the length of a character literal, or `None` for a lifetime.
fn character(rest: &str) -> Option<usize> {
    match rest[1..].chars().next()? {
        '\\' => Some(rest.get(3..)?.find('\'')? + 4),
        c => rest[1 + c.len_utf8()..]
            .starts_with('\'')
            .then(|| c.len_utf8() + 2),
    }
}

/// A function with a body.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Function {
    pub(super) name: String,
    /// The number of lines with code from `fn` to the closing brace, inclusive.
    pub(super) lines: usize,
    /// The line number of `fn`, starting at 1.
    pub(super) line: usize,
}

/// Returns the functions in `code`, which must be the result of `code_only`.
pub(super) fn functions(code: &str) -> Vec<Function> {
    let mut found = Vec::new();
    let mut end = 0;
    for (index, line) in code.split_inclusive('\n').enumerate() {
        let start = end;
        end += line.len();
        let Some(name) = function_name(line) else {
            continue;
        };
        if let Some(lines) = block_lines(&code[start..]) {
            found.push(Function {
                name,
                lines,
                line: index + 1,
            });
        }
    }
    found
}

/// Returns the name in a line like `pub(crate) async fn name<T>(`, or `None` for a function pointer
/// type as in `f: fn(u32)`.
fn function_name(line: &str) -> Option<String> {
    let mut words = line.split_inclusive(' ').peekable();
    while let Some(word) = words.next() {
        if word == "fn " {
            let name: String = words
                .peek()?
                .trim_start_matches("r#")
                .chars()
                .take_while(|c| c.is_alphanumeric() || *c == '_')
                .collect();
            return (!name.is_empty()).then_some(name);
        }
    }
    None
}

/// Counts the lines with code up to the brace that closes the first opening brace. Returns `None`
/// if a `;` outside brackets comes first.
pub(super) fn block_lines(code: &str) -> Option<usize> {
    let mut open_braces = 0;
    let mut open_brackets = 0;

    for (offset, character) in code.char_indices() {
        match character {
            '(' | '[' => open_brackets += 1,
            ')' | ']' => open_brackets -= 1,
            ';' if open_braces == 0 && open_brackets == 0 => return None,
            '{' => open_braces += 1,
            '}' if open_braces == 1 => return Some(count_code_lines(code[..=offset].lines())),
            '}' => open_braces -= 1,
            _ => {}
        }
    }
    None
}

/// Blank lines and comments count towards no limit, so that a limit is no reason to leave them out.
fn count_code_lines<'a>(lines: impl Iterator<Item = &'a str>) -> usize {
    lines.filter(|line| !line.trim().is_empty()).count()
}

/// Returns the number of lines with code before the inline test module.
pub(super) fn product_lines(code: &str) -> usize {
    count_code_lines(product_part(code).into_iter())
}

/// Returns the lines before the inline test module.
pub(super) fn product_part(code: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = code.lines().collect();
    let tests = (0..lines.len()).find(|&at| {
        lines[at] == "#[cfg(test)]"
            && lines
                .get(at + 1)
                .is_some_and(|next| next.starts_with("mod ") && next.ends_with('{'))
    });

    lines.truncate(tests.unwrap_or(lines.len()));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_literals_are_blanked() {
        let cases = [
            ("a // todo!()\nb", "a b"),
            ("a /* x /* y */ z */ b", "a b"),
            (r#"f("todo!() \" x") g"#, "f( ) g"),
            ("r#\"a \"quoted\" b\"# c", "c"),
            ("br\"x\" c'q", "c'q"),
            ("let r#type = b\"x\";", "let r#type = ;"),
            ("'{' '\\'' '\\u{1F}' x", "x"),
            ("fn f<'a>(x: &'a str)", "fn f<'a>(x: &'a str)"),
            ("'é' \"é\" x", "x"),
            ("number(\"\")", "number( )"),
        ];
        for (text, kept) in cases {
            let code = code_only(text);
            let words: Vec<&str> = code.split_whitespace().collect();
            assert_eq!(words.join(" "), kept, "{text}");
            assert_eq!(code.chars().count(), text.chars().count(), "{text}");
        }
    }

    #[test]
    fn functions_are_measured() {
        let text = "\
pub(crate) async fn first<const N: usize>(x: [u8; 3]) -> u8
where
    u8: Copy,
{
    if x { '{' } else { \"}\" }
}
trait T {
    fn declared(&self);
    fn given(&self) {}
}
let f: fn(u8) = g;
";
        let found = functions(&code_only(text));
        let short: Vec<_> = found
            .iter()
            .map(|found| (found.name.as_str(), found.line, found.lines))
            .collect();
        assert_eq!(short, [("first", 1, 6), ("given", 9, 1)]);
    }

    #[test]
    fn the_product_ends_where_the_tests_begin() {
        assert_eq!(product_lines("a\nb\n#[cfg(test)]\nmod tests {\n}\n"), 2);
        assert_eq!(product_lines("a\n#[cfg(test)]\nmod tests;\nb\n"), 4);
        assert_eq!(product_lines("a\n#[cfg(test)]\nfn x() {}\n"), 3);
    }
}
