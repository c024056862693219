//! MySQL's decimals and their arithmetic.
//!
//! A value is a coefficient and two scales. The display scale is smaller than the stored one after
//! a division, which keeps hidden digits. A value has at most nine groups of nine digits, counted
//! separately before and after the point. Arithmetic runs on `i128`, and on big integers only if
//! that overflows.

mod encoding;
#[cfg(test)]
mod tests;
mod text;

use std::cmp::Ordering;

pub(crate) use encoding::ShortLayout;
use num_bigint::{BigInt, Sign};
pub use text::{Parsed, split_digits, split_sign};

/// The digits of a group.
const GROUP: usize = 9;
const DIGITS_MAX: usize = 9 * GROUP;
/// The largest scale of a column.
const SCALE_MAX: u8 = 30;

/// The powers of 10 that fit `i128`.
static POWERS: [i128; 39] = {
    let mut powers = [1; 39];

    let mut exponent = 1;
    while exponent < powers.len() {
        powers[exponent] = powers[exponent - 1] * 10;
        exponent += 1;
    }
    powers
};

fn power(exponent: usize) -> BigInt {
    BigInt::from(10).pow(exponent as u32)
}

/// Multiplies without the slow overflow check of `i128` if both factors are short.
#[inline]
fn product(a: i128, b: i128) -> Option<i128> {
    match (i64::try_from(a), i64::try_from(b)) {
        (Ok(a), Ok(b)) => Some(i128::from(a) * i128::from(b)),
        _ => a.checked_mul(b),
    }
}

/// The direction in which digits are dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rounding {
    /// To the nearest value, and away from zero at a tie.
    Nearest,
    /// Towards zero.
    Truncate,
    /// Upwards.
    Ceiling,
    /// Downwards.
    Floor,
}

/// An exact number. Comparisons ignore the scales.
#[derive(Clone, Debug, Default)]
pub struct Decimal {
    /// The coefficient, or its sign if it is `wide`.
    narrow: i128,
    /// The coefficient, if it does not fit `narrow`.
    wide: Option<Box<BigInt>>,
    scale: u8,
    display_scale: u8,
}

impl Decimal {
    /// Returns `coefficient` divided by 10 to the power of `scale`, which is at most 81.
    #[inline]
    pub fn new(coefficient: i128, scale: u8) -> Decimal {
        Decimal {
            narrow: coefficient,
            wide: None,
            scale,
            display_scale: scale,
        }
    }

    /// Drops the fraction digits that do not fit. Returns `None` if the integer part does not fit.
    fn from_big(mut coefficient: BigInt, scale: usize) -> Option<Decimal> {
        let digit_count = coefficient.magnitude().to_string().len();
        let integer_digits = digit_count.saturating_sub(scale);
        let space_left = DIGITS_MAX.checked_sub(integer_digits.next_multiple_of(GROUP))?;

        let kept_scale = scale.min(space_left);
        if kept_scale < scale {
            coefficient /= power(scale - kept_scale);
        }

        if let Ok(narrow) = i128::try_from(&coefficient) {
            return Some(Decimal::new(narrow, kept_scale as u8));
        }
        let sign = match coefficient.sign() {
            Sign::Minus => -1,
            Sign::NoSign | Sign::Plus => 1,
        };
        Some(Decimal {
            wide: Some(Box::new(coefficient)),
            ..Decimal::new(sign, kept_scale as u8)
        })
    }

    /// Returns the largest value of a type.
    pub fn largest(precision: usize, scale: u8) -> Decimal {
        Decimal::from_big(power(precision.min(DIGITS_MAX)) - 1, scale.into()).unwrap_or_default()
    }

    /// Returns the coefficient at a scale that is not below its own, if it fits.
    #[inline]
    fn narrow_at(&self, scale: u8) -> Option<i128> {
        match scale - self.scale {
            _ if self.wide.is_some() => None,
            0 => Some(self.narrow),
            more => product(self.narrow, *POWERS.get(usize::from(more))?),
        }
    }

    /// Returns the coefficient at a scale that is not below its own.
    fn big_at(&self, scale: impl Into<usize>) -> BigInt {
        let coefficient = match &self.wide {
            Some(wide) => BigInt::clone(wide),
            None => self.narrow.into(),
        };

        coefficient * power(scale.into() - usize::from(self.scale))
    }

    #[inline]
    fn displayed_at(mut self, scale: u8) -> Decimal {
        self.display_scale = scale;
        self
    }

    /// Returns the stored scale.
    pub fn scale(&self) -> u8 {
        self.scale
    }

    /// Returns whether it is zero.
    #[inline]
    pub fn is_zero(&self) -> bool {
        self.narrow == 0
    }

