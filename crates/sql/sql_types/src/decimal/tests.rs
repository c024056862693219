//! Decimals against known encodings, and against arithmetic on big integers.

use proptest::prelude::*;
use test_case::test_case;

use super::*;

fn decimal(text: &str) -> Decimal {
    Decimal::parse(text.as_bytes()).0
}

/// Returns a number in units of 10^-100, without using [`Decimal`].
fn exact(number: impl ToString) -> BigInt {
    let text = number.to_string();
    let (integer, fraction) = text.split_once('.').unwrap_or((&text, ""));
    format!("{integer}{fraction:0<100}").parse().unwrap()
}

#[test_case("12.34", 5, "0502800c22")]
#[test_case("-12.34", 5, "05027ff3dd")]
#[test_case("0", 0, "010080")]
#[test_case("0.5", 0, "010185")]
#[test_case("9876543210.0120", 14, "0e0489343efcea0078")]
fn stored_form_is_mysqls(text: &str, precision: usize, expected: &str) {
    let mut bytes = Vec::new();
    decimal(text).encode(precision, &mut bytes);
    assert_eq!(hex::encode(bytes), expected);
}

#[test_case("12.34", "020202000c00000000fd4314")]
#[test_case("-1000000002.5", "0a01010101000000020000000065cd1d")]
fn chunk_form_has_left_aligned_fractions(text: &str, expected: &str) {
    let mut bytes = Vec::new();
    decimal(text).write_words(&mut bytes);
    assert_eq!(hex::encode(bytes), format!("{expected:0<80}"));
}

#[test_case(" -001.50 ", "-1.50", Parsed::Exact)]
#[test_case("1.50e1", "15", Parsed::Exact)]
#[test_case(".5e-2x", "0.005", Parsed::Truncated)]
#[test_case("2e 3", "2000", Parsed::Exact)]
#[test_case("1e", "1", Parsed::Truncated)]
#[test_case("1e-99999999999999999999", "0", Parsed::Truncated)]
#[test_case("x", "0", Parsed::Invalid)]
#[test_case("1e81", &"9".repeat(81), Parsed::Overflow)]
fn text_is_parsed_as_far_as_it_is_a_number(text: &str, expected: &str, how: Parsed) {
    let (value, parsed) = Decimal::parse(text.as_bytes());
    assert_eq!((&*value.to_string(), parsed), (expected, how));
}

#[test]
fn quotient_keeps_hidden_digits() {
    let quotient = decimal("2").checked_div(&decimal("3"), 4).unwrap();
    assert_eq!(
        (&*quotient.to_string(), quotient.to_f64()),
        ("0.666666666", 0.6667)
    );
}

const NUMBER: &str = r"-?([0-9]{1,45}|[09]{1,20}|[0-2])(\.([0-9]{1,27}|[059]{1,3}))?";

proptest! {
    #[test]
    fn arithmetic_is_that_of_big_integers(a in NUMBER, b in NUMBER, scale in 0..20_u8) {
        let x = exact(&a);
        let y = exact(&b);
        let a = decimal(&a);
        let b = decimal(&b);
        let unit_of = |scale: u8| power(100 - usize::from(scale));
        let is_truncated = |found: Option<Decimal>, expected: BigInt| match found {
            Some(found) => exact(&found) == expected / unit_of(found.scale) * unit_of(found.scale),
            None => expected.magnitude() >= power(181).magnitude(),
        };

        let mut sum = a.clone();
        sum.accumulate(&b).unwrap();
        prop_assert_eq!(exact(sum), &x + &y);
        prop_assert_eq!(exact(a.checked_sub(&b).unwrap()), &x - &y);
        prop_assert!(is_truncated(a.checked_mul(&b), &x * &y / power(100)));
        if !b.is_zero() {
            prop_assert!(is_truncated(a.checked_div(&b, 4), &x * power(100) / &y));
            prop_assert_eq!(exact(a.checked_rem(&b).unwrap()), &x % &y);
        }
        let half = unit_of(scale) / if x < BigInt::ZERO { -2 } else { 2 };
        prop_assert!(is_truncated(Some(a.round(scale, Rounding::Nearest)), &x + half));

        let [mut key_a, mut key_b, mut stored] = <[Vec<u8>; 3]>::default();
        a.write_key(&mut key_a);
        b.write_key(&mut key_b);
        prop_assert_eq!([a.cmp(&b), key_a.cmp(&key_b)], [x.cmp(&y); 2]);
        a.encode(scale.into(), &mut stored);
        prop_assert_eq!(Decimal::decode(&mut &stored[..]).unwrap().to_string(), a.to_string());
    }
}

proptest! {
    #[test]
    fn short_layout_agrees_with_the_general_decoder(
        values in prop::collection::vec((any::<i64>(), 0..64_u32, 0..19_u8, 0..20_usize, any::<u8>()), 50),
    ) {
        let mut layout = ShortLayout::default();
        for (bits, shift, scale, precision, damage) in values {
            let mut stored = Vec::new();
            Decimal::new((bits >> shift).into(), scale).encode(precision, &mut stored);
            prop_assert!(stored.len() > 9 || layout.coefficient(&stored) == Some(bits >> shift));
            let at = precision % stored.len();
            stored[at] ^= damage;
            if let Some(found) = layout.coefficient(&stored) {
                prop_assert_eq!(Decimal::decode(&mut &stored[..]), Ok(Decimal::new(found.into(), stored[1])));
            }
        }
    }
}
