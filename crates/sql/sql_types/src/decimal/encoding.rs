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

/// Set in the first byte of a number that is not negative.
const SIGN_BIT: u8 = 0x80;

/// Reads the groups of a stored decimal.
struct GroupReader<'a> {
    bytes: &'a [u8],
    /// Inverts the bits of a negative number.
    negation_mask: u8,
    /// Flips the first bit, and is 0 afterwards.
    sign_mask: u8,
    is_valid: bool,
}

impl GroupReader<'_> {
    #[inline(always)]
    fn next(&mut self, digits: usize) -> i64 {
        let bytes = self.bytes.split_off(..GROUP_BYTES[digits]);

        let mut group = 0;
        for byte in bytes.unwrap_or_default() {
            let plain = byte ^ self.negation_mask ^ std::mem::take(&mut self.sign_mask);
            group = group << 8 | i64::from(plain);
        }

        self.is_valid &= bytes.is_some() && group < POWERS[digits] as i64;
        group
    }

    /// Reads a magnitude of up to 38 digits. It wraps around only if a group is invalid.
    #[inline(always)]
    fn narrow_magnitude(&mut self, integer_digits: usize, scale: usize) -> i128 {
        groups(integer_digits, scale).fold(0, |sum: i128, digits| {
            let shifted = sum.wrapping_mul(POWERS[digits]);
            shifted.wrapping_add(self.next(digits).into())
        })
    }

    fn wide_magnitude(&mut self, integer_digits: usize, scale: usize) -> BigInt {
        groups(integer_digits, scale).fold(BigInt::ZERO, |sum, digits| {
            sum * POWERS[digits] + self.next(digits)
        })
    }
}

/// One of the three groups of a short decimal. It may be empty.
#[derive(Clone, Copy, Default)]
struct ShortGroup {
    bits: u32,
    /// The power of 10 that it stays below.
    limit: u64,
}

/// Decodes stored decimals of at most 8 bytes in one register. It keeps the groups of the last
/// precision and scale, which the values of a column share.
#[derive(Default)]
pub(crate) struct ShortLayout {
    /// The precision and the scale.
    header: [u8; 2],
    /// The bytes of all groups, or 0 if the header is not that of a short decimal.
    bytes: usize,
    groups: [ShortGroup; 3],
}

impl ShortLayout {
    fn of(header: [u8; 2]) -> Option<ShortLayout> {
        let [precision, scale] = header.map(usize::from);
        let integer_digits = precision.checked_sub(scale)?;

        // The middle group has all whole groups. More than one is not short.
        let group_digits = [
            integer_digits % GROUP,
            (integer_digits / GROUP + scale / GROUP) * GROUP,
            scale % GROUP,
        ];
        let mut bytes = 0;
        for digits in group_digits {
            bytes += GROUP_BYTES.get(digits)?;
        }

        let groups = group_digits.map(|digits| ShortGroup {
            bits: 8 * GROUP_BYTES[digits] as u32,
            limit: POWERS[digits] as u64,
        });
        (bytes <= size_of::<u64>()).then_some(ShortLayout {
            header,
            bytes,
            groups,
        })
    }

    /// Returns the scale of the last decimal.
    #[inline(always)]
    pub(crate) fn scale(&self) -> u8 {
        let [_, scale] = self.header;
        scale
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

        // The body goes to the top of a register, where its first bit becomes the sign.
        let last_bytes = match stored.last_chunk() {
            Some(last) => u64::from_be_bytes(*last),
            None => body
                .iter()
                .fold(0, |bits, byte| bits << 8 | u64::from(*byte)),
        };
        let signed = (last_bytes << (64 - 8 * body.len())) as i64 ^ i64::MIN;
        let is_negative = signed < 0;

        let mut unread = if is_negative { !signed } else { signed } as u64;
        let mut magnitude = 0;
        for ShortGroup { bits, limit } in self.groups {
            // Two shifts, because one by 64 bits for an empty group would overflow.
            let group = unread >> 32 >> (32 - bits);
            if group >= limit {
                return None;
            }
            magnitude = magnitude * limit + group;
            unread <<= bits;
        }

        let magnitude = magnitude as i64;
        Some(if is_negative { -magnitude } else { magnitude })
    }
}

/// The most digits that always fit `i128`.
const NARROW_DIGITS_MAX: usize = 38;