    /// Returns whether it is below zero.
    #[inline]
    pub fn is_negative(&self) -> bool {
        self.narrow < 0
    }

    /// Returns the number of digits before the point, which is 0 below 1.
    pub fn integer_digits(&self) -> usize {
        self.digit_count().saturating_sub(self.scale.into())
    }

    /// Returns the number of digits of the coefficient, which is 0 for zero.
    fn digit_count(&self) -> usize {
        if let Some(wide) = &self.wide {
            return wide.magnitude().to_string().len();
        }

        let exponent = self.narrow.unsigned_abs().checked_ilog10();
        exponent.map_or(0, |exponent| exponent as usize + 1)
    }

    /// Combines the coefficients at the larger scale.
    #[inline(always)]
    fn aligned(
        &self,
        other: &Decimal,
        narrow: impl Fn(i128, i128) -> Option<i128>,
        wide: fn(BigInt, BigInt) -> BigInt,
    ) -> Option<Decimal> {
        let scale = self.scale.max(other.scale);
        let both = self.narrow_at(scale).zip(other.narrow_at(scale));

        let result = match both.and_then(|(a, b)| narrow(a, b)) {
            Some(coefficient) => Decimal::new(coefficient, scale),
            None => Decimal::from_big(wide(self.big_at(scale), other.big_at(scale)), scale.into())?,
        };
        Some(result.displayed_at(self.display_scale.max(other.display_scale)))
    }

    /// Returns the sum, or `None` if it overflows.
    #[inline]
    pub fn checked_add(&self, other: &Decimal) -> Option<Decimal> {
        self.aligned(other, i128::checked_add, |a, b| a + b)
    }

    /// Adds in place. Returns `None` if the sum overflows.
    #[inline(always)]
    pub fn accumulate(&mut self, other: &Decimal) -> Option<()> {
        let is_alike = (self.scale, self.display_scale) == (other.scale, other.display_scale);

        match self.narrow.checked_add(other.narrow) {
            Some(sum) if is_alike && self.wide.is_none() && other.wide.is_none() => {
                self.narrow = sum
            }
            _ => *self = self.checked_add(other)?,
        }
        Some(())
    }

    /// Returns the difference, or `None` if it overflows.
    #[inline]
    pub fn checked_sub(&self, other: &Decimal) -> Option<Decimal> {
        self.aligned(other, i128::checked_sub, |a, b| a - b)
    }

    /// Returns the remainder with the sign of `self`, or `None` if `other` is zero.
    pub fn checked_rem(&self, other: &Decimal) -> Option<Decimal> {
        if other.is_zero() {
            return None;
        }

        self.aligned(other, i128::checked_rem, |a, b| a % b)
    }

    /// Returns the value with the other sign.
    pub fn negated(&self) -> Decimal {
        Decimal::default()
            .checked_sub(self)
            .expect("the digits stay the same")
    }

    /// Returns the product, or `None` if it overflows.
    #[inline]
    pub fn checked_mul(&self, other: &Decimal) -> Option<Decimal> {
        let scale = self.scale + other.scale;
        let both = self.narrow_at(self.scale).zip(other.narrow_at(other.scale));

        let result = match both.and_then(|(a, b)| product(a, b)) {
            Some(coefficient) if scale <= SCALE_MAX => Decimal::new(coefficient, scale),
            _ => self.wide_product(other)?,
        };

        let display_scale = self.display_scale + other.display_scale;
        Some(result.displayed_at(display_scale.min(SCALE_MAX)))
    }

    /// TiDB keeps one hidden digit of a product, and truncates the others.
    #[cold]
    fn wide_product(&self, other: &Decimal) -> Option<Decimal> {
        let exact = self.big_at(self.scale) * other.big_at(other.scale);
        let exact_scale = usize::from(self.scale + other.scale);
        let kept_scale = exact_scale.min(usize::from(SCALE_MAX) + 1);

        Decimal::from_big(exact / power(exact_scale - kept_scale), kept_scale)
    }

    /// MySQL divides in whole groups, so `2 / 3` has nine digits, of which it displays four.
    fn quotient_scale(&self, other: &Decimal, increment: u8) -> usize {
        let dividend_scale = usize::from(self.scale);
        let divisor_scale = usize::from(other.scale);
        let in_groups = |digits: usize| digits.next_multiple_of(GROUP);

        let of_operands = in_groups(dividend_scale) + in_groups(divisor_scale);
        let wanted = in_groups(dividend_scale + divisor_scale + usize::from(increment));
        of_operands.max(wanted)
    }

