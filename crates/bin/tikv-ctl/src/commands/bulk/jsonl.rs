//! Key-value pairs as JSON Lines. Bytes that are not UTF-8 are in `key_hex` or `value_hex`.

use std::io::{BufRead, Read as _};

use anyhow::{Context as _, anyhow, bail};
use bulk::Visit;
use serde::Deserialize;
use serde_json::json;

use super::pairs::Take;
use super::size_limit::SizeLimit;

/// The longest form of one byte in a JSON string.
const ESCAPE_BYTES: u64 = r"\u0001".len() as u64;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    key: Option<String>,
    key_hex: Option<String>,
    value: Option<String>,
    value_hex: Option<String>,
}

fn field(name: &str, text: Option<String>, digits: Option<String>) -> anyhow::Result<Vec<u8>> {
    match (text, digits) {
        (Some(text), None) => Ok(text.into_bytes()),
        (None, Some(digits)) => {
            hex::decode(digits).with_context(|| format!("{name}_hex is not hexadecimal"))
        }
        _ => bail!("exactly one of {name} and {name}_hex must be a string"),
    }
}

fn parse(line: &[u8]) -> anyhow::Result<(Vec<u8>, Vec<u8>)> {
    // Serde would take an array for the fields in their order.
    if !line.trim_ascii().starts_with(b"{") {
        bail!("expected one JSON object per line");
    }

    let line = line.trim_ascii_end();
    let explain = |error: serde_json::Error| {
        let hint = match line.contains(&b'\r') {
            true => "; a CR alone ends no line: save the file with LF or CRLF",
            false => "",
        };
        anyhow!(error.to_string().replace("line 1 ", "") + hint)
    };
    let line: Line = serde_json::from_slice(line).map_err(explain)?;

    Ok((
        field("key", line.key, line.key_hex)?,
        field("value", line.value, line.value_hex)?,
    ))
}

/// Reads the lines of a file from `position` on.
pub(super) fn read(
    mut input: impl BufRead,
    mut position: u64,
    limit: SizeLimit,
    take: &mut Take<'_>,
) -> anyhow::Result<()> {
    let line_bytes_max = limit.line_bytes_max(ESCAPE_BYTES);
    let mut line = Vec::new();

    for number in 1_u64.. {
        line.clear();
        let start = position;

        // One more byte tells a line that is too long from one that just fits.
        let mut bounded = (&mut input).take(line_bytes_max.saturating_add(1));
        position += bounded.read_until(b'\n', &mut line)? as u64;

        if line.len() as u64 > line_bytes_max {
            return Err(limit.error(&format!("line {number}: the line is too long")));
        }
        if line.is_empty() {
            break;
        }
        if !line.trim_ascii().is_empty() {
            parse(&line)
                .and_then(|(key, value)| take(start..position, &key, &value))
                .with_context(|| format!("line {number}"))?;
        }
    }
    Ok(())
}

pub(super) fn read_again(input: impl BufRead, visit: &mut Visit<'_>) -> anyhow::Result<()> {
    for line in input.split(b'\n') {
        let line = line?;
        if line.trim_ascii().is_empty() {
            continue;
        }

        let (key, value) = parse(&line)?;
        if visit(&key, &value).is_break() {
            break;
        }
    }
    Ok(())
}

pub(super) fn line(key: &[u8], value: &[u8]) -> String {
    let field = |name: &str, bytes: &[u8]| match std::str::from_utf8(bytes) {
        Ok(text) => format!("\"{name}\":{}", logger::printable(&json!(text).to_string())),
        Err(_) => format!("\"{name}_hex\":\"{}\"", hex::encode(bytes)),
    };
    format!("{{{},{}}}", field("key", key), field("value", value))
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use crate::commands::bulk::pairs::tests::parse;

    #[test]
    fn export_escapes_controls_and_is_imported_unchanged() {
        let key = "a\u{9b}2J".as_bytes();
        let value = "\u{202e}b".as_bytes();

        let line = super::line(key, value);

        assert_eq!(line, r#"{"key":"a\u009b2J","value":"\u202eb"}"#);
        let pair = super::parse(line.as_bytes()).unwrap();
        assert_eq!(pair, (key.to_vec(), value.to_vec()));
    }

    #[test_case("\u{feff}{\"key\":\"a\",\"value\":\"1\"}\r\n\r\n{\"value\":\"\",\"key_hex\":\"62\"}", "a=1|b="; "as saved on Windows")]
    #[test_case("{\"key\":\"a\",\"value\":\"1\"}\x0c\n", "a=1"; "form feed")]
    #[test_case("\n{\"key\":\"a\",\"value\":1}", "line 2: invalid type: integer `1`, expected a string at column 20"; "number")]
    #[test_case("{\"key\":\"a\",\"value\":null}", "line 1: exactly one of value and value_hex must be a string"; "null")]
    #[test_case("{\"key\":\"\",\"value\":\"\"}", "line 1: the key is empty"; "empty key")]
    #[test_case("[\"a\",null,\"1\",null]", "line 1: expected one JSON object per line"; "array")]
    #[test_case("{}\r{}\r", "line 1: trailing characters at column 4; a CR alone ends no line: save the file with LF or CRLF"; "lines that end with CR")]
    fn lines_give_pairs_or_an_error_with_their_number(text: &str, expected: &str) {
        assert_eq!(parse("a.jsonl", text.as_bytes()), expected);
    }
}