impl Decimal {
    /// Takes a decimal in the stored form.
    #[inline(always)]
    pub fn decode(input: &mut &[u8]) -> Result<Decimal> {
        let malformed = || Error::corrupt("malformed decimal");
        let header = take(input, 2)?;
        let precision = usize::from(header[0]);
        let scale = usize::from(header[1]);
        let integer_digits = precision.checked_sub(scale).ok_or_else(malformed)?;

        let is_negative = input.first().is_some_and(|first| first & SIGN_BIT == 0);
        let sign = if is_negative { -1 } else { 1 };
        let mut reader = GroupReader {
            bytes: input,
            negation_mask: if is_negative { u8::MAX } else { 0 },
            sign_mask: SIGN_BIT,
            is_valid: true,
        };

        let decoded = if precision <= NARROW_DIGITS_MAX {
            let magnitude = reader.narrow_magnitude(integer_digits, scale);
            Some(Decimal::new(magnitude.wrapping_mul(sign), scale as u8))
        } else {
            Decimal::from_big(reader.wide_magnitude(integer_digits, scale) * sign, scale)
        };

        *input = reader.bytes;
        decoded.filter(|_| reader.is_valid).ok_or_else(malformed)
    }

    /// Appends the stored form, with at least `precision` digits.
    pub fn encode(&self, precision: usize, out: &mut Vec<u8>) {
        let scale = usize::from(self.scale);
        let digits = self.digits(precision.min(PRECISION_MAX).max(scale));
        out.extend([digits.len() as u8, self.scale]);

        let first_byte = out.len();
        let mut unwritten = digits.as_bytes();
        for length in groups(digits.len() - scale, scale) {
            let group = number(unwritten.split_off(..length).unwrap_or_default());
            let bits = if self.is_negative() { !group } else { group };
            out.extend_from_slice(&bits.to_be_bytes()[8 - GROUP_BYTES[length]..]);
        }

        out[first_byte] ^= SIGN_BIT;
    }

    /// Appends the 40 bytes of a chunk: the integer digits, both scales, the sign, and nine groups.
    /// The last group of the fraction is padded with zeros on the right.
    #[inline]
    pub(crate) fn write_words(&self, out: &mut Vec<u8>) {
        let mut words = [0_u32; 10];
        let [header, groups @ ..] = &mut words;

        let integer_digits = self
            .write_two_groups(groups)
            .unwrap_or_else(|| self.write_all_groups(groups));

        let sign = self.is_negative().into();
        *header = u32::from_le_bytes([integer_digits as u8, self.scale, self.display_scale, sign]);
        out.extend_from_slice(words.map(u32::to_le_bytes).as_flattened());
    }

    /// Returns the number of integer digits, if the integer and the fraction fit one group each.
    #[inline]
    fn write_two_groups(&self, groups: &mut [u32; 9]) -> Option<usize> {
        let scale = usize::from(self.scale);
        if self.wide.is_some() || scale > GROUP {
            return None;
        }

        let magnitude = u64::try_from(self.narrow.unsigned_abs()).ok()?;
        let unit = POWERS[scale] as u64;
        let integer = magnitude / unit;
        if integer >= BASE {
            return None;
        }

        groups[0] = integer as u32;
        groups[1] = (magnitude % unit * POWERS[GROUP - scale] as u64) as u32;
        Some(integer.max(1).ilog10() as usize + 1)
    }

    /// Returns the number of integer digits.
    fn write_all_groups(&self, groups: &mut [u32; 9]) -> usize {
        // A value below 1 has the digit 0 before the point, unless its fraction fills all groups.
        let scale = usize::from(self.scale);
        let has_free_group = scale <= DIGITS_MAX - GROUP;
        let integer_digits = self.integer_digits().max(has_free_group.into());

        let digits = self.digits(integer_digits.next_multiple_of(GROUP) + scale);
        for (word, group) in groups.iter_mut().zip(digits.as_bytes().chunks(GROUP)) {
            *word = number(group) as u32 * POWERS[GROUP - group.len()] as u32;
        }
        integer_digits
    }

    /// Appends the sign, the exponent, the first 38 digits as a number, and any others as text.
    pub(crate) fn write_key(&self, out: &mut Vec<u8>) {
        out.push((self.narrow.signum() + 1) as u8);
        if self.is_zero() {
            return;
        }

        let start = out.len();
        let digit_count = self.digit_count();
        out.push((DIGITS_MAX + digit_count - usize::from(self.scale)) as u8);

        if let Some(padding) = NARROW_DIGITS_MAX.checked_sub(digit_count) {
            out.extend((self.narrow.abs() * POWERS[padding]).to_be_bytes());
        } else {
            let digits = self.digits(0);
            let (leading, others) = digits.split_at(NARROW_DIGITS_MAX);
            let leading: i128 = leading.parse().expect("38 digits fit");
            out.extend(leading.to_be_bytes());
            out.extend(others.trim_end_matches('0').bytes());
        }
        out.push(0);

        if self.is_negative() {
            out[start..].iter_mut().for_each(|byte| *byte = !*byte);
        }
    }
}
