//! The text of a FLOAT or a DOUBLE.

use std::fmt::Display;
use std::str::FromStr;

/// Returns the shortest text without an exponent that parses to the number. Of two such texts at
/// the same distance, TiDB takes the even one, while `to_string` takes the one further from zero.
pub fn real_text<T: Display + FromStr + PartialEq>(number: T) -> String {
    let shortest = number.to_string();
    let Some((_, fraction)) = shortest.split_once('.') else {
        return shortest;
    };
    if !fraction.ends_with(['1', '3', '5', '7', '9']) {
        return shortest;
    }

    // With a fixed number of digits, Rust rounds a tie to even.
    let nearest = format!("{number:.*}", fraction.len());
    match nearest.parse().ok() == Some(number) {
        true => nearest,
        false => shortest,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn tie_goes_to_the_even_digit() {
        assert_eq!(real_text(7443_f32 + 29.0 / 32.0), "7443.9062");
        assert_eq!(real_text(7443_f32 + 31.0 / 32.0), "7443.9688");
        assert_eq!(real_text(-2_f64.powi(50) - 0.25), "-1125899906842624.2");
    }

    proptest! {
        #[test]
        fn text_is_shortest_and_round_trips(number in prop::num::f32::NORMAL) {
            let text = real_text(number);
            prop_assert_eq!((text.parse(), text.len()), (Ok(number), number.to_string().len()));
        }
    }
}
