//! The weight tables, which are parsed at their first use, and the GBK encoding.
//!
//! A line of a table starts a run of code points. It has the first code point, the step by which
//! the weight grows, and the bytes of the first weight, all in hexadecimal.

use std::collections::HashMap;
use std::sync::{LazyLock, OnceLock};

use super::chars;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Table {
    General,
    Unicode,
    Unicode900,
    GbkBin,
    GbkChinese,
}

const TEXTS: [&str; 5] = [
    include_str!("../../weights/general_ci.txt"),
    include_str!("../../weights/unicode_ci.txt"),
    include_str!("../../weights/0900_ai_ci.txt"),
    include_str!("../../weights/gbk_bin.txt"),
    include_str!("../../weights/gbk_chinese_ci.txt"),
];

struct Run {
    first: u32,
    step: u32,
    weight: u128,
    bytes: usize,
}

fn parse_run(line: &str) -> Run {
    let mut words = line.split(' ');
    let [first, step, weight] = [(); 3].map(|()| words.next().unwrap_or_default());
    let number = |text| u128::from_str_radix(text, 16).unwrap_or(0);
    Run {
        first: number(first) as u32,
        step: number(step) as u32,
        weight: number(weight),
        bytes: weight.len() / 2,
    }
}

impl Table {
    /// Returns the weight of a character, and its length in bytes.
    pub(super) fn weight(self, character: char) -> (u128, usize) {
        static RUNS: [OnceLock<Vec<Run>>; 5] = [const { OnceLock::new() }; 5];
        let runs = RUNS[self as usize]
            .get_or_init(|| TEXTS[self as usize].lines().map(parse_run).collect());
        let code = u32::from(character);
        let candidates = &runs[..runs.len().min(code as usize + 1)];
        let run = &runs[candidates.partition_point(|it| it.first <= code) - 1];
        (
            run.weight + u128::from((code - run.first) * run.step),
            run.bytes,
        )
    }

    pub(super) fn sort_key(self, text: &[u8]) -> Vec<u8> {
        let mut key = Vec::with_capacity(2 * text.len());
        for (weight, bytes) in chars(text).map(|it| self.weight(it)) {
            key.extend_from_slice(&weight.to_be_bytes()[16 - bytes..]);
        }
        key
    }
}

/// Converts UTF-8 to GBK. Returns `None` if GBK lacks a character.
pub fn encode_gbk(text: &[u8]) -> Option<Vec<u8>> {
    let is_known = |it: char| it.is_ascii() || Table::GbkBin.weight(it).1 == 2;
    chars(text)
        .all(is_known)
        .then(|| Table::GbkBin.sort_key(text))
}

/// Converts GBK to UTF-8. Returns `None` if it is invalid.
pub fn decode_gbk(bytes: &[u8]) -> Option<String> {
    static CHARACTERS: LazyLock<HashMap<u16, char>> = LazyLock::new(|| {
        ('\u{80}'..='\u{ffff}')
            .map(|it| (Table::GbkBin.weight(it).0 as u16, it))
            .collect()
    });
    let (mut bytes, mut text) = (bytes.iter().copied(), String::new());
    while let Some(first) = bytes.next() {
        text.push(match first.is_ascii() {
            true => first.into(),
            false => *CHARACTERS.get(&u16::from_be_bytes([first, bytes.next()?]))?,
        });
    }
    Some(text)
}
