//! The keys and values of a run. Each is a function of the run's seed, a row and a version, so a
//! value can be verified without a stored copy.

use std::ops::Range;

use anyhow::Context as _;
use runtime::Rng;

pub(crate) type Row = u32;

/// The number of a write to a row. Version 0 is the row before its first write.
pub(crate) type Version = u32;

/// One in so many versions is a deletion. The next write then inserts the row again.
const DELETION_ONE_IN: u64 = 16;
const LARGE_ONE_IN: u64 = 1_000;

/// Some of these fit into a write record.
const SMALL_BYTES: Range<u64> = 50..2_000;
/// These go to blob files.
const LARGE_BYTES: Range<u64> = 32 << 10..512 << 10;

#[derive(Clone, Debug)]
pub(crate) struct Rows {
    pub(crate) prefix: String,
    pub(crate) seed: u64,
}

impl Rows {
    /// Returns the number of rows whose values have at least this size together.
    pub(crate) fn count_for(bytes: u64) -> anyhow::Result<Row> {
        let mean = |range: Range<u64>| range.start.midpoint(range.end);
        let value_bytes = mean(SMALL_BYTES) + mean(LARGE_BYTES) / LARGE_ONE_IN;
        let row_bytes = value_bytes * (DELETION_ONE_IN - 1) / DELETION_ONE_IN;

        // Inserts need numbers too.
        let count = Row::try_from(bytes.div_ceil(row_bytes)).ok();
        count
            .filter(|count| (1..Row::MAX / 2).contains(count))
            .context("--data must be above 0, and at most 2TiB")
    }

    /// Returns the key that holds the seed, and so shows which run has the prefix.
    pub(crate) fn claim_key(&self) -> String {
        format!("{}run", self.prefix)
    }

    /// Returns the common prefix of the rows.
    pub(crate) fn table(&self) -> String {
        format!("{}row/", self.prefix)
    }

    pub(crate) fn key(&self, row: Row) -> String {
        format!("{}row/{row:010}", self.prefix)
    }

    pub(super) fn row_of(&self, key: &[u8]) -> Option<Row> {
        let (_, digits) = str::from_utf8(key).ok()?.rsplit_once('/')?;
        let row = digits.parse().ok()?;

        (self.key(row).as_bytes() == key).then_some(row)
    }

    pub(super) fn is_absent(&self, row: Row, version: Version) -> bool {
        self.source(row, version).is_none()
    }

    /// Returns the first version from `first` on at which the row is absent.
    pub(super) fn first_absent(&self, row: Row, first: Version) -> Version {
        let mut version = first;
        while !self.is_absent(row, version) {
            version += 1;
        }
        version
    }

    /// Returns `None` for a deletion. A value begins with its version.
    pub(super) fn value(&self, row: Row, version: Version) -> Option<Vec<u8>> {
        let source = self.source(row, version)?;

        let sizes = if source.chance(1, LARGE_ONE_IN) {
            LARGE_BYTES
        } else {
            SMALL_BYTES
        };
        let size = sizes.start + source.below(sizes.end - sizes.start);

        let mut value = vec![0; size as usize];
        source.fill(&mut value);
        value[..size_of::<Version>()].copy_from_slice(&version.to_be_bytes());
        Some(value)
    }

    /// Returns the version that has exactly this value.
    pub(super) fn version_of(&self, row: Row, value: &[u8]) -> Option<Version> {
        let version = Version::from_be_bytes(*value.first_chunk()?);

        (self.value(row, version)? == value).then_some(version)
    }

    /// Returns the random stream from which a value is made, or `None` if the row is absent.
    fn source(&self, row: Row, version: Version) -> Option<Rng> {
        let number = (u64::from(row) << Version::BITS) | u64::from(version);
        let source = Rng::from_seed(self.seed ^ number);

        let is_absent = version == 0 || source.chance(1, DELETION_ONE_IN);
        (!is_absent).then_some(source)
    }
}

#[cfg(test)]
impl Rows {
    pub(super) fn for_tests() -> Rows {
        Rows {
            prefix: "p/".to_owned(),
            seed: 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_intact_value_of_the_same_row_has_a_version() {
        let rows = Rows::for_tests();
        let value = rows.value(7, 3).unwrap();
        assert_eq!(rows.version_of(7, &value), Some(3));

        let mut flipped = value.clone();
        flipped[20] ^= 1;

        assert_eq!(rows.version_of(7, &flipped), None);
        assert_eq!(rows.version_of(7, &value[..value.len() - 1]), None);
        assert_eq!(rows.version_of(7, b""), None);
        assert_eq!(rows.version_of(8, &value), None);
    }

    #[test]
    fn only_the_key_of_a_row_parses() {
        let rows = Rows::for_tests();

        assert_eq!(rows.row_of(rows.key(7).as_bytes()), Some(7));
        assert_eq!(rows.row_of(b"p/row/7"), None);
        assert_eq!(rows.row_of(b"q/row/0000000007"), None);
    }

    #[test]
    fn rows_have_about_the_requested_size() {
        const BYTES: u64 = 32 << 20;

        let rows = Rows::for_tests();
        let values = (0..Rows::count_for(BYTES).unwrap()).filter_map(|row| rows.value(row, 1));
        let bytes: usize = values.map(|value| value.len()).sum();

        let ratio = bytes as f64 / BYTES as f64;
        assert!((0.85..1.15).contains(&ratio), "{ratio}");
    }
}
