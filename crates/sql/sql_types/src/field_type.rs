//! The declared type of a column or an expression, and the type in which it is evaluated.

use std::sync::Arc;

use crate::collation::Charset;
use crate::time::{FSP_MAX, Kind};
use crate::{Collation, Error, Result};

/// MySQL's type codes.
#[allow(missing_docs, reason = "the names are MySQL's")]
pub mod tp {
    pub(crate) const UNSPECIFIED: u8 = 0;
    pub const TINY: u8 = 1;
    pub const SHORT: u8 = 2;
    pub const LONG: u8 = 3;
    pub const FLOAT: u8 = 4;
    pub const DOUBLE: u8 = 5;
    pub const NULL: u8 = 6;
    pub const TIMESTAMP: u8 = 7;
    pub const LONGLONG: u8 = 8;
    pub(crate) const INT24: u8 = 9;
    pub const DATE: u8 = 10;
    pub const DURATION: u8 = 11;
    pub const DATETIME: u8 = 12;
    pub const YEAR: u8 = 13;
    pub const VARCHAR: u8 = 15;
    pub const BIT: u8 = 16;
    pub const VECTOR: u8 = 225;
    pub const JSON: u8 = 245;
    pub const DECIMAL: u8 = 246;
    pub const ENUM: u8 = 247;
    pub const SET: u8 = 248;
    pub const TINY_BLOB: u8 = 249;
    pub const VAR_STRING: u8 = 253;
    pub const STRING: u8 = 254;
    pub(crate) const GEOMETRY: u8 = 255;
}

/// The flags of a type.
pub mod flag {
    /// The column cannot be NULL.
    pub const NOT_NULL: u32 = 1;
    /// The number is unsigned.
    pub const UNSIGNED: u32 = 32;
    /// A cast to this JSON type parses a string.
    pub const PARSE_TO_JSON: u32 = 1 << 18;
    /// The integer is the result of a predicate.
    pub const BOOLEAN: u32 = 1 << 19;
}

/// The representation of values at run time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EvalType {
    /// Integers, YEAR, and the numbers of BIT, ENUM and SET.
    Int,
    /// FLOAT and DOUBLE.
    Real,
    /// DECIMAL.
    Decimal,
    /// Text and binary strings.
    String,
    /// DATE, DATETIME and TIMESTAMP.
    Time,
    /// TIME.
    Duration,
    /// JSON in its binary form.
    Json,
    /// VECTOR in its stored form.
    Vector,
}

/// The largest scale that TiDB sends, which it uses for a real number without a fixed scale.
const SCALE_MAX: i32 = 31;

/// A checked SQL type.
#[derive(Clone, Debug)]
pub struct FieldType {
    /// One of [`tp`].
    pub tp: u8,
    /// The representation of its values.
    pub eval_type: EvalType,
    /// A combination of [`flag`].
    pub flags: u32,
    /// The length or precision, if it is specified.
    pub length: Option<usize>,
    /// The number of fraction digits, if it is specified.
    pub scale: Option<u8>,
    /// The collation. For a function, it is the one in which the arguments compare.
    pub collation: Collation,
    /// The character set of its values.
    pub charset: Charset,
    /// The members of an ENUM or a SET.
    names: Option<Arc<[String]>>,
}

impl FieldType {
    /// Returns a type without flags, length or scale. Fails for an unknown code.
    pub fn new(code: i32) -> Result<FieldType> {
        let eval_type = match u8::try_from(code) {
            Ok(tp::TINY | tp::SHORT | tp::LONG | tp::LONGLONG | tp::INT24) => EvalType::Int,
            Ok(tp::YEAR | tp::BIT | tp::ENUM | tp::SET) => EvalType::Int,
            Ok(tp::FLOAT | tp::DOUBLE) => EvalType::Real,
            Ok(tp::DECIMAL) => EvalType::Decimal,
            Ok(tp::TIMESTAMP | tp::DATE | tp::DATETIME) => EvalType::Time,
            Ok(tp::DURATION) => EvalType::Duration,
            Ok(tp::JSON) => EvalType::Json,
            Ok(tp::VECTOR) => EvalType::Vector,
            Ok(tp::UNSPECIFIED | tp::NULL | tp::VARCHAR | tp::TINY_BLOB..=tp::GEOMETRY) => {
                EvalType::String
            }
            _ => return Err(Error::plan(format!("unknown field type {code}"))),
        };

        Ok(FieldType {
            tp: code as u8,
            eval_type,
            flags: 0,
            length: None,
            scale: None,
            collation: Collation::BINARY,
            charset: Charset::Binary,
            names: None,
        })
    }

