//! Decodes TiDB keys: table rows, index entries and schema metadata.
//!
//! The formats are those of TiDB's key encoding: `t` and `m` keys, and datums with one flag byte
//! each in the order-preserving form. The input is a user key, without the data prefix,
//! memcomparable encoding or timestamp. Must never: fail on bytes that are not a TiDB key. Such a
//! key has no meaning, and undecodable bytes after a known prefix are shown as they are.

use std::fmt;

use codec::bytes::{decode_bytes, decode_compact_bytes};
use serde::Serialize;
use sql_types::{datum, datum_flag as flag};

use crate::text::decimal;
use crate::text::escape::escape;

const TABLE: u8 = b't';
const META: u8 = b'm';
const ROW: &[u8] = b"_r";
const INDEX: &[u8] = b"_i";

/// A decoded TiDB key.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub(crate) enum TidbKey {
    /// The prefix of all keys of a table.
    Table { table_id: i64 },
    /// A row with an integer handle.
    Row { table_id: i64, handle: i64 },
    /// A row with a clustered primary key.
    ClusteredRow { table_id: i64, columns: Vec<Datum> },
    /// An index entry.
    Index {
        table_id: i64,
        index_id: i64,
        columns: Vec<Datum>,
    },
    /// Schema metadata and schema versions.
    Meta { key: String, field: Option<String> },
}

/// A value inside a key.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Datum {
    /// NULL.
    Null,
    /// Text or bytes, escaped.
    Bytes(String),
    /// A signed integer.
    Int(i64),
    /// An unsigned integer; also enumerations, sets, bits and times.
    Uint(u64),
    /// A floating-point number.
    Float(f64),
    /// A decimal number.
    Decimal(String),
    /// A duration in nanoseconds.
    Duration(i64),
    /// The maximum value, used as an upper bound.
    Max,
    /// The undecodable rest, escaped.
    Rest(String),
}

/// Decodes `key`, or returns `None` if it is not a TiDB key.
pub(crate) fn decode(key: &[u8]) -> Option<TidbKey> {
    match key.split_first()? {
        (&TABLE, rest) => decode_table(rest),
        (&META, rest) => decode_meta(rest),
        _ => None,
    }
}

fn decode_table(mut rest: &[u8]) -> Option<TidbKey> {
    let table_id = codec::number::decode_i64(&mut rest).ok()?;
    if rest.is_empty() {
        return Some(TidbKey::Table { table_id });
    }
    if let Some(mut handle) = rest.strip_prefix(ROW) {
        // 8 bytes are an integer handle: no datum has exactly that size with its flag.
        if handle.len() == 8 {
            let handle = codec::number::decode_i64(&mut handle).ok()?;
            return Some(TidbKey::Row { table_id, handle });
        }
        let columns = datums(handle);
        return Some(TidbKey::ClusteredRow { table_id, columns });
    }
    let mut rest = rest.strip_prefix(INDEX)?;
    let index_id = codec::number::decode_i64(&mut rest).ok()?;
    Some(TidbKey::Index {
        table_id,
        index_id,
        columns: datums(rest),
    })
}

fn decode_meta(mut rest: &[u8]) -> Option<TidbKey> {
    let key = decode_bytes(&mut rest).ok()?;
    // Skip the structure type (string, list or hash) between key and field.
    codec::number::decode_u64(&mut rest).ok()?;
    let field = decode_bytes(&mut rest).ok();
    Some(TidbKey::Meta {
        key: escape(&key),
        field: field.map(|field| escape(&field)),
    })
}

fn datums(mut rest: &[u8]) -> Vec<Datum> {
    let mut found = Vec::new();
    while !rest.is_empty() {
        let before = rest;
        match take_datum(&mut rest) {
            Some(datum) => found.push(datum),
            None => {
                found.push(Datum::Rest(escape(before)));
                break;
            }
        }
    }
    found
}

/// Takes one datum. The key does not name the type of its column, so the flag alone decides how the
/// value is shown.
fn take_datum(rest: &mut &[u8]) -> Option<Datum> {
    // `sql_types` reads only stored datums, and this one occurs only in the bounds of ranges.
    if let Some(after_max) = rest.strip_prefix(&[flag::MAX]) {
        *rest = after_max;
        return Some(Datum::Max);
    }

    let encoded = datum::split(rest).ok()?;
    let (&datum_flag, mut payload) = encoded.split_first()?;
    let integer_bits = || datum::integer(encoded).ok();

    Some(match datum_flag {
        flag::NULL => Datum::Null,
        flag::BYTES => Datum::Bytes(escape(&decode_bytes(&mut payload).ok()?)),
        flag::COMPACT_BYTES => Datum::Bytes(escape(decode_compact_bytes(&mut payload).ok()?)),
        flag::INT | flag::VAR_INT => Datum::Int(integer_bits()?.cast_signed()),
        flag::UINT | flag::VAR_UINT => Datum::Uint(integer_bits()?),
        flag::DURATION => Datum::Duration(integer_bits()?.cast_signed()),
        flag::FLOAT => Datum::Float(codec::number::decode_f64(&mut payload).ok()?),
        flag::DECIMAL => Datum::Decimal(decimal::decode(&mut payload)?),
        _ => return None,
    })
}

