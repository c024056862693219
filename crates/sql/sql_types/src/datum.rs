//! Stored values: datums, which are a flag and a payload, and the cells of row format 2.
//!
//! Keys, row format 1, default values and statistics hold datums. A stored TIMESTAMP is in UTC, and
//! one in a [`Column`] is in the session's zone.

use codec::bytes::{decode_bytes, decode_compact_bytes, encode_compact_bytes, encoded_prefix_len};
use codec::number::{
    decode_f64, decode_i64, decode_u64, decode_var_i64, decode_var_u64, encode_f64, encode_i64,
    encode_u64, encode_var_i64, encode_var_u64,
};

use crate::datum_flag::{
    BYTES, COMPACT_BYTES, DECIMAL, DURATION, FLOAT, INT, JSON, NULL, UINT, VAR_INT, VAR_UINT,
    VECTOR,
};
use crate::decimal::ShortLayout;
use crate::field_type::tp;
use crate::json::JsonRef;
use crate::time::{Kind, Zone};
use crate::{Column, Decimal, Error, EvalType, FieldType, Result, Time, Value};

/// Takes `length` bytes from the start of `input`.
#[inline]
pub fn take<'a>(input: &mut &'a [u8], length: usize) -> Result<&'a [u8]> {
    input
        .split_off(..length)
        .ok_or_else(|| Error::corrupt("a value is truncated"))
}

/// Takes an unsigned little-endian number of up to 8 bytes.
#[inline]
pub(crate) fn take_number(input: &mut &[u8], length: usize) -> Result<u64> {
    let bytes = take(input, length)?;

    Ok(bytes
        .iter()
        .rfold(0, |number, byte| number << 8 | u64::from(*byte)))
}

#[inline]
fn take_flag(datum: &mut &[u8]) -> Result<u8> {
    Ok(take(datum, 1)?[0])
}

/// A vector has the count of its elements, and the elements. Each takes four bytes.
fn vector_length(mut payload: &[u8]) -> Result<usize> {
    let elements = take_number(&mut payload, 4)? as usize;

    Ok(4 * (1 + elements))
}

/// Takes one datum without decoding it.
pub fn split<'a>(input: &mut &'a [u8]) -> Result<&'a [u8]> {
    let mut rest = *input;

    // Some payloads have a known length. The others are read to their end.
    let unread = match take_flag(&mut rest)? {
        NULL => 0,
        BYTES => encoded_prefix_len(rest)?,
        INT | UINT | FLOAT | DURATION => 8,
        JSON => JsonRef::encoded_length(rest)?,
        VECTOR => vector_length(rest)?,
        COMPACT_BYTES => decode_compact_bytes(&mut rest).map(|_| 0)?,
        DECIMAL => Decimal::decode(&mut rest).map(|_| 0)?,
        VAR_INT | VAR_UINT => decode_var_u64(&mut rest).map(|_| 0)?,
        flag => return Err(Error::corrupt(format!("unknown datum flag {flag}"))),
    };

    let read = input.len() - rest.len();
    take(input, read + unread)
}

/// Returns whether a datum is NULL.
pub fn is_null(datum: &[u8]) -> bool {
    datum == [NULL]
}

/// Returns the bits of an integer datum.
#[inline]
pub fn integer(mut datum: &[u8]) -> Result<u64> {
    Ok(match take_flag(&mut datum)? {
        INT | DURATION => decode_i64(&mut datum)? as u64,
        UINT => decode_u64(&mut datum)?,
        VAR_INT => decode_var_i64(&mut datum)? as u64,
        VAR_UINT => decode_var_u64(&mut datum)?,
        _ => return Err(wrong_type()),
    })
}

fn wrong_type() -> Error {
    Error::corrupt("a value does not have the type of its column")
}

/// Decodes a packed time.
#[inline]
pub fn time(packed: u64, field_type: &FieldType, zone: &Zone) -> Time {
    let time = Time::from_packed(packed).with_type(field_type.time_kind(), field_type.fsp());

    if field_type.tp == tp::TIMESTAMP {
        zone.utc_to_local(time)
    } else {
        time
    }
}

