//! The values of one column for a batch of rows.

use crate::field_type::flag;
use crate::{Decimal, Duration, EvalType, FieldType, Time, Value};

/// A vector of nullable values of one [`EvalType`]. Callers use the accessors of that type.
#[derive(Clone, Debug)]
pub struct Column {
    pub(crate) eval_type: EvalType,
    is_unsigned: bool,
    pub(crate) nulls: Vec<bool>,
    /// The bits of each value of 8 bytes, or the end of each value in `bytes`.
    pub(crate) words: Vec<u64>,
    pub(crate) bytes: Vec<u8>,
    pub(crate) decimals: Vec<Decimal>,
}

impl Column {
    /// Returns an empty column with space for `rows` rows.
    pub fn new(field_type: &FieldType, rows: usize) -> Column {
        Column::of(field_type.eval_type, field_type.has(flag::UNSIGNED), rows)
    }

    fn of(eval_type: EvalType, is_unsigned: bool, rows: usize) -> Column {
        let (word_rows, decimal_rows) = match eval_type {
            EvalType::Decimal => (0, rows),
            _ => (rows, 0),
        };

        Column {
            eval_type,
            is_unsigned,
            nulls: Vec::with_capacity(rows),
            words: Vec::with_capacity(word_rows),
            bytes: Vec::new(),
            decimals: Vec::with_capacity(decimal_rows),
        }
    }

    /// Returns the number of rows.
    #[inline]
    pub fn rows(&self) -> usize {
        self.nulls.len()
    }

    /// Returns the total length of its strings, documents or vectors.
    #[inline]
    pub fn byte_count(&self) -> usize {
        self.bytes.len()
    }

    /// Returns about the memory that it takes.
    pub fn memory(&self) -> usize {
        self.bytes.len() + size_of_val(&self.words[..]) + size_of_val(&self.decimals[..])
    }

    /// Returns whether a row is NULL.
    #[inline]
    pub fn is_null(&self, row: usize) -> bool {
        self.nulls[row]
    }

    /// Returns the bits of an integer, a double, a time or a duration. Those of NULL are 0.
    #[inline]
    pub fn word(&self, row: usize) -> u64 {
        self.words[row]
    }

    /// Returns an integer, by the signedness of the column.
    #[inline]
    pub fn int(&self, row: usize) -> i128 {
        match self.is_unsigned {
            true => self.words[row].into(),
            false => (self.words[row] as i64).into(),
        }
    }

    /// Returns a decimal.
    #[inline]
    pub fn decimal(&self, row: usize) -> &Decimal {
        &self.decimals[row]
    }

    /// Returns a string, a document or a vector.
    #[inline]
    pub fn bytes(&self, row: usize) -> &[u8] {
        let start = row.checked_sub(1).map_or(0, |before| self.words[before]);
        &self.bytes[start as usize..self.words[row] as usize]
    }

    /// Returns a value of any type.
    #[inline]
    pub fn value(&self, row: usize) -> Value<'_> {
        match self.eval_type {
            _ if self.nulls[row] => Value::Null,
            EvalType::Int => Value::Int(self.int(row)),
            EvalType::Real => Value::Real(f64::from_bits(self.words[row])),
            EvalType::Decimal => Value::Decimal(self.decimals[row].clone()),
            EvalType::String => Value::String(self.bytes(row).into()),
            EvalType::Time => Value::Time(Time::from_bits(self.words[row])),
            EvalType::Duration => Value::Duration(Duration::from_nanos(self.words[row] as i64)),
            EvalType::Json => Value::Json(self.bytes(row).into()),
            EvalType::Vector => Value::Vector(self.bytes(row).into()),
        }
    }

    /// Appends NULL.
    #[inline]
    pub fn push_null(&mut self) {
        self.nulls.push(true);
        match self.eval_type {
            EvalType::Decimal => self.decimals.push(Decimal::default()),
            _ => self.words.push(self.bytes.len() as u64),
        }
    }

    /// Appends the bits of an integer, a double, a time or a duration.
    #[inline]
    pub fn push_word(&mut self, word: u64) {
        self.nulls.push(false);
        self.words.push(word);
    }

    /// Appends a decimal.
    #[inline]
    pub fn push_decimal(&mut self, decimal: Decimal) {
        self.nulls.push(false);
        self.decimals.push(decimal);
    }

    /// Appends a string, a document or a vector.
    #[inline]
    pub fn push_bytes(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
        self.push_word(self.bytes.len() as u64);
    }

    /// Appends NULL or a value of the column's type.
    #[inline]
    pub fn push(&mut self, value: &Value<'_>) {
        match value {
            Value::Null => self.push_null(),
            Value::Int(integer) => self.push_word(*integer as u64),
            Value::Real(real) => self.push_word(real.to_bits()),
            Value::Decimal(decimal) => self.push_decimal(decimal.clone()),
            Value::Time(time) => self.push_word(time.bits()),
            Value::Duration(duration) => self.push_word(duration.nanos() as u64),
            Value::String(bytes) | Value::Json(bytes) | Value::Vector(bytes) => {
                self.push_bytes(bytes)
            }
        }
    }

    /// Returns a copy of some rows.
    pub fn gather(&self, rows: impl ExactSizeIterator<Item = usize> + Clone) -> Column {
        let mut copy = Column::of(self.eval_type, self.is_unsigned, rows.len());
        copy.nulls.extend(rows.clone().map(|row| self.nulls[row]));

        if self.eval_type == EvalType::Decimal {
            copy.decimals
                .extend(rows.map(|row| self.decimals[row].clone()));
        } else if self.bytes.is_empty() {
            // This also holds for strings that are all empty: each ends at 0.
            copy.words.extend(rows.map(|row| self.words[row]));
        } else {
            for row in rows {
                copy.bytes.extend_from_slice(self.bytes(row));
                copy.words.push(copy.bytes.len() as u64);
            }
        }
        copy
    }

    /// Returns the buffer to which the next string, document or vector of a column is appended. It
    /// begins with the earlier values, which must not be changed.
    #[inline]
    pub fn value_buffer(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Makes a row of what was appended to [`Column::value_buffer`].
    #[inline]
    pub fn end_value(&mut self) {
        self.push_word(self.bytes.len() as u64);
    }
}
