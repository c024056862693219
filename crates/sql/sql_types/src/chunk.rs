//! The chunk encoding of a response, which is TiDB's layout of a column in memory.
//!
//! A column has its numbers of rows and of NULLs, a validity bitmap if it has a NULL, the offsets
//! of its values if their width varies, and the values. All numbers are little endian.

use crate::field_type::tp;
use crate::{Column, EvalType, FieldType};

fn write_words(words: &[u64], out: &mut Vec<u8>) {
    let start = out.len();
    out.resize(start + size_of_val(words), 0);

    let (slots, _) = out[start..].as_chunks_mut();
    for (slot, word) in slots.iter_mut().zip(words) {
        *slot = word.to_le_bytes();
    }
}

fn write_strings(ends: &[u64], bytes: &[u8], out: &mut Vec<u8>) {
    write_words(&[0], out);
    write_words(ends, out);
    out.extend_from_slice(bytes);
}

/// Appends a bit for each row, from the lowest bit of each byte. It is 0 for NULL.
fn write_validity(nulls: &[bool], out: &mut Vec<u8>) {
    for group in nulls.chunks(8) {
        let mut bits = 0;
        for (position, is_null) in group.iter().enumerate() {
            bits |= u8::from(!is_null) << position;
        }
        out.push(bits);
    }
}

/// A BIT is sent as its bytes, and an ENUM or a SET as its number followed by its name.
fn write_hybrids(column: &Column, field_type: &FieldType, out: &mut Vec<u8>) {
    let mut ends = Vec::with_capacity(column.rows());
    let mut bytes = Vec::new();

    for (number, is_null) in column.words.iter().zip(&column.nulls) {
        if !is_null {
            if field_type.tp != tp::BIT {
                bytes.extend(number.to_le_bytes());
            }
            bytes.extend(field_type.hybrid_text(*number));
        }
        ends.push(bytes.len() as u64);
    }

    write_strings(&ends, &bytes, out);
}

/// Appends a column of the type `field_type`.
pub fn encode(column: &Column, field_type: &FieldType, out: &mut Vec<u8>) {
    let null_count = column.nulls.iter().filter(|is_null| **is_null).count();
    out.extend((column.rows() as u32).to_le_bytes());
    out.extend((null_count as u32).to_le_bytes());

    if null_count > 0 {
        write_validity(&column.nulls, out);
    }

    match field_type.eval_type {
        EvalType::Int if field_type.is_hybrid() => write_hybrids(column, field_type, out),
        EvalType::Real if field_type.tp == tp::FLOAT => {
            for bits in &column.words {
                out.extend((f64::from_bits(*bits) as f32).to_le_bytes());
            }
        }
        EvalType::Int | EvalType::Real | EvalType::Time | EvalType::Duration => {
            write_words(&column.words, out)
        }
        EvalType::Decimal => {
            for decimal in &column.decimals {
                decimal.write_words(out);
            }
        }
        EvalType::String | EvalType::Json | EvalType::Vector => {
            write_strings(&column.words, &column.bytes, out)
        }
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;
    use crate::Value;

    #[test_case(tp::LONG, Value::Int(1), "01000000000000000000000000000000")]
    #[test_case(tp::FLOAT, Value::Real(1.0), "0000803f00000000")]
    #[test_case(tp::VARCHAR, Value::String(b"ab".into()), "0000000000000000020000000000000002000000000000006162")]
    fn value_and_null_follow_the_counts_and_the_bitmap(tp: u8, value: Value<'_>, expected: &str) {
        let field_type = FieldType::new(tp.into()).unwrap();
        let mut column = Column::new(&field_type, 0);
        column.push(&value);
        column.push_null();

        let mut out = Vec::new();
        encode(&column, &field_type, &mut out);
        assert_eq!(hex::encode(out), format!("020000000100000001{expected}"));
    }
}
