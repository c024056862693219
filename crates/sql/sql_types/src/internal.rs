//! Items that other crates of the workspace need. They are not part of the promised API.

pub use crate::collation::ascii_folding;
pub use crate::column::{end_value, value_buffer};
pub use crate::meter::{Interruption, Meter, Pace, TIME_SLICE, memory_limit_exceeded};
pub use crate::text::{
    is_continuation, push_char, push_display, take_char, take_prefix, trim_space,
};
pub use crate::time::with_zero_date;
pub use crate::value::{sort_word, write_sort_key};

/// JSON documents in their binary form, which are read in place.
pub mod json {
    pub use crate::json::build::{Document, check_depth, write_array, write_object, write_scalar};
    pub use crate::json::contains::contains;
    pub use crate::json::edit::{edit, remove};
    pub use crate::json::merge::{merge_patch, merge_preserve};
    pub use crate::json::parse::{check_syntax, parse, unescape};
    pub use crate::json::print::print;
    pub use crate::json::select::{find, select};
    pub use crate::json::view::{Container, JsonRef, Member, View};
}

/// The first byte of a datum, which names the encoding of its payload.
pub mod datum_flag {
    /// NULL, without a payload.
    pub const NULL: u8 = 0;
    /// Memcomparable bytes.
    pub const BYTES: u8 = 1;
    /// Bytes after a varint length.
    pub const COMPACT_BYTES: u8 = 2;
    /// A signed integer in 8 bytes.
    pub const INT: u8 = 3;
    /// An unsigned integer in 8 bytes.
    pub const UINT: u8 = 4;
    /// A double in 8 bytes.
    pub const FLOAT: u8 = 5;
    /// A decimal after its precision and scale.
    pub const DECIMAL: u8 = 6;
    /// Nanoseconds in 8 bytes.
    pub const DURATION: u8 = 7;
    /// A signed varint.
    pub const VAR_INT: u8 = 8;
    /// An unsigned varint.
    pub const VAR_UINT: u8 = 9;
    /// Binary JSON.
    pub const JSON: u8 = 10;
    /// A vector of floats after their count.
    pub const VECTOR: u8 = 20;
    /// The upper bound of a key range, without a payload. It is never stored.
    pub const MAX: u8 = 250;
}