    /// Returns the position of the first digit relative to the point, and the first group.
    fn exponent_and_leading_group(&self) -> (isize, Option<i64>) {
        let fraction_digits = usize::from(self.scale).next_multiple_of(GROUP);
        let digits = self.big_at(fraction_digits).magnitude().to_string();

        let exponent = digits.len() as isize - fraction_digits as isize;
        let leading_group = digits.as_bytes().rchunks(GROUP).next_back();
        (exponent, leading_group.map(crate::time::number))
    }

    /// Returns whether MySQL finds no space for all fraction digits of a quotient. It estimates the
    /// integer digits from the exponents and the leading groups of the operands.
    pub fn is_quotient_truncated(&self, other: &Decimal, increment: u8) -> bool {
        let scale = self.quotient_scale(other, increment);
        let surely_fits = self.wide.is_none() && scale <= 2 * GROUP;
        if self.is_zero() || surely_fits {
            return false;
        }

        let (dividend_exponent, dividend_group) = self.exponent_and_leading_group();
        let (divisor_exponent, divisor_group) = other.exponent_and_leading_group();
        let integer_digits =
            dividend_exponent - divisor_exponent + isize::from(dividend_group >= divisor_group);

        integer_digits.max(0) as usize + scale > DIGITS_MAX
    }

    /// Returns the quotient, displayed with `increment` more digits than `self`. Returns `None` if
    /// it overflows or `other` is zero.
    pub fn checked_div(&self, other: &Decimal, increment: u8) -> Option<Decimal> {
        let display_scale = self.display_scale.saturating_add(increment).min(SCALE_MAX);
        if other.is_zero() {
            return None;
        }
        if self.is_zero() {
            return Some(Decimal::new(0, display_scale));
        }

        let scale = self.quotient_scale(other, increment);
        let quotient = self.narrow_quotient(other, scale).or_else(|| {
            let dividend = self.big_at(scale + usize::from(other.scale));
            Decimal::from_big(dividend / other.big_at(other.scale), scale)
        })?;

        Some(quotient.displayed_at(display_scale))
    }

    /// Returns the quotient at `scale`, if the division fits `i128`.
    fn narrow_quotient(&self, other: &Decimal, scale: usize) -> Option<Decimal> {
        if scale > DIGITS_MAX {
            return None;
        }

        let dividend = self.narrow_at(other.scale.checked_add(scale as u8)?)?;
        let divisor = other.narrow_at(other.scale)?;
        Some(Decimal::new(dividend.checked_div(divisor)?, scale as u8))
    }

    /// Returns the value with `scale` fraction digits, as far as they fit.
    pub fn round(&self, scale: u8, rounding: Rounding) -> Decimal {
        if scale >= self.scale {
            let padded = self.checked_add(&Decimal::new(0, scale));
            return padded
                .expect("the integer part stays the same")
                .displayed_at(scale);
        }

        let dropped_digits = usize::from(self.scale - scale);
        let carry = |is_exact: bool, reaches_half: bool| match rounding {
            Rounding::Nearest if reaches_half => self.narrow.signum(),
            Rounding::Ceiling if !is_exact && !self.is_negative() => 1,
            Rounding::Floor if !is_exact && self.is_negative() => -1,
            _ => 0,
        };

        if let (None, Some(unit)) = (&self.wide, POWERS.get(dropped_digits)) {
            let dropped = (self.narrow % unit).abs();
            let carry = carry(dropped == 0, dropped >= unit / 2);
            return Decimal::new(self.narrow / unit + carry, scale);
        }

        let coefficient = self.big_at(self.scale);
        let unit = power(dropped_digits);
        let twice_dropped: BigInt = &coefficient % &unit * 2;
        let carry = carry(
            twice_dropped.sign() == Sign::NoSign,
            twice_dropped.magnitude() >= unit.magnitude(),
        );
        Decimal::from_big(coefficient / unit + carry, scale.into())
            .expect("a fraction group is free")
    }

    /// Returns the value in units of 10 to the power of `-scale`, clamped to `i128`.
    pub fn to_units(&self, scale: u8, rounding: Rounding) -> i128 {
        let rounded = self.round(scale, rounding);

        rounded
            .narrow_at(scale)
            .unwrap_or(self.narrow.signum() * i128::MAX)
    }
}

impl Ord for Decimal {
    #[inline]
    fn cmp(&self, other: &Decimal) -> Ordering {
        let scale = self.scale.max(other.scale);

        match (self.narrow_at(scale), other.narrow_at(scale)) {
            (Some(a), Some(b)) => a.cmp(&b),
            _ => self.big_at(scale).cmp(&other.big_at(scale)),
        }
    }
}

impl PartialOrd for Decimal {
    fn partial_cmp(&self, other: &Decimal) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Decimal {
    fn eq(&self, other: &Decimal) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Decimal {}
