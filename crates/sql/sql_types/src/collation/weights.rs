//! The weight tables, which are parsed at their first use, and the GBK encoding.
//!
//! A line of a table starts a run of code points. It has the first code point, the step by which
//! the weight grows, and the bytes of the first weight, all in hexadecimal.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::sync::{LazyLock, OnceLock};

use super::chars;
use crate::text::take_char;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Table {
    General,
    Unicode,
    Unicode900,
    GbkBin,
    GbkChinese,
}

/// The files, in the order of [`Table`].
const TEXTS: [&str; 5] = [
    include_str!("../../weights/general_ci.txt"),
    include_str!("../../weights/unicode_ci.txt"),
    include_str!("../../weights/0900_ai_ci.txt"),
    include_str!("../../weights/gbk_bin.txt"),
    include_str!("../../weights/gbk_chinese_ci.txt"),
];

/// The code points below this one are looked up directly.
const DIRECT_END: u32 = 0x1_0000;

/// What a character adds to a sort key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Weight {
    number: u128,
    /// Its length. It is 0 for a character that comparisons ignore.
    pub(super) bytes: usize,
}

impl Weight {
    fn key_bytes(self) -> impl Iterator<Item = u8> {
        let all = self.number.to_be_bytes();

        all.into_iter().skip(all.len() - self.bytes)
    }
}

struct Run {
    first_code: u32,
    step: u32,
    first_weight: Weight,
}

impl Run {
    fn parse(line: &str) -> Run {
        let number = |digits| u128::from_str_radix(digits, 16).unwrap_or(0);
        let mut words = line.split(' ');
        let first_code = words.next().unwrap_or_default();
        let step = words.next().unwrap_or_default();
        let weight = words.next().unwrap_or_default();

        Run {
            first_code: number(first_code) as u32,
            step: number(step) as u32,
            first_weight: Weight {
                number: number(weight),
                bytes: weight.len() / 2,
            },
        }
    }

    fn weight(&self, code: u32) -> Weight {
        let increase = u128::from((code - self.first_code) * self.step);

        Weight {
            number: self.first_weight.number + increase,
            ..self.first_weight
        }
    }
}

/// The weights of one collation.
pub(super) struct Weights {
    runs: Vec<Run>,
    /// The index in `runs` of each code point below [`DIRECT_END`].
    run_indexes: Vec<u16>,
    /// The weight of each ASCII character. All have one length, so they compare as numbers. It is
    /// `None` for other bytes, and for characters that comparisons ignore.
    ascii: [Option<u16>; 256],
    /// See [`Collation::ascii_folding`](super::Collation::ascii_folding).
    pub(super) ascii_folding: [u8; 256],
}

impl Table {
    #[inline]
    pub(super) fn weights(self) -> &'static Weights {
        static PARSED: [OnceLock<Weights>; TEXTS.len()] = [const { OnceLock::new() }; TEXTS.len()];

        PARSED[self as usize].get_or_init(|| Weights::parse(TEXTS[self as usize]))
    }
}

impl Weights {
    fn parse(text: &str) -> Weights {
        let runs = Vec::from_iter(text.lines().map(Run::parse));

        let mut run_indexes = Vec::with_capacity(DIRECT_END as usize);
        for index in 0..runs.len() {
            let end = runs.get(index + 1).map_or(u32::MAX, |next| next.first_code);
            let index = u16::try_from(index).expect("a table has few runs");
            run_indexes.resize(end.min(DIRECT_END) as usize, index);
        }

        let mut weights = Weights {
            runs,
            run_indexes,
            ascii: [None; 256],
            ascii_folding: std::array::from_fn(|byte| byte as u8),
        };
        weights.index_ascii();
        weights
    }

    fn index_ascii(&mut self) {
        let usual_length = self.of('a').bytes;

        for byte in 0..0x80_u8 {
            let weight = self.of(byte.into());
            if weight.bytes == usual_length {
                self.ascii[usize::from(byte)] = Some(weight.number as u16);
            }

            let first_match = (0..byte).find(|other| self.of((*other).into()) == weight);
            self.ascii_folding[usize::from(byte)] = first_match.unwrap_or(byte);
        }
    }

