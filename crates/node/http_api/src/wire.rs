//! The JSON forms that all routes share: keys and values, timestamps, and stored pairs.

use std::borrow::Cow;
use std::io;

use axum::body::Body;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use client::Versioned;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{DeserializeOwned, Error as _};
use serde::ser::SerializeMap as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use txn_types::TimeStamp;

use crate::error::{Code, Result, invalid};

pub(crate) const JSON: &str = "application/json";

/// A key or a value: a string if it is UTF-8, and else `{"base64": "…"}`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Data(pub(crate) Vec<u8>);

impl Serialize for Data {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if let Ok(text) = str::from_utf8(&self.0) {
            return serializer.serialize_str(text);
        }

        let mut object = serializer.serialize_map(Some(1))?;
        object.serialize_entry("base64", &STANDARD.encode(&self.0))?;
        object.end()
    }
}

impl<'de> Deserialize<'de> for Data {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Data, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged, deny_unknown_fields)]
        #[serde(expecting = "expected a string, or an object with only the field base64")]
        enum Form {
            Text(String),
            Binary { base64: String },
        }

        match Form::deserialize(deserializer)? {
            Form::Text(text) => Ok(Data(text.into_bytes())),
            Form::Binary { base64 } => STANDARD
                .decode(base64)
                .map(Data)
                .map_err(|error| D::Error::custom(format!("invalid base64: {error}"))),
        }
    }
}

impl JsonSchema for Data {
    fn schema_name() -> Cow<'static, str> {
        "Data".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let padded_base64 = "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?$";

        json_schema!({
            "description": "A key or a value. A response has a string whenever the bytes are UTF-8.",
            "oneOf": [
                { "type": "string" },
                {
                    "type": "object",
                    "properties": { "base64": { "type": "string", "pattern": padded_base64 } },
                    "required": ["base64"],
                    "additionalProperties": false,
                },
            ],
        })
    }
}

/// A timestamp as a decimal string. JavaScript would round a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timestamp(pub(crate) TimeStamp);

impl Timestamp {
    /// Accepts only digits, unlike `u64::from_str`.
    pub(crate) fn parse(text: &[u8]) -> Option<TimeStamp> {
        if !text.iter().all(u8::is_ascii_digit) {
            return None;
        }

        let number = str::from_utf8(text).ok()?.parse().ok()?;
        Some(TimeStamp::new(number))
    }
}

impl Serialize for Timestamp {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0.into_inner())
    }
}

impl<'de> Deserialize<'de> for Timestamp {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Timestamp, D::Error> {
        let text = String::deserialize(deserializer)?;

        Timestamp::parse(text.as_bytes())
            .map(Timestamp)
            .ok_or_else(|| D::Error::custom("expected the digits of a 64-bit timestamp"))
    }
}

impl JsonSchema for Timestamp {
    fn schema_name() -> Cow<'static, str> {
        "Timestamp".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "description": "A timestamp of the cluster: an unsigned 64-bit number.",
            "type": "string",
            "pattern": "^[0-9]{1,20}$",
        })
    }
}

/// A key that has a value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Item {
    pub(crate) key: Data,
    pub(crate) value: Data,
    /// The timestamp of the commit that has put the value.
    pub(crate) version: Timestamp,
}

impl Item {
    pub(crate) fn new(key: Vec<u8>, stored: Versioned) -> Result<Item> {
        Ok(Item {
            version: Timestamp(version_of(&stored)?),
            key: Data(key),
            value: Data(stored.value),
        })
    }

    pub(crate) fn bytes(&self) -> usize {
        self.key.0.len() + self.value.0.len()
    }
}

/// Fails for a store that reports no versions. Its zero would compare like an absent key.
pub(crate) fn version_of(stored: &Versioned) -> Result<TimeStamp> {
    if stored.commit_ts.is_zero() {
        let reason =
            "a store reports no versions: the HTTP API needs a cluster without TiKV stores";
        return Err(Code::Internal.because(reason));
    }
    Ok(stored.commit_ts)
}

/// Parses a request body. The error names the field.
pub(crate) fn parse_json<T: DeserializeOwned>(body: &[u8]) -> Result<T> {
    // Serde would also fill a struct from an array.
    if !body.trim_ascii_start().starts_with(b"{") {
        return Err(invalid("the body must be a JSON object"));
    }

    let mut deserializer = serde_json::Deserializer::from_slice(body);
    let parsed = serde_path_to_error::deserialize(&mut deserializer);
    let parsed = parsed.map_err(|error| invalid(error.to_string()))?;

    match deserializer.end() {
        Ok(()) => Ok(parsed),
        Err(error) => Err(invalid(error.to_string())),
    }
}

/// Appends `document` as one line, without its end.
pub(crate) fn write_json(buffer: &mut Vec<u8>, document: &impl Serialize) {
    serde_json::to_writer(buffer, document).expect("the documents of the API are valid JSON");
}

/// Appends `document` and a newline, which keeps the prompt of a shell on a line of its own.
pub(crate) fn write_json_line(buffer: &mut Vec<u8>, document: &impl Serialize) {
    write_json(buffer, document);
    buffer.push(b'\n');
}

/// Returns the number of bytes that [`write_json`] would append.
pub(crate) fn json_bytes(document: &impl Serialize) -> usize {
    let mut counter = ByteCounter(0);
    serde_json::to_writer(&mut counter, document).expect("the documents of the API are valid JSON");
    counter.0
}

/// A writer that keeps only the number of bytes.
struct ByteCounter(usize);

impl io::Write for ByteCounter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// For a document that is always small.
pub(crate) fn json_response(document: &impl Serialize) -> Response {
    let mut body = Vec::new();
    write_json_line(&mut body, document);

    response(JSON, body.into())
}

pub(crate) fn response(content_type: &'static str, body: Body) -> Response {
    let mut response = Response::new(body);

    let value = HeaderValue::from_static(content_type);
    response.headers_mut().insert(header::CONTENT_TYPE, value);
    response
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    #[test_case(b"caf\xc3\xa9", r#""café""#; "text")]
    #[test_case(b"a\n\0", r#""a\n\u0000""#; "control characters")]
    #[test_case(b"\xff\x00", r#"{"base64":"/wA="}"#; "binary")]
    fn data_has_one_form_in_responses(bytes: &[u8], json: &str) {
        let data = Data(bytes.to_vec());

        assert_eq!(serde_json::to_string(&data).unwrap(), json);
        assert_eq!(serde_json::from_str::<Data>(json).unwrap(), data);
    }

    #[test_case(r#"{"base64":"/wA"}"#; "no padding")]
    #[test_case(r#"{"base64":"YQ==","text":"a"}"#; "unknown field")]
    #[test_case("7"; "number")]
    fn malformed_data_is_rejected(json: &str) {
        assert!(serde_json::from_str::<Data>(json).is_err());
    }

    #[test_case("18446744073709551615" => Some(u64::MAX); "largest")]
    #[test_case("18446744073709551616" => None; "overflow")]
    #[test_case("+1" => None; "sign")]
    #[test_case("" => None; "empty")]
    fn timestamp(text: &str) -> Option<u64> {
        Timestamp::parse(text.as_bytes()).map(TimeStamp::into_inner)
    }
}
