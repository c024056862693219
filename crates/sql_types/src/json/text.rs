//! JSON from and to text. The text is printed as TiDB prints it.

use std::fmt::{self, Write as _};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::Value;

use super::{Json, too_deep};
use crate::collation::{chars, to_utf8};
use crate::time::FSP_MAX;
use crate::{Error, Result, code, real_text};

fn convert(value: Value) -> Json {
    match value {
        Value::Null => Json::Null,
        Value::Bool(it) => Json::Boolean(it),
        Value::Number(it) => {
            let integer = it
                .as_i64()
                .map(Json::Integer)
                .or(it.as_u64().map(Json::Unsigned));
            integer
                .or(it.as_f64().map(Json::Double))
                .unwrap_or_default()
        }
        Value::String(it) => Json::String(it.into()),
        Value::Array(it) => Json::Array(it.into_iter().map(convert).collect()),
        Value::Object(it) => Json::Object(
            it.into_iter()
                .map(|(key, it)| (key.into(), convert(it)))
                .collect(),
        ),
    }
}

impl Json {
    /// Returns whether a text has the syntax of a document, however large its numbers are.
    pub fn is_valid(text: &[u8]) -> bool {
        serde_json::from_str::<serde::de::IgnoredAny>(&to_utf8(text)).is_ok()
    }

    /// Parses a document.
    pub fn parse(text: &[u8]) -> Result<Json> {
        let reason = match serde_json::from_str(&to_utf8(text)) {
            Ok(value) => return Ok(convert(value)),
            Err(error) if error.to_string().starts_with("recursion") => return Err(too_deep()),
            Err(_) if text.is_empty() => "The document is empty",
            Err(_) => "The document root must not be followed by other values.",
        };
        Err(Error::sql(
            code::JSON_TEXT,
            format!("Invalid JSON text: {reason}"),
        ))
    }
}

fn write_string(text: &[u8], f: &mut fmt::Formatter<'_>) -> fmt::Result {
    f.write_char('"')?;
    for character in chars(text) {
        match character {
            '"' | '\\' | '\n' | '\r' | '\t' => write!(f, "{}", character.escape_default()),
            ..' ' | '\u{2028}' | '\u{2029}' => write!(f, "\\u{:04x}", u32::from(character)),
            _ => f.write_char(character),
        }?;
    }
    f.write_char('"')
}

impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separators = [""].into_iter().chain(std::iter::repeat(", "));
        match self {
            Json::Null => f.write_str("null"),
            Json::Boolean(it) => write!(f, "{it}"),
            Json::Integer(it) => write!(f, "{it}"),
            Json::Unsigned(it) => write!(f, "{it}"),
            Json::Double(it) if *it == 0.0 || (1e-6..1e21).contains(&it.abs()) => {
                f.write_str(&real_text(*it))
            }
            Json::Double(it) if it.abs() < 1.0 => write!(f, "{it:e}"),
            Json::Double(it) => f.write_str(&format!("{it:e}").replace('e', "e+")),
            Json::String(it) => write_string(it, f),
            Json::Time(it) => write!(f, "\"{}\"", it.with_type(it.kind(), FSP_MAX)),
            Json::Duration(it) => write!(f, "\"{}\"", it.text(FSP_MAX)),
            Json::Opaque(tp, it) => write!(f, "\"base64:type{tp}:{}\"", BASE64_STANDARD.encode(it)),
            Json::Array(elements) => {
                f.write_char('[')?;
                separators
                    .zip(elements)
                    .try_for_each(|(before, it)| write!(f, "{before}{it}"))?;
                f.write_char(']')
            }
            Json::Object(members) => {
                f.write_char('{')?;
                for (before, (key, value)) in separators.zip(members) {
                    f.write_str(before)?;
                    write_string(key, f)?;
                    write!(f, ": {value}")?;
                }
                f.write_char('}')
            }
        }
    }
}