    /// Returns the weight of a character.
    #[inline]
    pub(super) fn of(&self, character: char) -> Weight {
        let code = u32::from(character);
        let index = match self.run_indexes.get(code as usize) {
            Some(index) => usize::from(*index),
            None => self.runs.partition_point(|run| run.first_code <= code) - 1,
        };

        self.runs[index].weight(code)
    }

    pub(super) fn sort_key(&self, mut text: &[u8]) -> Vec<u8> {
        let mut key = Vec::with_capacity(2 * text.len());

        while let Some(character) = take_char(&mut text) {
            let weight = self.of(character);
            match weight.bytes {
                2 => key.extend_from_slice(&(weight.number as u16).to_be_bytes()),
                _ => key.extend(weight.key_bytes()),
            }
        }
        key
    }

    /// Compares two strings as their sort keys.
    pub(super) fn compare(&self, a: &[u8], b: &[u8]) -> Ordering {
        let mut equal_bytes = 0;
        for (byte_a, byte_b) in a.iter().zip(b) {
            let weight_a = self.ascii[usize::from(*byte_a)];
            let weight_b = self.ascii[usize::from(*byte_b)];
            match weight_a.zip(weight_b) {
                None => break,
                Some((weight_a, weight_b)) if weight_a != weight_b => {
                    return weight_a.cmp(&weight_b);
                }
                Some(_) => equal_bytes += 1,
            }
        }

        self.compare_any(&a[equal_bytes..], &b[equal_bytes..])
    }

    /// Compares character by character while the weights have equal lengths.
    fn compare_any(&self, mut a: &[u8], mut b: &[u8]) -> Ordering {
        loop {
            let mut rest_a = a;
            let mut rest_b = b;
            let weight_a = take_char(&mut rest_a).map(|character| self.of(character));
            let weight_b = take_char(&mut rest_b).map(|character| self.of(character));

            let aligned = weight_a.zip(weight_b).filter(|(a, b)| a.bytes == b.bytes);
            let Some((weight_a, weight_b)) = aligned else {
                // One character may equal several, as in `'ß' = 'ss'`.
                return self.key_bytes(a).cmp(self.key_bytes(b));
            };
            if weight_a != weight_b {
                return weight_a.number.cmp(&weight_b.number);
            }

            a = rest_a;
            b = rest_b;
        }
    }

    fn key_bytes(&self, mut text: &[u8]) -> impl Iterator<Item = u8> {
        std::iter::from_fn(move || take_char(&mut text))
            .flat_map(|character| self.of(character).key_bytes())
    }
}

/// Converts UTF-8 to GBK. Returns `None` if GBK lacks a character.
pub fn encode_gbk(text: &[u8]) -> Option<Vec<u8>> {
    // The weights of gbk_bin are the encoding, with `?` for a character that it lacks.
    let weights = Table::GbkBin.weights();
    let is_known = |character: char| character.is_ascii() || weights.of(character).bytes == 2;

    chars(text).all(is_known).then(|| weights.sort_key(text))
}

/// Converts GBK to UTF-8. Returns `None` if it is invalid.
pub fn decode_gbk(bytes: &[u8]) -> Option<String> {
    static CHARACTERS: LazyLock<HashMap<u16, char>> = LazyLock::new(|| {
        let weights = Table::GbkBin.weights();

        ('\u{80}'..='\u{ffff}')
            .map(|character| (weights.of(character).number as u16, character))
            .collect()
    });

    let mut bytes = bytes.iter().copied();
    let mut text = String::new();
    while let Some(first) = bytes.next() {
        if first.is_ascii() {
            text.push(first.into());
        } else {
            let code = u16::from_be_bytes([first, bytes.next()?]);
            text.push(*CHARACTERS.get(&code)?);
        }
    }
    Some(text)
}
