//! The size and the checksum of a set of pairs, as BR's files record them.

use std::fmt;

use kvproto::brpb::File;
use serde::Serialize;

/// The size of a set of pairs, with the checksum that BR and TiDB use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Totals {
    /// The number of pairs. The deletions in an incremental backup count too.
    pub pairs: u64,
    /// The bytes of the keys and values.
    pub bytes: u64,
    /// The XOR of the CRC-64/XZ of each key with its value.
    pub checksum: u64,
}

impl Totals {
    /// Returns the CRC of the pair.
    pub(crate) fn add_pair(&mut self, key_prefix: &[u8], key: &[u8], value: &[u8]) -> u64 {
        let mut crc = crc64fast::Digest::new();
        crc.write(key_prefix);
        crc.write(key);
        crc.write(value);
        let checksum = crc.sum64();

        self.add(Totals {
            pairs: 1,
            bytes: (key_prefix.len() + key.len() + value.len()) as u64,
            checksum,
        });
        checksum
    }

    pub(crate) fn add(&mut self, other: Totals) {
        self.pairs = self.pairs.saturating_add(other.pairs);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.checksum ^= other.checksum;
    }

    pub(crate) fn of<'a>(files: impl IntoIterator<Item = &'a File>) -> Totals {
        let mut totals = Totals::default();

        for file in files {
            totals.add(Totals {
                pairs: file.total_kvs,
                bytes: file.total_bytes,
                checksum: file.crc64xor,
            });
        }
        totals
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Totals {
            pairs,
            bytes,
            checksum,
        } = self;
        write!(
            formatter,
            "{pairs} pairs, {bytes} bytes, checksum {checksum:016x}"
        )
    }
}
