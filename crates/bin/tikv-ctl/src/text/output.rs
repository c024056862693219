//! The output of a command: text for operators, JSON for scripts.

use std::fmt;

use serde::Serialize;
use serde_json::{Value, json};

use crate::text::escape::escape;

/// The output of one command in both formats.
#[derive(Debug)]
pub(crate) struct Output {
    text: String,
    json: Value,
}

impl Output {
    /// Builds the output from a report that implements both formats.
    pub(crate) fn of(report: &(impl Serialize + fmt::Display)) -> serde_json::Result<Output> {
        Ok(Output {
            text: report.to_string(),
            json: serde_json::to_value(report)?,
        })
    }

    /// Builds the output of a completed action. `what` is also the JSON `result`.
    pub(crate) fn done(what: &str) -> Output {
        Output {
            text: what.to_owned(),
            json: json!({ "result": what }),
        }
    }

    /// Builds the output of a read: the value, or "not found".
    pub(crate) fn value(value: Option<&[u8]>) -> Output {
        match value {
            Some(value) => Output {
                text: escape(value),
                json: json!({ "found": true, "value": escape(value) }),
            },
            None => Output {
                text: "(not found)".to_owned(),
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
            text: lines.join("\n"),
            json: pairs.iter().map(entry).collect(),
        }
    }

    /// Builds the output from separate text and JSON.
    pub(crate) fn both(text: String, json: Value) -> Output {
        Output { text, json }
    }

    /// Renders the output in the requested format.
    pub(crate) fn show(&self, as_json: bool) -> String {
        if as_json {
            self.json.to_string()
        } else {
            self.text.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
