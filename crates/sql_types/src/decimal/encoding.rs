//! The stored form of a decimal, its form in a chunk, and its sort key.
//!
//! The stored form is the precision, the scale, and big-endian groups of up to nine digits that are
//! counted from the point. A negative number has all bits inverted. Then the first bit is flipped.

use std::iter::repeat_n;

use num_bigint::BigInt;

use super::{DIGITS_MAX, Decimal, GROUP, POWERS};
use crate::datum::take;
use crate::time::number;
use crate::{Error, Result};

/// The bytes of a group, by its digits.
const GROUP_BYTES: [usize; GROUP + 1] = [0, 1, 1, 2, 2, 3, 3, 4, 4, 4];
const BASE: u64 = 1_000_000_000;
/// The largest precision of a column.
const PRECISION_MAX: usize = 65;

/// Returns the number of digits in each group. The first and the last may have none.
fn groups(integer: usize, fraction: usize) -> impl Iterator<Item = usize> {
    let whole = repeat_n(GROUP, integer / GROUP + fraction / GROUP);
    [integer % GROUP]
        .into_iter()
        .chain(whole)
        .chain([fraction % GROUP])
}

/// Reads the groups of a stored decimal.
struct GroupReader<'a> {
    bytes: &'a [u8],
    /// Inverts the bits of a negative number.
    mask: u8,
    /// Flips the first bit, and is 0 afterwards.
    first: u8,
    is_valid: bool,
}

impl GroupReader<'_> {
    #[inline(always)]
    fn next(&mut self, digits: usize) -> i64 {
        let (bytes, mut group) = (self.bytes.split_off(..GROUP_BYTES[digits]), 0);
        for byte in bytes.unwrap_or_default() {
            group = group << 8 | i64::from(byte ^ self.mask ^ std::mem::take(&mut self.first));
        }
        self.is_valid &= bytes.is_some() && group < POWERS[digits] as i64;
        group
    }
}

/// Decodes stored decimals of at most 8 bytes in one register. It keeps the groups of the last
/// precision and scale, which the values of a column share.
#[derive(Default)]
pub(crate) struct ShortLayout {
    header: [u8; 2],
    /// The bytes of all groups, or 0 if the header is not that of a short decimal.
    bytes: usize,
    /// The bits of each group, and the power of 10 that it stays below.
    groups: [(u32, u64); 3],
}

impl ShortLayout {
    fn of(header: [u8; 2]) -> Option<ShortLayout> {
        let (integer, scale) = (
            usize::from(header[0].checked_sub(header[1])?),
            usize::from(header[1]),
        );
        let digits = [
            integer % GROUP,
            (integer / GROUP + scale / GROUP) * GROUP,
            scale % GROUP,
        ];
        let bytes = digits
            .iter()
            .map(|it| GROUP_BYTES.get(*it))
            .sum::<Option<usize>>()?;
        let groups = digits.map(|it| (8 * GROUP_BYTES[it] as u32, POWERS[it] as u64));
        (bytes <= 8).then_some(ShortLayout {
            header,
            bytes,
            groups,
        })
    }

    /// Returns the coefficient, or `None` if the decimal is long or malformed.
    #[inline(always)]
    pub(crate) fn coefficient(&mut self, stored: &[u8]) -> Option<i64> {
        let (&header, body) = stored.split_first_chunk()?;
        if header != self.header {
            *self = ShortLayout::of(header).unwrap_or(ShortLayout {
                header,
                ..ShortLayout::default()
            });
        }
        if body.is_empty() || body.len() != self.bytes {
            return None;
        }
        let last = match stored.last_chunk() {
            Some(last) => u64::from_be_bytes(*last),
            None => body.iter().fold(0, |bits, it| bits << 8 | u64::from(*it)),
        };
        let signed = (last << (64 - 8 * body.len())) as i64 ^ i64::MIN;
        let (mut bits, mut sum) = (if signed < 0 { !signed } else { signed } as u64, 0);
        for (width, limit) in self.groups {
            let group = bits >> 32 >> (32 - width);
            if group >= limit {
                return None;
            }
            (bits, sum) = (bits << width, sum * limit + group);
        }
        Some(if signed < 0 {
            -(sum as i64)
        } else {
            sum as i64
        })
    }
}

