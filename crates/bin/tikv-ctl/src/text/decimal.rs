//! Shows a decimal of a TiDB key as text. `sql_types` decodes it; this module only rejects what no
//! column can hold, so that arbitrary bytes are not mistaken for a decimal.

use sql_types::Decimal;

/// MySQL's maximum precision and scale of a column.
const PRECISION_MAX: u8 = 65;
const SCALE_MAX: u8 = 30;

/// This bit of the byte after the precision and the scale is set unless the number is negative.
const NON_NEGATIVE_BIT: u8 = 0x80;

/// Decodes the decimal at the start of `rest` and advances past it. Returns `None` if it is
/// invalid.
pub(crate) fn decode(rest: &mut &[u8]) -> Option<String> {
    let [precision, scale, first_byte, ..] = **rest else {
        return None;
    };
    if precision == 0 || precision > PRECISION_MAX || scale > SCALE_MAX {
        return None;
    }

    // `Decimal::decode` advances its input even if it fails.
    let mut input = *rest;
    let decimal = Decimal::decode(&mut input).ok()?;
    *rest = input;

    // `Decimal` has no negative zero, but the keys with `-0.0` and `0.0` are different keys.
    let has_minus_sign = first_byte & NON_NEGATIVE_BIT == 0;
    if has_minus_sign && decimal.is_zero() {
        return Some(format!("-{decimal}"));
    }

    Some(decimal.to_string())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use test_case::test_case;

    use super::*;

    // 1234567890.1234 as decimal(14, 4) is the example in MySQL's documentation of the format.
    #[test_case("0e04810dfb38d204d2", Some("1234567890.1234"); "documented")]
    #[test_case("0e047ef204c72dfb2d", Some("-1234567890.1234"); "documented, negative")]
    #[test_case("0100 80", Some("0"); "zero")]
    #[test_case("0100 7f", Some("-0"); "negative zero")]
    #[test_case("0202 8c", Some("0.12"); "no integer part")]
    #[test_case("0a00 80000000ff", Some("255"); "full groups")]
    #[test_case("0a00 80ffffffff", None; "a group with too many digits")]
    #[test_case("0000", None; "no precision")]
    #[test_case("0103 80", None; "scale above precision")]
    #[test_case("4200", None; "precision above the largest")]
    #[test_case("0e04810dfb", None; "truncated")]
    fn decoded(hex: &str, text: Option<&str>) {
        let bytes = hex::decode(hex.replace(' ', "")).unwrap();
        let mut rest = bytes.as_slice();
        assert_eq!(decode(&mut rest).as_deref(), text);
        assert_eq!(rest.is_empty(), text.is_some());
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes: Vec<u8>) {
            let _ = decode(&mut bytes.as_slice());
        }
    }
}