impl fmt::Display for TidbKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TidbKey::Table { table_id } => write!(f, "table {table_id}"),
            TidbKey::Row { table_id, handle } => write!(f, "table {table_id}, row {handle}"),
            TidbKey::ClusteredRow { table_id, columns } => {
                write!(f, "table {table_id}, row ({})", list(columns))
            }
            TidbKey::Index {
                table_id,
                index_id,
                columns,
            } => write!(f, "table {table_id}, index {index_id} ({})", list(columns)),
            TidbKey::Meta { key, field: None } => write!(f, "metadata {key}"),
            TidbKey::Meta {
                key,
                field: Some(field),
            } => write!(f, "metadata {key}, field {field}"),
        }
    }
}

fn list(columns: &[Datum]) -> String {
    let columns: Vec<_> = columns.iter().map(Datum::to_string).collect();
    columns.join(", ")
}

impl fmt::Display for Datum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Datum::Null => f.write_str("NULL"),
            Datum::Bytes(text) => write!(f, "\"{text}\""),
            Datum::Int(number) => write!(f, "{number}"),
            Datum::Uint(number) => write!(f, "{number}"),
            Datum::Float(number) => write!(f, "{number:?}"),
            Datum::Decimal(text) => f.write_str(text),
            Datum::Duration(nanos) => write!(f, "{nanos}ns"),
            Datum::Max => f.write_str("MAX"),
            Datum::Rest(text) => write!(f, "?\"{text}\""),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use test_case::test_case;

    use super::*;

    fn meaning(hex: &str) -> String {
        decode(&hex::decode(hex).unwrap()).map_or("none".to_owned(), |key| key.to_string())
    }

    // The first two are the examples of the formats reference.
    #[test_case("74800000000000002d5f728000000000000001", "table 45, row 1"; "row")]
    #[test_case("74800000000000002d", "table 45"; "table")]
    #[test_case("74800000000000002d5f727fffffffffffffff", "table 45, row -1"; "negative handle")]
    #[test_case("74800000000000002d5f720161626300000000fb", "table 45, row (?\"\\001abc\\000\\000\\000\\000\\373\")"; "broken padding is shown")]
    #[test_case("74800000000000002d5f72016162630000000000fa", "table 45, row (\"abc\")"; "clustered row")]
    #[test_case("74800000000000002d5f698000000000000002038000000000000007", "table 45, index 2 (7)"; "integer index")]
    #[test_case("74800000000000002d5f6980000000000000020004000000000000000 9fa".replace(' ', "").as_str(), "table 45, index 2 (NULL, 9, MAX)"; "null, unsigned, max")]
    #[test_case("74800000000000002d5f69800000000000000205bff8000000000000", "table 45, index 2 (1.5)"; "float")]
    #[test_case("74800000000000002d5f720604028c22078000000000000005", "table 45, row (12.34, 5ns)"; "decimal and duration")]
    #[test_case("74800000000000002d5f7208d70409ac0202046162", "table 45, row (-300, 300, \"ab\")"; "compact forms")]
    #[test_case("6d44424c697374000000fc0000000000000068", "none"; "truncated")]
    #[test_case("6d44427300000000000 0f90000000000000068".replace(' ', "").as_str(), "none"; "wrong padding")]
    #[test_case("7a", "none"; "another key")]
    #[test_case("", "none"; "empty")]
    fn key_is_decoded(hex: &str, text: &str) {
        assert_eq!(meaning(hex), text);
    }

    #[test]
    fn metadata_has_key_and_field() {
        let mut key = vec![META];
        codec::bytes::encode_bytes(&mut key, b"DBs");
        codec::number::encode_u64(&mut key, u64::from(b'h'));
        let without_field = key.clone();
        codec::bytes::encode_bytes(&mut key, b"DB:2");
        assert_eq!(decode(&without_field).unwrap().to_string(), "metadata DBs");
        assert_eq!(
            decode(&key).unwrap().to_string(),
            "metadata DBs, field DB:2"
        );
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes: Vec<u8>, table in any::<bool>()) {
            let mut key = vec![if table { TABLE } else { META }];
            key.extend_from_slice(&bytes);
            let _ = decode(&key).map(|key| key.to_string());
        }
    }
}
