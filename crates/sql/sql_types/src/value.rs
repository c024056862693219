//! One value of any type, with its order and its sort key.

use std::borrow::Cow;
use std::cmp::Ordering;

use codec::number::{encode_f64, encode_i64, encode_u64};

use crate::json::JsonRef;
use crate::{Collation, Column, Decimal, Duration, EvalType, Result, Time};

/// A value of one of the [`EvalType`]s.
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
    let (words, _) = stored.as_chunks();

    words.iter().skip(1).map(|word| f32::from_le_bytes(*word))
}

/// The first byte of a sort key. NULL is the least value.
const NULL_KEY: u8 = 0;
const NEGATIVE_KEY: u8 = 1;
const VALUE_KEY: u8 = 2;

impl Value<'_> {
    /// Copies what it borrows.
    pub fn into_owned(self) -> Value<'static> {
        match self {
            Value::Null => Value::Null,
            Value::Int(integer) => Value::Int(integer),
            Value::Real(real) => Value::Real(real),
            Value::Decimal(decimal) => Value::Decimal(decimal),
            Value::String(text) => Value::String(text.into_owned().into()),
            Value::Time(time) => Value::Time(time),
            Value::Duration(duration) => Value::Duration(duration),
            Value::Json(document) => Value::Json(document.into_owned().into()),
            Value::Vector(vector) => Value::Vector(vector.into_owned().into()),
        }
    }

    /// Returns whether it is NULL.
    #[inline]
    pub fn is_null(&self) -> bool {
        matches!(self, Value::Null)
    }

    /// Returns the memory that an owned copy takes.
    pub fn memory(&self) -> usize {
        let heap_bytes = match self {
            Value::String(bytes) | Value::Json(bytes) | Value::Vector(bytes) => bytes.len(),
            _ => 0,
        };

        size_of::<Self>() + heap_bytes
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
            (Value::Json(a), Value::Json(b)) => JsonRef::new(a).compare(JsonRef::new(b))?,
            (Value::Vector(a), Value::Vector(b)) => vector_elements(a)
                .partial_cmp(vector_elements(b))
                .unwrap_or(Ordering::Equal),
            _ => other.is_null().cmp(&self.is_null()),
        })
    }

    /// Appends a key for sorting and grouping. Fails for corrupt JSON.
    #[inline]
    pub fn write_key(&self, collation: Collation, out: &mut Vec<u8>) -> Result<()> {
        out.push(match self {
            Value::Null => NULL_KEY,
            Value::Int(..0) => NEGATIVE_KEY,
            _ => VALUE_KEY,
        });

        match self {
            Value::Null => {}
            Value::Int(integer) => encode_u64(out, *integer as u64),
            Value::Real(real) => encode_f64(out, without_negative_zero(*real)),
            Value::Decimal(decimal) => decimal.write_key(out),
            Value::String(text) => collation.write_key(text, out),
            Value::Time(time) => encode_u64(out, time.order()),
            Value::Duration(duration) => encode_i64(out, duration.nanos()),
            Value::Json(document) => JsonRef::new(document).write_key(out)?,
            Value::Vector(vector) => {
                // A marker before each element makes a vector less than its extensions.
                for element in vector_elements(vector) {
                    out.push(1);
                    encode_f64(out, without_negative_zero(element.into()));
                }
                out.push(0);
            }
        }
        Ok(())
    }
}

/// Turns -0 into 0, which has the same key.
#[inline]
pub(crate) fn without_negative_zero(real: f64) -> f64 {
    real + 0.0
}

/// Like [`Value::write_key`] for a row of a column. It builds no value for the common types.
#[inline]
pub fn write_sort_key(
    column: &Column,
    row: usize,
    collation: Collation,
    out: &mut Vec<u8>,
) -> Result<()> {
    match column.eval_type {
        _ if column.is_null(row) => out.push(NULL_KEY),
        EvalType::String => {
            out.push(VALUE_KEY);
            collation.write_key(column.bytes(row), out);
        }
        EvalType::Decimal => {
            out.push(VALUE_KEY);
            column.decimal(row).write_key(out);
        }
        _ => column.value(row).write_key(collation, out)?,
    }
    Ok(())
}

/// Returns a number that compares as the value in a row of a column does, with NULL as the least.
/// Returns `None` unless the column has integers, times or durations.
#[inline]
pub fn sort_word(column: &Column, row: usize) -> Option<i128> {
    let word = match column.eval_type {
        EvalType::Int => column.int(row),
        EvalType::Time => Time::from_bits(column.word(row)).order().into(),
        EvalType::Duration => (column.word(row) as i64).into(),
        _ => return None,
    };

    Some(if column.is_null(row) { i128::MIN } else { word })
}
