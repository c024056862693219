//! Sizes that can be written as a percentage of the machine's memory, such as `"45%"`.

use online_config::ReadableSize;
use serde::de::{self, IntoDeserializer as _};
use serde::{Deserialize as _, Deserializer};

use crate::sys;

/// Deserializes a size, or a percentage of the memory of the machine (or cgroup), which is
/// converted to a size immediately. For `#[serde(deserialize_with)]`.
pub(crate) fn size_or_share<'de, D>(deserializer: D) -> Result<ReadableSize, D::Error>
where
    D: Deserializer<'de>,
{
    deserializer.deserialize_any(Visitor)
}

struct Visitor;

impl de::Visitor<'_> for Visitor {
    type Value = ReadableSize;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a size such as \"4GiB\", a number of bytes, or a share such as \"45%\"")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<ReadableSize, E> {
        match text.trim().strip_suffix('%') {
            None => text.parse().map_err(E::custom),
            Some(number) => share_of(sys::memory_total(), number)
                .ok_or_else(|| E::custom("a share of the memory is from 0% to 100%")),
        }
    }

    fn visit_u64<E: de::Error>(self, bytes: u64) -> Result<ReadableSize, E> {
        Ok(ReadableSize(bytes))
    }

    fn visit_i64<E: de::Error>(self, bytes: i64) -> Result<ReadableSize, E> {
        ReadableSize::deserialize(bytes.into_deserializer())
    }
}

fn share_of(total: u64, number: &str) -> Option<ReadableSize> {
    let percent: f64 = number.trim().parse().ok()?;
    (0.0..=100.0)
        .contains(&percent)
        .then(|| ReadableSize((total as f64 * percent / 100.0) as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_is_a_part_of_the_memory() {
        assert_eq!(share_of(1 << 30, "50"), Some(ReadableSize::mb(512)));
        assert_eq!(share_of(1000, " 12.5 "), Some(ReadableSize(125)));
        for wrong in ["", "-1", "101", "NaN", "half"] {
            assert_eq!(share_of(1000, wrong), None, "{wrong}");
        }
    }
}
