//! Decimals from and to text and doubles.

use std::fmt;

use num_bigint::BigInt;

use super::{DIGITS_MAX, Decimal, Rounding, power};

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
    let (digits, rest) = text.split_at(text.iter().take_while(|it| it.is_ascii_digit()).count());
    *text = rest;
    digits
}

/// Takes the sign at the start of `text`, if there is one. Returns whether it is a minus.
pub fn split_sign(text: &mut &[u8]) -> bool {
    matches!(text, [b'+' | b'-', ..]) && text.split_off_first() == Some(&b'-')
}

impl Decimal {
    /// Parses the number at the start of `text`, which may have an exponent.
    pub fn parse(text: &[u8]) -> (Decimal, Parsed) {
        let mut text = text.trim_ascii();
        let (is_negative, integer, mut fraction) =
            (split_sign(&mut text), split_digits(&mut text), &[][..]);
        if let Some(rest) = text.strip_prefix(b".") {
            text = rest;
            fraction = split_digits(&mut text);
        }
        let (mut digits, mut scale) = ([integer, fraction].concat(), fraction.len() as i64);
        if digits.is_empty() {
            return (Decimal::default(), Parsed::Invalid);
        }
        digits.drain(..digits.iter().take_while(|it| **it == b'0').count());
        if let [b'e' | b'E', rest @ ..] = text {
            let mut rest = rest.trim_ascii_start();
            let (is_down, exponent) = (split_sign(&mut rest), split_digits(&mut rest));
            text = if exponent.is_empty() { text } else { rest };
            let exponent = crate::time::number(exponent).min(1 << 40);
            scale += if is_down { exponent } else { -exponent };
            while exponent != 0 && digits.pop_if(|it| *it == b'0').is_some() {
                scale -= 1;
            }
            scale = if exponent != 0 && digits.is_empty() {
                0
            } else {
                scale
            };
        }
        let (value, parsed) = match Decimal::from_digits(&digits, scale) {
            None => (Decimal::largest(DIGITS_MAX, 0), Parsed::Overflow),
            Some(value) if text.is_empty() && i64::from(value.scale) >= scale => {
                (value, Parsed::Exact)
            }
            Some(value) => (value, Parsed::Truncated),
        };
        (if is_negative { value.negated() } else { value }, parsed)
    }

    /// Takes digits without leading zeros, and any scale.
    fn from_digits(digits: &[u8], scale: i64) -> Option<Decimal> {
        let kept_scale = scale.min(DIGITS_MAX as i64);
        let kept = (digits.len() as i64 - (scale - kept_scale)).max(0);
        if kept - kept_scale > DIGITS_MAX as i64 {
            return None;
        }
        match BigInt::parse_bytes(&digits[..kept as usize], 10) {
            None if kept_scale < scale => Some(Decimal::default()),
            coefficient => {
                let zeros = power((-scale).max(0) as usize);
                Decimal::from_big(
                    coefficient.unwrap_or_default() * zeros,
                    kept_scale.max(0) as usize,
                )
            }
        }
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
            Some(it) if it.unsigned_abs() < 1 << 53 && displayed.scale < 22 => {
                it as f64 / super::POWERS[usize::from(displayed.scale)] as f64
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
