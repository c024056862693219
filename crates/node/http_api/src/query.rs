//! The query string of a request. Its values are bytes, because they may be keys.

use std::time::Duration;

use client::{KeySpan, TimeSpec};
use percent_encoding::percent_decode;
use txn_types::{KeyRange, TimeStamp};

use crate::error::{Result, invalid};
use crate::routes::Parameter;

/// The parameters that a request has, each at most once.
pub(crate) struct Query(Vec<(&'static str, Vec<u8>)>);

/// Decodes percent escapes. A `%` without two hexadecimal digits is an error: the caller has then
/// forgotten to encode its key, and other keys of that caller would be misread.
pub(crate) fn percent_decoded(text: &str) -> Result<Vec<u8>> {
    for escape in text.split('%').skip(1) {
        let digits = escape.as_bytes().get(..2);

        if !digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit)) {
            return Err(invalid("the URL has a malformed escape: write % as %25"));
        }
    }
    Ok(percent_decode(text.as_bytes()).collect())
}

impl Query {
    pub(crate) fn parse(text: &str, known: &'static [Parameter]) -> Result<Query> {
        let mut query = Query(Vec::new());

        for pair in text.split('&').filter(|pair| !pair.is_empty()) {
            let Some((name, value)) = pair.split_once('=') else {
                return Err(invalid(format!("the parameter {pair:?} has no value")));
            };

            let Some(parameter) = known.iter().find(|parameter| parameter.name == name) else {
                let names = Vec::from_iter(known.iter().map(|parameter| parameter.name));
                return Err(invalid(format!(
                    "unknown parameter {name:?}, expected one of {names:?}"
                )));
            };
            if query.get(name).is_some() {
                return Err(invalid(format!("the parameter {name} is repeated")));
            }

            // The encoders of Python and JavaScript write a space as `+`.
            let value = percent_decoded(&value.replace('+', " "))?;
            query.0.push((parameter.name, value));
        }
        Ok(query)
    }

    pub(crate) fn get(&self, name: &str) -> Option<&[u8]> {
        let (_, value) = self.0.iter().find(|(known, _)| *known == name)?;
        Some(value)
    }

    pub(crate) fn text(&self, name: &str) -> Result<Option<&str>> {
        let text = self.get(name).map(str::from_utf8).transpose();
        text.map_err(|_| invalid(format!("{name} is not UTF-8")))
    }

    pub(crate) fn flag(&self, name: &str) -> Result<bool> {
        match self.get(name) {
            None | Some(b"false") => Ok(false),
            Some(b"true") => Ok(true),
            Some(_) => Err(invalid(format!("{name} must be true or false"))),
        }
    }

    /// Returns the age that a parameter names, or `None` if it is absent or names a fixed time.
    pub(crate) fn age(&self, name: &str) -> Result<Option<Duration>> {
        Ok(self.text(name)?.and_then(TimeSpec::age_of))
    }

    /// Reads a timestamp, or a time as in RFC 3339. That means the start of its millisecond.
    pub(crate) fn time(&self, name: &str, now_ms: u64) -> Result<Option<TimeStamp>> {
        let Some(text) = self.text(name)? else {
            return Ok(None);
        };

        // The `+` of an offset is a space here, unless the caller has encoded it.
        let parsed = TimeSpec::parse(text, now_ms).or_else(|error| {
            let with_plus = text
                .rsplit_once(' ')
                .map(|(time, offset)| format!("{time}+{offset}"));
            with_plus
                .and_then(|text| TimeSpec::parse(&text, now_ms).ok())
                .ok_or(error)
        });

        match parsed {
            Ok(time) => Ok(Some(time.first())),
            Err(error) => Err(invalid(format!("{name}: {error}"))),
        }
    }

    /// Returns the keys that `key`, `prefix`, or `start` and `end` name. Without any of them, that
    /// is all keys. The range is empty only if `start` equals `end`.
    pub(crate) fn range(&self) -> Result<KeyRange> {
        let prefix = self.get("prefix");
        let start = self.get("start");
        let end = self.get("end");

        match (self.get("key"), prefix.or(start).or(end)) {
            (None, _) => range_of(prefix, start, end),
            (Some([]), _) => Err(invalid("the key is empty")),
            (Some(key), None) => Ok(KeyRange::new(key, &[key, &[0]].concat())),
            (Some(_), Some(_)) => Err(invalid("name only one of a key, a prefix and a range")),
        }
    }
}

/// Returns the keys that have `prefix`, or else those from `start` up to `end`.
pub(crate) fn range_of(
    prefix: Option<&[u8]>,
    start: Option<&[u8]>,
    end: Option<&[u8]>,
) -> Result<KeyRange> {
    let range = match (prefix, start.or(end)) {
        (Some(prefix), None) => KeyRange::with_prefix(prefix),
        (Some(_), Some(_)) => return Err(invalid("name only one of a prefix and a range")),
        (None, _) => KeyRange::new(start.unwrap_or_default(), end.unwrap_or_default()),
    };

    match range.end.is_empty() || range.start <= range.end {
        true => Ok(range),
        false => Err(invalid("start is above end; swap them, also with reverse")),
    }
}

/// Converts a range for the client.
pub(crate) fn span_of(range: &KeyRange) -> KeySpan {
    match range.end.is_empty() {
        true => KeySpan::from(&range.start..),
        false => KeySpan::from(&range.start..&range.end),
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;
    use crate::routes::WATCH_PARAMETERS;

    #[test_case("" => Some(KeyRange::default()); "all keys")]
    #[test_case("key=a+b%2B" => Some(KeyRange::new(b"a b+", b"a b+\0")); "key")]
    #[test_case("prefix=a%ff" => Some(KeyRange::new(b"a\xff", b"b")); "binary prefix")]
    #[test_case("start=a&end=" => Some(KeyRange::new(b"a", b"")); "empty end")]
    #[test_case("start=b&end=a" => None; "inverted")]
    #[test_case("prefix=a&start=a" => None; "prefix and range")]
    #[test_case("prefix=a&prefix=b" => None; "repeated")]
    #[test_case("prefx=a" => None; "unknown")]
    #[test_case("prefix" => None; "no value")]
    #[test_case("prefix=100%" => None; "malformed escape")]
    fn range(text: &str) -> Option<KeyRange> {
        Query::parse(text, WATCH_PARAMETERS).ok()?.range().ok()
    }

    #[test_case("262145" => Some(TimeStamp::compose(1, 1)); "timestamp")]
    #[test_case("1970-01-01T00:00:01.5Z" => Some(TimeStamp::compose(1500, 0)); "UTC")]
    #[test_case("1970-01-01T02:00:01+02:00" => Some(TimeStamp::compose(1000, 0)); "offset")]
    #[test_case("1970-01-01T00:00:01" => None; "no time zone")]
    #[test_case("1969-12-31T00:00:00Z" => None; "before the epoch")]
    #[test_case("9000-01-01T00:00:00Z" => None; "beyond all timestamps")]
    fn time(text: &str) -> Option<TimeStamp> {
        let query = Query::parse(&format!("after={text}"), WATCH_PARAMETERS).unwrap();
        query.time("after", 0).ok()?
    }
}