    /// Returns the type of an expression.
    pub fn of(message: &tipb::FieldType) -> Result<FieldType> {
        let mut field_type = FieldType::new(message.get_tp())?;
        field_type.flags = message.get_flag();
        field_type.set_size(message.get_flen(), message.get_decimal());
        field_type.set_collation(message.get_collate())?;
        field_type.set_names(message.get_elems());

        // A function's collation is that of its arguments, and may belong to another character set.
        field_type.charset = match message.get_charset() {
            "binary" => Charset::Binary,
            "ascii" => Charset::Ascii,
            "latin1" => Charset::Latin1,
            "utf8" | "utf8mb4" => Charset::Utf8,
            "gbk" => Charset::Gbk,
            _ => field_type.charset,
        };
        Ok(field_type)
    }

    /// Returns the type of a column.
    pub fn of_column(column: &tipb::ColumnInfo) -> Result<FieldType> {
        let mut field_type = FieldType::new(column.get_tp())?;
        field_type.flags = column.get_flag() as u32;
        field_type.set_size(column.get_columnLen(), column.get_decimal());
        field_type.set_collation(column.get_collation())?;
        field_type.set_names(column.get_elems());

        Ok(field_type)
    }

    /// A negative number means that it is not specified.
    fn set_size(&mut self, length: i32, scale: i32) {
        self.length = length.try_into().ok();
        self.scale = scale.min(SCALE_MAX).try_into().ok();
    }

    fn set_collation(&mut self, id: i32) -> Result<()> {
        self.collation = Collation::of(id)?;
        self.charset = self.collation.charset;
        Ok(())
    }

    fn set_names(&mut self, names: &[String]) {
        self.names = (!names.is_empty()).then(|| names.into());
    }

    /// Returns whether it has one of [`flag`].
    #[inline]
    pub fn has(&self, flag: u32) -> bool {
        self.flags & flag != 0
    }

    /// Returns whether it is BIT, ENUM or SET, which are both numbers and strings.
    #[inline]
    pub fn is_hybrid(&self) -> bool {
        matches!(self.tp, tp::BIT | tp::ENUM | tp::SET)
    }

    /// Returns whether its integers are stored without a sign. YEAR has the flag, but a sign.
    #[inline]
    pub(crate) fn is_stored_unsigned(&self) -> bool {
        self.is_hybrid() || (self.has(flag::UNSIGNED) && self.tp != tp::YEAR)
    }

    /// Returns the fraction digits of a time or a duration.
    #[inline]
    pub fn fsp(&self) -> u8 {
        self.scale.unwrap_or(0).min(FSP_MAX)
    }

    /// Returns the kind of a time.
    #[inline]
    pub fn time_kind(&self) -> Kind {
        match self.tp {
            tp::DATE => Kind::Date,
            tp::TIMESTAMP => Kind::Timestamp,
            _ => Kind::DateTime,
        }
    }

    /// Returns the string of a BIT, ENUM or SET. An index that an ENUM lacks has the empty name.
    pub fn hybrid_text(&self, number: u64) -> Vec<u8> {
        let names = self.names.as_deref().unwrap_or_default();

        match self.tp {
            tp::ENUM => {
                // The first member has the number 1.
                let name = names.get((number as usize).wrapping_sub(1));
                name.cloned().unwrap_or_default().into()
            }
            tp::SET => {
                let members = (0..u64::BITS)
                    .zip(names)
                    .filter(|(bit, _)| number & (1 << bit) != 0)
                    .map(|(_, name)| name.as_str());
                Vec::from_iter(members).join(",").into()
            }
            _ => {
                let bits = self.length.unwrap_or(64).clamp(1, 64);
                let bytes = number.to_be_bytes();
                bytes[bytes.len() - bits.div_ceil(8)..].to_vec()
            }
        }
    }
}
