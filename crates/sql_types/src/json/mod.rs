//! JSON documents as trees, with their order.

mod binary;
mod path;
#[cfg(test)]
mod tests;
mod text;

use std::cmp::Ordering;
use std::collections::BTreeMap;

use codec::bytes::encode_bytes;
use codec::number::{encode_f64, encode_i64, encode_u64};
pub use path::{Edit, Path};

use crate::field_type::tp;
use crate::time::Kind;
use crate::{Duration, Error, Time, code};

const DEPTH_MAX: usize = 100;

fn too_deep() -> Error {
    Error::sql(
        code::JSON_TOO_DEEP,
        "The JSON document exceeds the maximum depth.",
    )
}

/// A JSON value.
#[derive(Clone, Debug, Default, PartialEq)]
#[allow(missing_docs, reason = "the names are those of JSON_TYPE")]
pub enum Json {
    #[default]
    Null,
    Boolean(bool),
    Integer(i64),
    Unsigned(u64),
    Double(f64),
    String(Vec<u8>),
    Array(Vec<Json>),
    Object(BTreeMap<Vec<u8>, Json>),
    Time(Time),
    Duration(Duration),
    /// A binary string with the code of its SQL type.
    Opaque(u8, Vec<u8>),
}

impl Json {
    /// Returns the rank of its type in the order of values, and the type's name.
    pub fn rank_and_name(&self) -> (u8, &'static str) {
        match self {
            Json::Null => (1, "NULL"),
            Json::Integer(_) => (2, "INTEGER"),
            Json::Unsigned(_) => (2, "UNSIGNED INTEGER"),
            Json::Double(_) => (2, "DOUBLE"),
            Json::String(_) => (3, "STRING"),
            Json::Object(_) => (4, "OBJECT"),
            Json::Array(_) => (5, "ARRAY"),
            Json::Boolean(_) => (6, "BOOLEAN"),
            Json::Time(it) if it.kind() == Kind::Date => (7, "DATE"),
            Json::Duration(_) => (8, "TIME"),
            Json::Time(_) => (9, "DATETIME"),
            Json::Opaque(tp::BIT, _) => (11, "BIT"),
            Json::Opaque(tp::VARCHAR | tp::TINY_BLOB..=tp::STRING, _) => (12, "BLOB"),
            Json::Opaque(..) => (10, "OPAQUE"),
        }
    }

    /// Returns the value of an integer.
    pub fn integer(&self) -> Option<i128> {
        match *self {
            Json::Integer(it) => Some(it.into()),
            Json::Unsigned(it) => Some(it.into()),
            _ => None,
        }
    }

    /// Returns the value of any number.
    pub fn number(&self) -> Option<f64> {
        match *self {
            Json::Double(it) => Some(it),
            _ => self.integer().map(|it| it as f64),
        }
    }

    /// Returns the elements of an array, or else the value as the only one.
    pub fn into_elements(self) -> Vec<Json> {
        match self {
            Json::Array(elements) => elements,
            other => vec![other],
        }
    }

    /// Compares two values. An integer equals a double that is nearer than 1e-8.
    pub fn compare(&self, other: &Json) -> Ordering {
        match (self, other, self.number().zip(other.number())) {
            (Json::Array(a), Json::Array(b), _) => {
                let mut orders = a.iter().zip(b).map(|(a, b)| a.compare(b));
                orders
                    .find(|it| it.is_ne())
                    .unwrap_or(a.len().cmp(&b.len()))
            }
            (Json::Object(a), Json::Object(b), _) if a.len() == b.len() => {
                let mut orders = a
                    .iter()
                    .zip(b)
                    .map(|(a, b)| a.0.cmp(b.0).then_with(|| a.1.compare(b.1)));
                orders.find(|it| it.is_ne()).unwrap_or(Ordering::Equal)
            }
            (.., Some((a, b)))
                if self.integer().is_some() != other.integer().is_some()
                    && (a - b).abs() < 1e-8 =>
            {
                Ordering::Equal
            }
            _ => {
                let (mut a, mut b) = (Vec::new(), Vec::new());
                self.write_key(&mut a);
                other.write_key(&mut b);
                a.cmp(&b)
            }
        }
    }

    /// Appends a sort key, in which numbers compare exactly.
    pub(crate) fn write_key(&self, out: &mut Vec<u8>) {
        out.push(self.rank_and_name().0);
        match self {
            Json::Null => {}
            Json::Boolean(it) => out.push((*it).into()),
            Json::Integer(_) | Json::Unsigned(_) | Json::Double(_) => {
                let nearest = self.number().unwrap_or_default() + 0.0;
                encode_f64(out, nearest);
                encode_i64(
                    out,
                    self.integer().map_or(0, |it| (it - nearest as i128) as i64),
                );
            }
            Json::String(it) | Json::Opaque(_, it) => encode_bytes(out, it),
            Json::Array(elements) => {
                elements.iter().for_each(|it| it.write_key(out));
                out.push(0);
            }
            Json::Object(members) => {
                encode_u64(out, members.len() as u64);
                for (key, value) in members {
                    encode_bytes(out, key);
                    value.write_key(out);
                }
            }
            Json::Time(it) => encode_u64(out, it.order()),
            Json::Duration(it) => encode_i64(out, it.nanos()),
        }
    }
}
