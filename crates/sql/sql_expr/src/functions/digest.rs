//! Hashes, checksums and UUIDs.

use openssl::hash::{MessageDigest, hash};
use sql_types::{Decimal, Error, Result, code};

use crate::context::EvalContext;

/// The clock of UUIDs counts ticks of 100 ns from 1582.
const TICKS_PER_MILLISECOND: u64 = 10_000;
const UNIX_EPOCH_TICKS: u64 = 122_192_928_000_000_000;

/// Where the text of a UUID has its hyphens.
const HYPHEN_OFFSETS: [usize; 4] = [8, 13, 18, 23];

fn digest(algorithm: MessageDigest, bytes: &[u8]) -> Result<String> {
    hash(algorithm, bytes)
        .map(hex::encode)
        .map_err(|error| Error::sql(code::UNKNOWN, error.to_string()))
}

pub(crate) fn md5(bytes: &[u8]) -> Result<String> {
    digest(MessageDigest::md5(), bytes)
}

pub(crate) fn sha1(bytes: &[u8]) -> Result<String> {
    digest(MessageDigest::sha1(), bytes)
}

/// Any other length gives NULL, without a warning.
pub(crate) fn sha2(bytes: &[u8], bits: i64) -> Result<Option<String>> {
    let algorithm = match bits {
        224 => MessageDigest::sha224(),
        0 | 256 => MessageDigest::sha256(),
        384 => MessageDigest::sha384(),
        512 => MessageDigest::sha512(),
        _ => return Ok(None),
    };

    digest(algorithm, bytes).map(Some)
}

pub(crate) fn crc32(bytes: &[u8]) -> u64 {
    crc32fast::hash(bytes).into()
}

/// The result of COMPRESS starts with the uncompressed length, and has at least one more byte.
pub(crate) fn uncompressed_length(cx: &mut EvalContext, bytes: &[u8]) -> u64 {
    if let Some((length, [_, ..])) = bytes.split_first_chunk() {
        return u32::from_le_bytes(*length).into();
    }

    if !bytes.is_empty() {
        cx.warn(Error::sql(code::ZLIB_DATA, "ZLIB: Input data corrupted"));
    }
    0
}

/// Returns a UUID of version 1, with a random clock sequence and node.
pub(crate) fn new_uuid(cx: &mut EvalContext) -> String {
    /// Marks the layout of RFC 9562.
    const VARIANT_BIT: u16 = 1 << 15;
    /// Marks a node that is no network address.
    const MULTICAST_BIT: u64 = 1 << 40;

    cx.is_volatile.set(true);

    let ticks = cx.clock.unix_millis() * TICKS_PER_MILLISECOND + UNIX_EPOCH_TICKS;
    let low = ticks as u32;
    let middle = (ticks >> 32) as u16;
    let high = ticks >> 48;

    let random = cx.rng.u64();
    let sequence = (random as u16 >> 2) | VARIANT_BIT;
    let node = (random >> 16) | MULTICAST_BIT;

    format!("{low:08x}-{middle:04x}-1{high:03x}-{sequence:04x}-{node:012x}")
}

/// The first half of a UUID, which has its version and its time.
struct UuidHead {
    /// The first two groups of its text.
    first_48_bits: u64,
    version: u64,
    last_12_bits: u64,
}

/// The hyphens are optional, and braces may surround the digits.
fn parse_uuid(text: &[u8]) -> Result<UuidHead> {
    let mut digits = match text {
        [b'{', inner @ .., b'}'] => inner.to_vec(),
        _ => text.to_vec(),
    };
    if digits.len() == 36 && HYPHEN_OFFSETS.iter().all(|offset| digits[*offset] == b'-') {
        digits.retain(|byte| *byte != b'-');
    }

    let Ok(bytes) = hex::FromHex::from_hex(digits) else {
        let message = format!("Incorrect UUID value: '{}'", text.escape_ascii());
        return Err(Error::sql(code::WRONG_VALUE_FOR_FUNCTION, message));
    };

    let head = (u128::from_be_bytes(bytes) >> 64) as u64;
    Ok(UuidHead {
        first_48_bits: head >> 16,
        version: head >> 12 & 0xf,
        last_12_bits: head & 0xfff,
    })
}

pub(crate) fn uuid_version(text: &[u8]) -> Result<u64> {
    Ok(parse_uuid(text)?.version)
}

/// Returns the Unix time in a UUID, or NULL if its version has none.
pub(crate) fn uuid_timestamp(text: &[u8]) -> Result<Option<Decimal>> {
    let head = parse_uuid(text)?;

    let ticks = match head.version {
        // Version 1 has the low part of the time first.
        1 => {
            let low = head.first_48_bits >> 16;
            let middle = head.first_48_bits & 0xffff;
            head.last_12_bits << 48 | middle << 32 | low
        }
        6 => head.first_48_bits << 12 | head.last_12_bits,
        7 => head.first_48_bits * TICKS_PER_MILLISECOND + UNIX_EPOCH_TICKS,
        _ => return Ok(None),
    };

    let unix_micros = (i128::from(ticks) - i128::from(UNIX_EPOCH_TICKS)) / 10;
    Ok(Some(Decimal::new(unix_micros, 6)))
}
