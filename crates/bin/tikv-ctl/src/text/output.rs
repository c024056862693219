//! The output of a command: text for operators, JSON for scripts.
//!
//! A command gives its text as separate lines, and each is escaped here. So a name with a line
//! break or a terminal escape cannot forge a line, whichever command shows it.

use std::fmt;

use logger::printable;
use serde::Serialize;
use serde_json::{Value, json};

use crate::text::escape::escape;

/// A report with a text form.
pub(crate) trait Lines {
    /// Returns the lines of the text, in which users' text needs no escaping.
    fn lines(&self) -> Vec<String>;
}

/// The output of one command in both formats.
#[derive(Debug)]
pub(crate) struct Output {
    lines: Vec<String>,
    json: Value,
}

impl Output {
    /// Builds the output from a report that implements both formats.
    pub(crate) fn of(report: &(impl Serialize + Lines)) -> serde_json::Result<Output> {
        Ok(Output::lines(report.lines(), serde_json::to_value(report)?))
    }

    /// Builds the output from a report that has escaped its keys and names already, so that each
    /// line break in its text is its own.
    pub(crate) fn of_escaped(
        report: &(impl Serialize + fmt::Display),
    ) -> serde_json::Result<Output> {
        let lines = split_lines(&report.to_string());

        Ok(Output::lines(lines, serde_json::to_value(report)?))
    }

    /// Builds the output of a completed action. The line `what` is also the JSON `result`.
    pub(crate) fn done(what: &str) -> Output {
        Output::both(what.to_owned(), json!({ "result": what }))
    }

    /// Like [`Output::done`], with further lines that suggest commands.
    pub(crate) fn done_with_hints(what: &str, hints: &[String]) -> Output {
        let lines = [&[what.to_owned()][..], hints].concat();
        let json = json!({ "result": lines.join("\n") });

        Output::lines(lines, json)
    }

    /// Builds the output of a read: the value, or "not found".
    pub(crate) fn value(value: Option<&[u8]>) -> Output {
        match value {
            Some(value) => Output {
                lines: vec![escape(value)],
                json: json!({ "found": true, "value": escape(value) }),
            },
            None => Output {
                lines: vec!["(not found)".to_owned()],
                json: json!({ "found": false }),
            },
        }
    }

    /// Builds the output of a scan. Values are absent in a keys-only scan.
    pub(crate) fn pairs(pairs: &[(Vec<u8>, Option<Vec<u8>>)]) -> Output {
        let line = |(key, value): &(Vec<u8>, Option<Vec<u8>>)| match value {
            Some(value) => format!("{}\t{}", escape(key), escape(value)),
            None => escape(key),
        };
        let mut lines: Vec<_> = pairs.iter().map(line).collect();
        lines.push(format!("({} found)", pairs.len()));
        let entry = |(key, value): &(Vec<u8>, Option<Vec<u8>>)| match value {
            Some(value) => json!({ "key": escape(key), "value": escape(value) }),
            None => json!({ "key": escape(key) }),
        };
        Output {
            lines,
            json: pairs.iter().map(entry).collect(),
        }
    }

    /// Builds the output from one line of text, and JSON.
    pub(crate) fn both(line: String, json: Value) -> Output {
        Output::lines(vec![line], json)
    }

    /// Builds the output from several lines of text, and JSON.
    pub(crate) fn lines(lines: Vec<String>, json: Value) -> Output {
        Output { lines, json }
    }

    /// Renders the output in the requested format.
    pub(crate) fn show(&self, as_json: bool) -> String {
        if as_json {
            return printable(&self.json.to_string()).into_owned();
        }

        let lines = self.lines.iter().map(|line| printable(line));
        Vec::from_iter(lines).join("\n")
    }
}

/// Splits a text whose line breaks are all the command's own.
pub(crate) fn split_lines(text: &str) -> Vec<String> {
    text.split('\n').map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_cannot_forge_a_line() {
        let name = "a\nnext: \x1b[2J\u{9b}";
        let output = Output::lines(vec![name.to_owned(), "b".to_owned()], json!(name));

        assert_eq!(output.show(false), "a\\nnext: \\u001b[2J\\u009b\nb");
        assert_eq!(output.show(true), r#""a\nnext: \u001b[2J\u009b""#);
    }

    #[test]
    fn text_and_json_have_the_same_content() {
        let output = Output::value(Some(b"a\x00"));
        assert_eq!(output.show(false), "a\\000");
        assert_eq!(output.show(true), r#"{"found":true,"value":"a\\000"}"#);
        assert_eq!(Output::value(None).show(true), r#"{"found":false}"#);
        let pairs = [(b"k".to_vec(), Some(b"v".to_vec())), (b"l".to_vec(), None)];
        let output = Output::pairs(&pairs);
        assert_eq!(output.show(false), "k\tv\nl\n(2 found)");
        assert_eq!(
            output.show(true),
            r#"[{"key":"k","value":"v"},{"key":"l"}]"#
        );
    }
}
