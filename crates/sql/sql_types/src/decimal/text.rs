//! Decimals from and to text and doubles.

use std::fmt;

use num_bigint::BigInt;

use super::{DIGITS_MAX, Decimal, Rounding, power};
use crate::text::{take_prefix, take_while, trim_space};

/// How much of a text [`Decimal::parse`] has used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parsed {
    /// All of it.
    Exact,
    /// Other characters follow the number, or it has too many fraction digits.
    Truncated,
    /// It does not start with a number. The value is 0.
    Invalid,
    /// The number is too large. The value is the largest with its sign.
    Overflow,
}

/// Takes the digits at the start of `text`.
pub fn split_digits<'a>(text: &mut &'a [u8]) -> &'a [u8] {
    take_while(text, |byte| byte.is_ascii_digit())
}

/// Takes the sign at the start of `text`, if there is one. Returns whether it is a minus.
pub fn split_sign(text: &mut &[u8]) -> bool {
    !take_prefix(text, b"+") && take_prefix(text, b"-")
}

/// Takes an exponent, if one follows. TiDB allows space after its letter: `2e 3` is 2000.
fn split_exponent(text: &mut &[u8]) -> i64 {
    let [b'e' | b'E', after_letter @ ..] = text else {
        return 0;
    };

    let mut rest = trim_space(after_letter);
    let is_negative = split_sign(&mut rest);
    let digits = split_digits(&mut rest);
    if digits.is_empty() {
        return 0;
    }
    *text = rest;

    // Any larger exponent has the same effect, and this one cannot overflow the scale.
    let magnitude = crate::time::number(digits).min(1 << 40);
    if is_negative { -magnitude } else { magnitude }
}

impl Decimal {
    /// Parses the number at the start of `text`, which may have an exponent.
    pub fn parse(text: &[u8]) -> (Decimal, Parsed) {
        let mut rest = trim_space(text);
        let is_negative = split_sign(&mut rest);
        let integer = split_digits(&mut rest);
        let fraction = match take_prefix(&mut rest, b".") {
            true => split_digits(&mut rest),
            false => &[],
        };
        if integer.is_empty() && fraction.is_empty() {
            return (Decimal::default(), Parsed::Invalid);
        }

        let all_digits = [integer, fraction].concat();
        let mut digits = &all_digits[..];
        take_while(&mut digits, |digit| digit == b'0');

        // An exponent drops the zeros at the end: `1.50` has two fraction digits, `1.50e1` none.
        let exponent = split_exponent(&mut rest);
        let mut scale = fraction.len() as i64 - exponent;
        if exponent != 0 {
            while let [leading @ .., b'0'] = digits {
                digits = leading;
                scale -= 1;
            }
            if digits.is_empty() {
                scale = 0;
            }
        }

        let (magnitude, parsed) = match Decimal::from_digits(digits, scale) {
            None => (Decimal::largest(DIGITS_MAX, 0), Parsed::Overflow),
            Some(value) if rest.is_empty() && i64::from(value.scale) >= scale => {
                (value, Parsed::Exact)
            }
            Some(value) => (value, Parsed::Truncated),
        };
        match is_negative {
            true => (magnitude.negated(), parsed),
            false => (magnitude, parsed),
        }
    }

    /// Takes digits without leading zeros, and any scale. Returns `None` if the value overflows.
    fn from_digits(digits: &[u8], scale: i64) -> Option<Decimal> {
        let kept_scale = scale.min(DIGITS_MAX as i64);
        let kept_count = (digits.len() as i64 - (scale - kept_scale)).max(0);
        if kept_count - kept_scale > DIGITS_MAX as i64 {
            return None;
        }

        let kept_digits = &digits[..kept_count as usize];
        if kept_digits.is_empty() && kept_scale < scale {
            return Some(Decimal::default());
        }

        // A negative scale stands for zeros at the end.
        let coefficient = BigInt::parse_bytes(kept_digits, 10).unwrap_or_default();
        let zeros = power((-scale).max(0) as usize);
        Decimal::from_big(coefficient * zeros, kept_scale.max(0) as usize)
    }

    /// Converts a double through its shortest text.
    pub fn from_f64(value: f64) -> (Decimal, Parsed) {
        Decimal::parse(crate::real_text(value).as_bytes())
    }

    /// Returns the double that is nearest to the displayed value.
    pub fn to_f64(&self) -> f64 {
        let displayed = self.round(self.display_scale, Rounding::Nearest);

        match displayed.narrow_at(displayed.scale) {
            // Both operands are exact, so the quotient is rounded correctly.
            Some(coefficient) if coefficient.unsigned_abs() < 1 << 53 && displayed.scale < 22 => {
                coefficient as f64 / super::POWERS[usize::from(displayed.scale)] as f64
            }
            _ => displayed
                .to_string()
                .parse()
                .expect("a decimal is a number"),
        }
    }

    /// Returns the digits of the coefficient, with zeros in front up to `width`.
    pub(super) fn digits(&self, width: usize) -> String {
        match &self.wide {
            Some(wide) => format!("{:0width$}", wide.magnitude()),
            None => format!("{:0width$}", self.narrow.unsigned_abs()),
        }
    }
}

/// Prints all stored digits.
impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digits = self.digits(usize::from(self.scale) + 1);
        let (integer, fraction) = digits.split_at(digits.len() - usize::from(self.scale));

        let sign = if self.is_negative() { "-" } else { "" };
        let point = if fraction.is_empty() { "" } else { "." };
        write!(f, "{sign}{integer}{point}{fraction}")
    }
}