/// Decodes one datum into a column.
pub fn decode(datum: &[u8], field_type: &FieldType, zone: &Zone, to: &mut Column) -> Result<()> {
    let mut payload = datum;

    match (take_flag(&mut payload)?, field_type.eval_type) {
        (NULL, _) => to.push_null(),
        (_, EvalType::Int | EvalType::Duration) => to.push_word(integer(datum)?),
        (_, EvalType::Time) => to.push_word(time(integer(datum)?, field_type, zone).bits()),
        (BYTES, EvalType::String) => to.push_bytes(&decode_bytes(&mut payload)?),
        (COMPACT_BYTES, EvalType::String) => to.push_bytes(decode_compact_bytes(&mut payload)?),
        (FLOAT, EvalType::Real)
        | (DECIMAL, EvalType::Decimal)
        | (JSON, EvalType::Json)
        | (VECTOR, EvalType::Vector) => decode_cell(payload, field_type, zone, to)?,
        _ => return Err(wrong_type()),
    }
    Ok(())
}

/// Returns the integer in a cell, extended with zeros.
#[inline(always)]
pub fn unsigned_cell(cell: &[u8]) -> Result<u64> {
    Ok(match *cell {
        [a] => a.into(),
        [a, b] => u16::from_le_bytes([a, b]).into(),
        [a, b, c, d] => u32::from_le_bytes([a, b, c, d]).into(),
        _ => u64::from_le_bytes(cell.try_into().map_err(|_| wrong_type())?),
    })
}

/// Returns the integer in a cell, extended with its sign.
#[inline(always)]
fn signed_cell(cell: &[u8]) -> Result<u64> {
    let bits = unsigned_cell(cell)?;
    let unused_bits = 64 - 8 * cell.len();

    Ok(((bits << unused_bits) as i64 >> unused_bits) as u64)
}

/// Fails unless a cell has the length that its document or vector states.
fn check_length(cell: &[u8], eval_type: EvalType) -> Result<()> {
    let length = match eval_type {
        EvalType::Json => JsonRef::encoded_length(cell)?,
        EvalType::Vector => vector_length(cell)?,
        _ => return Ok(()),
    };

    match length == cell.len() {
        true => Ok(()),
        false => Err(wrong_type()),
    }
}

/// Decodes a cell of row format 2 into a column.
pub fn decode_cell(
    cell: &[u8],
    field_type: &FieldType,
    zone: &Zone,
    to: &mut Column,
) -> Result<()> {
    decode_cells([Ok(cell)].into_iter(), field_type, zone, to)
}

#[inline(always)]
fn append<'a, T>(
    to: &mut Vec<T>,
    cells: impl Iterator<Item = Result<&'a [u8]>>,
    mut decode: impl FnMut(&[u8]) -> Result<T>,
) -> Result<()> {
    for cell in cells {
        to.push(decode(cell?)?);
    }
    Ok(())
}

/// Like [`decode_cell`] for many cells, with one loop for each type. After an error the column must
/// not be read.
pub fn decode_cells<'a>(
    cells: impl ExactSizeIterator<Item = Result<&'a [u8]>>,
    field_type: &FieldType,
    zone: &Zone,
    to: &mut Column,
) -> Result<()> {
    to.nulls.resize(to.rows() + cells.len(), false);
    let words = &mut to.words;

    match field_type.eval_type {
        EvalType::Int if field_type.is_stored_unsigned() => append(words, cells, unsigned_cell),
        EvalType::Int | EvalType::Duration => append(words, cells, signed_cell),
        EvalType::Time => append(words, cells, |cell| {
            Ok(time(unsigned_cell(cell)?, field_type, zone).bits())
        }),
        // A FLOAT is stored as a double, which may have more digits than the column.
        EvalType::Real if field_type.tp == tp::FLOAT => append(words, cells, |mut cell| {
            Ok(f64::from(decode_f64(&mut cell)? as f32).to_bits())
        }),
        EvalType::Real => append(
            words,
            cells,
            |mut cell| Ok(decode_f64(&mut cell)?.to_bits()),
        ),
        EvalType::Decimal => {
            let mut layout = ShortLayout::default();

            for cell in cells {
                let mut cell = cell?;
                match layout.coefficient(cell) {
                    Some(coefficient) => {
                        let decimal = Decimal::new(coefficient.into(), layout.scale());
                        to.decimals.push(decimal);
                    }
                    None => to.decimals.push(Decimal::decode(&mut cell)?),
                }
            }
            Ok(())
        }
        EvalType::String | EvalType::Json | EvalType::Vector => append(words, cells, |cell| {
            check_length(cell, field_type.eval_type)?;
            to.bytes.extend_from_slice(cell);
            Ok(to.bytes.len() as u64)
        }),
    }
}

