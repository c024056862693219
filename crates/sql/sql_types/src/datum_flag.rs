//! The first byte of a datum, which names the encoding of its payload.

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
