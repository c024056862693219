//! Hashes, checksums and UUIDs.

use openssl::hash::{MessageDigest, hash};
use sql_types::{Context, Decimal, Error, Result, code};
use tipb::ScalarFuncSig as Sig;

use crate::call::Call;
use crate::expr::Expr;
use crate::types::{Int, Str};

/// The Unix epoch on the clock of UUIDs, which counts 100 ns from 1582.
const UUID_UNIX_EPOCH: u64 = 122_192_928_000_000_000;

fn digest(algorithm: MessageDigest, bytes: &[u8]) -> Result<String> {
    hash(algorithm, bytes)
        .map(hex::encode)
        .map_err(|error| Error::sql(code::UNKNOWN, error.to_string()))
}

fn sha2(_: &mut Context, bytes: &[u8], bits: i64) -> Result<Option<String>> {
    let algorithm = match bits {
        224 => MessageDigest::sha224(),
        0 | 256 => MessageDigest::sha256(),
        384 => MessageDigest::sha384(),
        512 => MessageDigest::sha512(),
        _ => return Ok(None),
    };
    digest(algorithm, bytes).map(Some)
}

fn uncompressed_length(cx: &mut Context, bytes: &[u8]) -> Result<i64> {
    match *bytes {
        [a, b, c, d, _, ..] => return Ok(u32::from_le_bytes([a, b, c, d]).into()),
        [] => {}
        _ => cx.warn(Error::sql(code::ZLIB_DATA, "ZLIB: Input data corrupted")),
    }
    Ok(0)
}

/// Returns a UUID of version 1, with a random clock sequence and node.
fn new_uuid(cx: &Context) -> String {
    cx.is_volatile.set(true);
    let (time, random) = (
        cx.clock.unix_millis() * 10_000 + UUID_UNIX_EPOCH,
        cx.rng.u64(),
    );
    let (low, middle, high) = (time as u32, (time >> 32) as u16, time >> 48);
    let (sequence, node) = (random as u16 >> 2 | 0x8000, random >> 16 | 1 << 40);
    format!("{low:08x}-{middle:04x}-1{high:03x}-{sequence:04x}-{node:012x}")
}

/// Returns the version of a UUID, and its first half.
fn parse_uuid(text: &[u8]) -> Result<(i64, u64)> {
    let mut digits = match text {
        [b'{', inner @ .., b'}'] => inner.to_vec(),
        _ => text.to_vec(),
    };
    if digits.len() == 36 && [8, 13, 18, 23].iter().all(|at| digits[*at] == b'-') {
        digits.retain(|it| *it != b'-');
    }
    let wrong = |_| {
        Error::sql(
            code::WRONG_VALUE_FOR_FUNCTION,
            format!("Incorrect UUID value: '{}'", text.escape_ascii()),
        )
    };
    let bits = u128::from_be_bytes(hex::FromHex::from_hex(digits).map_err(wrong)?);
    Ok(((bits >> 76 & 15) as i64, (bits >> 64) as u64))
}

fn uuid_timestamp(_: &mut Context, text: &[u8]) -> Result<Option<Decimal>> {
    let ticks = match parse_uuid(text)? {
        (1, it) => (it & 0xfff) << 48 | (it >> 16 & 0xffff) << 32 | it >> 32,
        (6, it) => it >> 16 << 12 | it & 0xfff,
        (7, it) => (it >> 16) * 10_000 + UUID_UNIX_EPOCH,
        _ => return Ok(None),
    };
    Ok(Some(Decimal::new(
        (i128::from(ticks) - i128::from(UUID_UNIX_EPOCH)) / 10,
        6,
    )))
}

pub(super) fn build(call: Call) -> Result<Expr> {
    match call.sig {
        Sig::MD5 => call.unary(Str, |_, it| digest(MessageDigest::md5(), it)),
        Sig::SHA1 => call.unary(Str, |_, it| digest(MessageDigest::sha1(), it)),
        Sig::SHA2 => call.binary((Str, Int), sha2),
        Sig::CRC32 => call.map(Str, |it| crc32fast::hash(it) as usize),
        Sig::UncompressedLength => call.unary(Str, uncompressed_length),
        Sig::UUID => call
            .takes(0.., &[], &[])?
            .nullable(|cx, _| Ok(new_uuid(cx))),
        Sig::UUIDVersion => call.unary(Str, |_, it| Ok(parse_uuid(it)?.0)),
        Sig::UUIDTimestamp => call.unary(Str, uuid_timestamp),
        sig => Err(Error::plan(format!(
            "the function {sig:?} is not supported; add its name to mysql.expr_pushdown_blacklist"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use runtime::{Rng, Stepper};

    use super::*;

    /// The examples of RFC 9562, appendix A.
    #[test]
    fn uuids_have_their_versions_and_times() {
        let mut cx = Context::new(Stepper::new(0).clock(), Rng::from_seed(0));
        let time = Some(Decimal::new(1_645_557_742, 0));
        for (text, version, time) in [
            ("C232AB00-9414-11EC-B3C8-9F6BDECED846", 1, time.clone()),
            ("{1EC9414C-232A-6B00-B3C8-9F6BDECED846}", 6, time.clone()),
            ("017F22E279B07CC398C4DC0C0C07398F", 7, time),
            ("919108f7-52d1-4320-9bac-f847db4148a8", 4, None),
        ] {
            assert_eq!(parse_uuid(text.as_bytes()).unwrap().0, version);
            assert_eq!(uuid_timestamp(&mut cx, text.as_bytes()), Ok(time));
            assert!(parse_uuid(&text.as_bytes()[1..]).is_err());
        }
    }
}
