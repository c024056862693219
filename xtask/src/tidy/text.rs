//! The files that the rules on wording check, split into code, literals and prose.
//!
//! Prose is a comment or a Markdown page. Recorded and third-party data is left out.

use std::ops::Range;

use super::code::{Kind, is_identifier_byte, regions};
use crate::tree::Tree;

/// Path fragments of recorded, generated or third-party data.
const DATA: &[&str] = &[
    "/corpus/",
    "/testdata/recorded/",
    "/tests/facts/",
    ".json",
    ".lock",
    ".pem",
    ".svg",
    "go.sum",
    "LICENSE",
];

/// A text file of the tree.
pub(super) struct File<'t> {
    pub(super) path: &'t str,
    pub(super) text: &'t str,
    /// Covers `text` in order. A Markdown page is one comment.
    pub(super) regions: Vec<(Kind, Range<usize>)>,
}

/// One line of a comment or of a Markdown page, outside code fences.
pub(super) struct ProseLine<'t> {
    /// The byte offset of `text` in the file.
    pub(super) offset: usize,
    /// The line without indentation and comment marker.
    pub(super) text: &'t str,
}

/// Returns the files to check.
pub(super) fn files(tree: &Tree) -> Vec<File<'_>> {
    let is_list = |path: &str| path.starts_with("docs/promises/") && path.ends_with(".txt");
    tree.files()
        .filter(|(path, _)| !is_list(path) && !DATA.iter().any(|data| path.contains(data)))
        .map(|(path, text)| File::new(path, text))
        .collect()
}

impl<'t> File<'t> {
    fn new(path: &'t str, text: &'t str) -> File<'t> {
        let regions = match path.rsplit('.').next() {
            Some("md") => vec![(Kind::Comment, 0..text.len())],
            Some("rs" | "proto" | "go") => regions(text),
            _ => hash_comments(text),
        };
        File {
            path,
            text,
            regions,
        }
    }

    pub(super) fn is_markdown(&self) -> bool {
        self.path.ends_with(".md")
    }

    /// Returns `path:line` for a byte offset.
    pub(super) fn place(&self, offset: usize) -> String {
        let line = self.text[..offset].matches('\n').count() + 1;
        format!("{}:{line}", self.path)
    }

    /// Returns the whole line that contains a byte offset.
    pub(super) fn line_at(&self, offset: usize) -> &'t str {
        let start = self.text[..offset].rfind('\n').map_or(0, |at| at + 1);
        self.text[start..].lines().next().unwrap_or_default()
    }

    /// Returns the prose of the file, line by line.
    pub(super) fn prose(&self) -> Vec<ProseLine<'t>> {
        let mut lines = Vec::new();
        let mut is_fenced = false;
        for (_, range) in self
            .regions
            .iter()
            .filter(|(kind, _)| *kind == Kind::Comment)
        {
            let mut end = range.start;
            for line in self.text[range.clone()].split_inclusive('\n') {
                end += line.len();
                let text = match self.is_markdown() {
                    true => line.trim_start(),
                    false => line.trim_start_matches(['/', '!', '#']).trim_start(),
                };
                if text.starts_with("```") {
                    is_fenced = !is_fenced;
                } else if !is_fenced {
                    lines.push(ProseLine {
                        offset: end - text.len(),
                        text: text.trim_end(),
                    });
                }
            }
        }
        lines
    }

    /// Returns the byte ranges of the text between backticks in the prose of the file. A span that
    /// continues on the next line is one range.
    pub(super) fn code_spans(&self) -> Vec<Range<usize>> {
        let mut spans = Vec::new();
        let mut start = None;
        for line in self.prose() {
            for (at, _) in line.text.match_indices('`') {
                let at = line.offset + at;
                // A span has at most two lines, so a stray backtick does not invert the whole file.
                match start.filter(|start| self.text[*start..at].matches('\n').count() < 2) {
                    Some(open) => {
                        spans.push(open..at);
                        start = None;
                    }
                    None => start = Some(at + 1),
                }
            }
        }
        spans
    }
}

/// Splits a file in which a line that starts with `#` is a comment: TOML, shell, golden scripts.
fn hash_comments(text: &str) -> Vec<(Kind, Range<usize>)> {
    let mut regions = Vec::new();
    let mut end = 0;
    for line in text.split_inclusive('\n') {
        let start = end;
        end += line.len();
        let content = line.trim_start();
        if content.starts_with('#') {
            regions.push((Kind::Literal, start..end - content.len()));
            regions.push((Kind::Comment, end - content.len()..end));
        } else {
            regions.push((Kind::Literal, start..end));
        }
    }
    regions
}

/// Calls `visit` with the offset and the text of each run of letters, digits and underscores.
pub(super) fn identifiers<'t>(text: &'t str, mut visit: impl FnMut(usize, &'t str)) {
    let bytes = text.as_bytes();
    let mut at = 0;
    while at < bytes.len() {
        let start = at;
        while at < bytes.len() && is_identifier_byte(bytes[at]) {
            at += 1;
        }
        if at > start {
            visit(start, &text[start..at]);
        }
        at += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spans(path: &str, text: &str) -> Vec<String> {
        let spans = File::new(path, text).code_spans().into_iter();
        spans.map(|span| text[span].to_owned()).collect()
    }

    #[test]
    fn code_spans_come_from_prose_only() {
        let rust = "/// `a`\n/// ```\n/// `b`\n/// ```\nf(\"`c`\"); // `d\n// e` and `f`\n";
        assert_eq!(spans("x.rs", rust), ["a", "d\n// e", "f"]);
        assert_eq!(spans("x.toml", "a = \"`b`\"\n  # `c`\n"), ["c"]);
        assert_eq!(spans("x.md", "stray `\n\n# `a`\n"), ["a"]);
    }
}
