//! One value of any type, with its order and its sort key.

use std::borrow::Cow;
use std::cmp::Ordering;

use codec::bytes::encode_bytes;
use codec::number::{encode_f64, encode_i64, encode_u64};

use crate::{Collation, Decimal, Duration, Json, Result, Time};

/// A value of one of the [`EvalType`](crate::EvalType)s.
#[derive(Clone, Debug, PartialEq)]
pub enum Value<'a> {
    /// NULL.
    Null,
    /// A signed or an unsigned integer of 64 bits.
    Int(i128),
    /// A double.
    Real(f64),
    /// A decimal.
    Decimal(Decimal),
    /// A text or binary string.
    String(Cow<'a, [u8]>),
    /// A date, with or without a time of day.
    Time(Time),
    /// A TIME.
    Duration(Duration),
    /// A document in its binary form.
    Json(Cow<'a, [u8]>),
    /// A vector in its stored form: see [`vector_elements`].
    Vector(Cow<'a, [u8]>),
}

/// Returns the elements of a stored vector, which follow their count.
pub fn vector_elements(stored: &[u8]) -> impl ExactSizeIterator<Item = f32> + Clone {
    stored
        .as_chunks()
        .0
        .iter()
        .skip(1)
        .map(|it| f32::from_le_bytes(*it))
}

impl Value<'_> {
    /// Copies what it borrows.
    pub fn into_owned(self) -> Value<'static> {
        match self {
            Value::Null => Value::Null,
            Value::Int(it) => Value::Int(it),
            Value::Real(it) => Value::Real(it),
            Value::Decimal(it) => Value::Decimal(it),
            Value::String(it) => Value::String(it.into_owned().into()),
            Value::Time(it) => Value::Time(it),
            Value::Duration(it) => Value::Duration(it),
            Value::Json(it) => Value::Json(it.into_owned().into()),
            Value::Vector(it) => Value::Vector(it.into_owned().into()),
        }
    }

    /// Returns whether it is NULL.
    #[inline]
    pub fn is_null(&self) -> bool {
        matches!(self, Value::Null)
    }

    /// Returns the memory that an owned copy takes.
    pub fn memory(&self) -> usize {
        match self {
            Value::String(it) | Value::Json(it) | Value::Vector(it) => size_of::<Self>() + it.len(),
            _ => size_of::<Self>(),
        }
    }

    /// Compares two values of one type. NULL is the least. Fails for corrupt JSON.
    pub fn compare(&self, other: &Value<'_>, collation: Collation) -> Result<Ordering> {
        Ok(match (self, other) {
            (Value::Int(a), Value::Int(b)) => a.cmp(b),
            (Value::Real(a), Value::Real(b)) => a.partial_cmp(b).unwrap_or(Ordering::Equal),
            (Value::Decimal(a), Value::Decimal(b)) => a.cmp(b),
            (Value::String(a), Value::String(b)) => collation.compare(a, b),
            (Value::Time(a), Value::Time(b)) => a.order().cmp(&b.order()),
            (Value::Duration(a), Value::Duration(b)) => a.cmp(b),
            (Value::Json(a), Value::Json(b)) => Json::decode(a)?.compare(&Json::decode(b)?),
            (Value::Vector(a), Value::Vector(b)) => vector_elements(a)
                .partial_cmp(vector_elements(b))
                .unwrap_or(Ordering::Equal),
            _ => other.is_null().cmp(&self.is_null()),
        })
    }

    /// Appends a key for sorting and grouping. Fails for corrupt JSON.
    #[inline]
    pub fn write_key(&self, collation: Collation, out: &mut Vec<u8>) -> Result<()> {
        out.push(u8::from(!self.is_null()));
        match self {
            Value::Null => {}
            Value::Int(it) => {
                out.push(u8::from(*it >= 0));
                encode_u64(out, *it as u64);
            }
            // The sum turns -0 into 0.
            Value::Real(it) => encode_f64(out, it + 0.0),
            Value::Decimal(it) => it.write_key(out),
            Value::String(it) => encode_bytes(out, &collation.sort_key(it)),
            Value::Time(it) => encode_u64(out, it.order()),
            Value::Duration(it) => encode_i64(out, it.nanos()),
            Value::Json(it) => Json::decode(it)?.write_key(out),
            Value::Vector(it) => {
                for element in vector_elements(it) {
                    out.push(1);
                    encode_f64(out, f64::from(element) + 0.0);
                }
                out.push(0);
            }
        }
        Ok(())
    }
}