impl Decimal {
    /// Takes a decimal in the stored form.
    #[inline(always)]
    pub fn decode(input: &mut &[u8]) -> Result<Decimal> {
        let (header, malformed) = (take(input, 2)?, || Error::corrupt("malformed decimal"));
        let (precision, scale) = (usize::from(header[0]), usize::from(header[1]));
        let integer = precision.checked_sub(scale).ok_or_else(malformed)?;
        let sign = if input.first().is_some_and(|it| it & 0x80 == 0) {
            -1_i8
        } else {
            1
        };
        let mut reader = GroupReader {
            bytes: input,
            mask: (sign >> 7) as u8,
            first: 0x80,
            is_valid: true,
        };
        let decoded = if precision < POWERS.len() {
            let mut sum = i128::from(reader.next(integer % GROUP));
            for _ in 0..integer / GROUP + scale / GROUP {
                sum = sum
                    .wrapping_mul(BASE.into())
                    .wrapping_add(reader.next(GROUP).into());
            }
            sum = sum
                .wrapping_mul(POWERS[scale % GROUP])
                .wrapping_add(reader.next(scale % GROUP).into());
            Some(Decimal::new(
                if sign < 0 { sum.wrapping_neg() } else { sum },
                header[1],
            ))
        } else {
            let add = |sum: BigInt, digits| sum * POWERS[digits] + reader.next(digits);
            Decimal::from_big(groups(integer, scale).fold(BigInt::ZERO, add) * sign, scale)
        };
        *input = reader.bytes;
        decoded.filter(|_| reader.is_valid).ok_or_else(malformed)
    }

    /// Appends the stored form, with at least `precision` digits.
    pub fn encode(&self, precision: usize, out: &mut Vec<u8>) {
        let scale = usize::from(self.scale);
        let digits = self.digits(precision.min(PRECISION_MAX).max(scale));
        out.extend([digits.len() as u8, self.scale]);
        let (first, mut rest) = (out.len(), digits.as_bytes());
        for length in groups(digits.len() - scale, scale) {
            let group = number(rest.split_off(..length).unwrap_or_default());
            let bits = if self.is_negative() { !group } else { group };
            out.extend_from_slice(&bits.to_be_bytes()[8 - GROUP_BYTES[length]..]);
        }
        out[first] ^= 0x80;
    }

    /// Appends the 40 bytes of a chunk: the integer digits, both scales, the sign, and nine groups.
    #[inline]
    pub(crate) fn write_words(&self, out: &mut Vec<u8>) {
        let (scale, mut words) = (usize::from(self.scale), [0_u32; 10]);
        let integer_digits = match u64::try_from(self.narrow.unsigned_abs()) {
            Ok(short)
                if self.wide.is_none() && scale <= GROUP && short / BASE < POWERS[scale] as u64 =>
            {
                let unit = POWERS[scale] as u64;
                words[1] = (short / unit) as u32;
                words[2] = (short % unit * POWERS[GROUP - scale] as u64) as u32;
                words[1].max(1).ilog10() as usize + 1
            }
            _ => {
                let integer = self
                    .integer_digits()
                    .max(usize::from(scale <= DIGITS_MAX - GROUP));
                let digits = self.digits(integer.next_multiple_of(GROUP) + scale);
                for (word, group) in words[1..].iter_mut().zip(digits.as_bytes().chunks(GROUP)) {
                    *word = number(group) as u32 * POWERS[GROUP - group.len()] as u32;
                }
                integer
            }
        };
        let sign = self.is_negative().into();
        words[0] = u32::from_le_bytes([integer_digits as u8, self.scale, self.display_scale, sign]);
        out.extend_from_slice(words.map(u32::to_le_bytes).as_flattened());
    }

    /// Appends the sign, the exponent and the significant digits.
    pub(crate) fn write_key(&self, out: &mut Vec<u8>) {
        out.push((self.narrow.signum() + 1) as u8);
        if !self.is_zero() {
            let (digits, mask) = (self.digits(0), if self.is_negative() { 0xff } else { 0 });
            let exponent = (DIGITS_MAX + digits.len() - usize::from(self.scale)) as u8;
            let bytes = [exponent]
                .into_iter()
                .chain(digits.trim_end_matches('0').bytes());
            out.extend(bytes.chain([0]).map(|it| it ^ mask));
        }
    }
}
