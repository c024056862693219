//! JSON documents as trees, and their conversion from and to the binary form and text.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;

use super::build::{Document, write_array, write_object, write_scalar};
use super::print::{print_scalar, print_string};
use super::view::{Container, JsonRef, Member, View};
use super::{DEPTH_MAX, parse, too_deep};
use crate::meter::Meter;
use crate::{Duration, Result, Time};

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
    /// Returns the view of a scalar, or that of an empty container of its type.
    fn shallow_view(&self) -> View<'_> {
        match self {
            Json::Null => View::Null,
            Json::Boolean(boolean) => View::Boolean(*boolean),
            Json::Integer(integer) => View::Integer(*integer),
            Json::Unsigned(integer) => View::Unsigned(*integer),
            Json::Double(double) => View::Double(*double),
            Json::String(text) => View::String(text),
            Json::Array(_) => View::Array(Container::default()),
            Json::Object(_) => View::Object(Container::default()),
            Json::Time(time) => View::Time(*time),
            Json::Duration(duration) => View::Duration(*duration),
            Json::Opaque(sql_type, bytes) => View::Opaque(*sql_type, bytes),
        }
    }

    /// Returns the rank of its type in the order of values, and the type's name.
    pub fn rank_and_name(&self) -> (u8, &'static str) {
        self.shallow_view().rank_and_name()
    }

    /// Returns the value of an integer.
    pub fn integer(&self) -> Option<i128> {
        self.shallow_view().integer()
    }

    /// Returns the value of any number.
    pub fn number(&self) -> Option<f64> {
        self.shallow_view().number()
    }

    /// Returns the elements of an array, or else the value as the only one.
    #[cfg(test)]
    pub(crate) fn into_elements(self) -> Vec<Json> {
        match self {
            Json::Array(elements) => elements,
            other => vec![other],
        }
    }

    /// Compares two values. An integer equals a double that is nearer than 1e-8.
    pub fn compare(&self, other: &Json) -> Ordering {
        let order = match (self, other) {
            (Json::Array(a), Json::Array(b)) => {
                let element_orders = a.iter().zip(b).map(|(a, b)| a.compare(b));
                let mut orders = element_orders.chain([a.len().cmp(&b.len())]);
                orders.find(|order| order.is_ne())
            }
            (Json::Object(a), Json::Object(b)) => {
                let member_orders = a
                    .iter()
                    .zip(b)
                    .map(|((key_a, a), (key_b, b))| key_a.cmp(key_b).then_with(|| a.compare(b)));
                let mut orders = [a.len().cmp(&b.len())].into_iter().chain(member_orders);
                orders.find(|order| order.is_ne())
            }
            _ => Some(self.shallow_view().compare_shallow(other.shallow_view())),
        };

        order.unwrap_or(Ordering::Equal)
    }

    /// Parses a document.
    pub fn parse(text: &[u8]) -> Result<Json> {
        let mut document = Vec::new();
        parse::parse(text, &mut Meter::new(usize::MAX), &mut document)?;

        Json::decode(&document)
    }

    /// Decodes the binary form.
    pub fn decode(bytes: &[u8]) -> Result<Json> {
        Json::of(JsonRef::new(bytes))
    }

    fn of(value: JsonRef<'_>) -> Result<Json> {
        if usize::from(value.depth) > DEPTH_MAX {
            return Err(too_deep());
        }

        Ok(match value.view()? {
            View::Null => Json::Null,
            View::Boolean(boolean) => Json::Boolean(boolean),
            View::Integer(integer) => Json::Integer(integer),
            View::Unsigned(integer) => Json::Unsigned(integer),
            View::Double(double) => Json::Double(double),
            View::String(text) => Json::String(text.to_vec()),
            View::Time(time) => Json::Time(time),
            View::Duration(duration) => Json::Duration(duration),
            View::Opaque(sql_type, bytes) => Json::Opaque(sql_type, bytes.to_vec()),
            View::Array(array) => {
                let elements = array.values().map(|element| Json::of(element?));
                Json::Array(elements.collect::<Result<_>>()?)
            }
            View::Object(object) => {
                let mut members = BTreeMap::new();
                for member in object.members() {
                    let Member { key, value } = member?;
                    members.insert(key.to_vec(), Json::of(value)?);
                }
                Json::Object(members)
            }
        })
    }

    /// Returns the binary form. Fails if the document is too deep or a key too long.
    pub fn encode(&self) -> Result<Vec<u8>> {
        Ok(self.to_document(0)?.0)
    }

    fn to_document(&self, depth: usize) -> Result<Document> {
        if depth > DEPTH_MAX {
            return Err(too_deep());
        }
        let meter = &mut Meter::new(usize::MAX);
        let encode = |value: &Json| value.to_document(depth + 1);

        Document::written(|out| match self {
            Json::Array(elements) => {
                let documents: Vec<_> = elements.iter().map(encode).collect::<Result<_>>()?;
                let elements = Vec::from_iter(documents.iter().map(Document::root));
                write_array(&elements, meter, out)
            }
            Json::Object(members) => {
                let documents: Vec<_> = members.values().map(encode).collect::<Result<_>>()?;
                let members = members.keys().zip(&documents).map(|(key, value)| Member {
                    key,
                    value: value.root(),
                });
                write_object(members.collect(), meter, out)
            }
            scalar => {
                write_scalar(scalar.shallow_view(), out);
                Ok(())
            }
        })
    }

    fn print(&self, out: &mut Vec<u8>) {
        let separators = [""].into_iter().chain(std::iter::repeat(", "));

        match self {
            Json::Array(elements) => {
                out.push(b'[');
                for (separator, element) in separators.zip(elements) {
                    out.extend(separator.bytes());
                    element.print(out);
                }
                out.push(b']');
            }
            Json::Object(members) => {
                out.push(b'{');
                for (separator, (key, value)) in separators.zip(members) {
                    out.extend(separator.bytes());
                    print_string(key, out);
                    out.extend_from_slice(b": ");
                    value.print(out);
                }
                out.push(b'}');
            }
            scalar => print_scalar(scalar.shallow_view(), out),
        }
    }
}

impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = Vec::new();
        self.print(&mut text);

        f.write_str(&String::from_utf8_lossy(&text))
    }
}