/// The encoding of the integers in a datum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Integers {
    /// 8 bytes, as in keys.
    Fixed,
    /// Variable length, as in row format 1.
    Compact,
}

impl Integers {
    fn encode_unsigned(self, integer: u64, out: &mut Vec<u8>) {
        match self {
            Integers::Fixed => encode_u64(flagged(out, UINT), integer),
            Integers::Compact => encode_var_u64(flagged(out, VAR_UINT), integer),
        }
    }

    fn encode_signed(self, fixed_flag: u8, integer: i64, out: &mut Vec<u8>) {
        match self {
            Integers::Fixed => encode_i64(flagged(out, fixed_flag), integer),
            Integers::Compact => encode_var_i64(flagged(out, VAR_INT), integer),
        }
    }
}

/// Appends a value as a datum.
pub fn encode(
    value: &Value<'_>,
    field_type: &FieldType,
    (zone, integers): (&Zone, Integers),
    out: &mut Vec<u8>,
) {
    match value {
        Value::Null => out.push(NULL),
        Value::Int(integer) if field_type.is_stored_unsigned() => {
            integers.encode_unsigned(*integer as u64, out)
        }
        Value::Int(integer) => integers.encode_signed(INT, *integer as i64, out),
        Value::Duration(duration) => integers.encode_signed(DURATION, duration.nanos(), out),
        Value::Time(time) if field_type.time_kind() == Kind::Timestamp => {
            integers.encode_unsigned(zone.local_to_utc(*time).packed(), out)
        }
        Value::Time(time) => integers.encode_unsigned(time.packed(), out),
        Value::Real(real) => encode_f64(flagged(out, FLOAT), *real),
        Value::Decimal(decimal) => {
            let precision = field_type.length.unwrap_or(0);
            decimal.encode(precision, flagged(out, DECIMAL));
        }
        Value::String(text) => encode_compact_bytes(flagged(out, COMPACT_BYTES), text),
        Value::Json(document) => flagged(out, JSON).extend_from_slice(document),
        Value::Vector(vector) => flagged(out, VECTOR).extend_from_slice(vector),
    }
}

/// Appends the flag of a datum, and returns the buffer for its payload.
fn flagged(out: &mut Vec<u8>, flag: u8) -> &mut Vec<u8> {
    out.push(flag);
    out
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;
    use crate::Duration;

    #[test_case(tp::LONG, "00", Value::Null)]
    #[test_case(tp::LONG, "038000000000000001", Value::Int(1))]
    #[test_case(tp::LONG, "08d704", Value::Int(-300))]
    #[test_case(tp::ENUM, "09ac02", Value::Int(300))]
    #[test_case(tp::DOUBLE, "05bff8000000000000", Value::Real(1.5))]
    #[test_case(tp::VARCHAR, "02046162", Value::String(b"ab".into()))]
    #[test_case(tp::DECIMAL, "0604028c22", Value::Decimal(Decimal::new(1234, 2)))]
    #[test_case(tp::DURATION, "077ffffc9d2be85200", Value::Duration(Duration::from_micros(-3_723_000_000)))]
    #[test_case(
        tp::DATE,
        "0419b2ba0000000000",
        Value::Time(Time::from_bits(0x1fa0_ba00_0000_000e))
    )]
    #[test_case(tp::JSON, "0a0401", Value::Json(b"\x04\x01".into()))]
    fn datum_round_trips_and_its_prefixes_are_rejected(tp: u8, text: &str, value: Value<'_>) {
        let field_type = FieldType::new(tp.into()).unwrap();
        let bytes = hex::decode(text).unwrap();
        assert_eq!(split(&mut &bytes.repeat(2)[..]).unwrap(), bytes);

        let mut column = Column::new(&field_type, 0);
        decode(&bytes, &field_type, &Zone::UTC, &mut column).unwrap();
        assert_eq!(column.value(0), value);

        let mut encoded = Vec::new();
        let integers = if bytes.len() == 9 {
            Integers::Fixed
        } else {
            Integers::Compact
        };
        encode(&value, &field_type, (&Zone::UTC, integers), &mut encoded);
        assert_eq!(encoded, bytes);

        assert!((0..bytes.len()).all(|end| split(&mut &bytes[..end]).is_err()));
    }
}
