//! The order of JSON values: by the rank of their types, and then within a type.

use std::cmp::Ordering;

use codec::bytes::encode_bytes;
use codec::number::{encode_f64, encode_i64, encode_u64};

use super::view::{Container, JsonRef, View};
use crate::Result;
use crate::field_type::tp;
use crate::time::Kind;
use crate::value::without_negative_zero;

/// TiDB takes an integer and a double for equal if they are nearer than this: `1` and
/// `1.000000001`.
const MIXED_TOLERANCE: f64 = 1e-8;

/// Ends the key of an array. It is below every rank, so an array is less than its extensions.
const ARRAY_END: u8 = 0;

impl View<'_> {
    /// Returns the rank of its type in the order of values, and the type's name.
    #[inline]
    pub fn rank_and_name(self) -> (u8, &'static str) {
        match self {
            View::Null => (1, "NULL"),
            View::Integer(_) => (2, "INTEGER"),
            View::Unsigned(_) => (2, "UNSIGNED INTEGER"),
            View::Double(_) => (2, "DOUBLE"),
            View::String(_) => (3, "STRING"),
            View::Object(_) => (4, "OBJECT"),
            View::Array(_) => (5, "ARRAY"),
            View::Boolean(_) => (6, "BOOLEAN"),
            View::Time(time) if time.kind() == Kind::Date => (7, "DATE"),
            View::Duration(_) => (8, "TIME"),
            View::Time(_) => (9, "DATETIME"),
            View::Opaque(tp::BIT, _) => (11, "BIT"),
            View::Opaque(tp::VARCHAR | tp::TINY_BLOB..=tp::STRING, _) => (12, "BLOB"),
            View::Opaque(..) => (10, "OPAQUE"),
        }
    }

    #[inline]
    fn rank(self) -> u8 {
        let (rank, _) = self.rank_and_name();
        rank
    }

    /// Returns the value of an integer.
    #[inline]
    pub(super) fn integer(self) -> Option<i128> {
        match self {
            View::Integer(integer) => Some(integer.into()),
            View::Unsigned(integer) => Some(integer.into()),
            _ => None,
        }
    }

    /// Returns the value of any number.
    #[inline]
    pub(super) fn number(self) -> Option<f64> {
        match self {
            View::Integer(integer) => Some(integer as f64),
            View::Unsigned(integer) => Some(integer as f64),
            View::Double(double) => Some(double),
            _ => None,
        }
    }

    /// Compares two values, but not the contents of two containers of one type.
    #[inline]
    pub fn compare_shallow(self, other: View<'_>) -> Ordering {
        if let Some((a, b)) = self.integer().zip(other.integer()) {
            return a.cmp(&b);
        }
        if let Some((a, b)) = self.number().zip(other.number()) {
            let is_mixed = self.integer().or(other.integer()).is_some();
            if is_mixed && (a - b).abs() < MIXED_TOLERANCE {
                return Ordering::Equal;
            }
            return a.partial_cmp(&b).unwrap_or(Ordering::Equal);
        }

        let within_type = || match (self, other) {
            (View::Boolean(a), View::Boolean(b)) => a.cmp(&b),
            (View::String(a), View::String(b)) => a.cmp(b),
            (View::Opaque(_, a), View::Opaque(_, b)) => a.cmp(b),
            (View::Time(a), View::Time(b)) => a.order().cmp(&b.order()),
            (View::Duration(a), View::Duration(b)) => a.cmp(&b),
            _ => Ordering::Equal,
        };
        self.rank().cmp(&other.rank()).then_with(within_type)
    }
}

/// Compares member by member, and then by count.
fn compare_members(a: Container<'_>, b: Container<'_>) -> Result<Ordering> {
    for (member_a, member_b) in a.members().zip(b.members()) {
        let member_a = member_a?;
        let member_b = member_b?;

        let order = match member_a.key.cmp(member_b.key) {
            Ordering::Equal => member_a.value.compare(member_b.value)?,
            order => order,
        };
        if order.is_ne() {
            return Ok(order);
        }
    }

    Ok(a.count().cmp(&b.count()))
}

impl JsonRef<'_> {
    /// Compares two values.
    #[inline]
    pub fn compare(self, other: JsonRef<'_>) -> Result<Ordering> {
        match (self.view()?, other.view()?) {
            // Objects compare by their counts first: `{"z": 1}` is less than `{"a": 1, "b": 1}`.
            (View::Object(a), View::Object(b)) if a.count() != b.count() => {
                Ok(a.count().cmp(&b.count()))
            }
            (View::Object(a), View::Object(b)) | (View::Array(a), View::Array(b)) => {
                compare_members(a, b)
            }
            (a, b) => Ok(a.compare_shallow(b)),
        }
    }

    /// Appends a sort key, in which numbers compare exactly.
    pub(crate) fn write_key(self, out: &mut Vec<u8>) -> Result<()> {
        let view = self.view()?;
        out.push(view.rank());

        match view {
            View::Null => {}
            View::Boolean(boolean) => out.push(boolean.into()),
            View::Integer(_) | View::Unsigned(_) | View::Double(_) => {
                // Large integers that share their nearest double differ in their distance from it.
                let nearest = without_negative_zero(view.number().unwrap_or_default());
                let distance = view.integer().map_or(0, |exact| exact - nearest as i128);
                encode_f64(out, nearest);
                encode_i64(out, distance as i64);
            }
            View::String(bytes) | View::Opaque(_, bytes) => encode_bytes(out, bytes),
            View::Array(array) => {
                for element in array.values() {
                    element?.write_key(out)?;
                }
                out.push(ARRAY_END);
            }
            View::Object(object) => {
                encode_u64(out, object.count() as u64);
                for member in object.members() {
                    let member = member?;
                    encode_bytes(out, member.key);
                    member.value.write_key(out)?;
                }
            }
            View::Time(time) => encode_u64(out, time.order()),
            View::Duration(duration) => encode_i64(out, duration.nanos()),
        }
        Ok(())
    }
}
