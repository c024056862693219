//! The checksum of a set of key-value pairs, as backup files have it.

use std::fmt;

use kvproto::brpb::File;
use serde::Serialize;

use crate::placement::rounded;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Totals {
    pub(super) pairs: u64,
    /// Of keys and values.
    pub(super) bytes: u64,
    /// The XOR of the CRC-64/XZ of each key with its value.
    pub(super) checksum: u64,
}

impl Totals {
    pub(super) fn add_pair(&mut self, key: &[u8], value: &[u8]) {
        let mut crc = crc64fast::Digest::new();
        [key, value].into_iter().for_each(|part| crc.write(part));
        self.checksum ^= crc.sum64();
        self.pairs += 1;
        self.bytes += (key.len() + value.len()) as u64;
    }

    pub(super) fn add(&mut self, other: Totals) {
        self.checksum ^= other.checksum;
        self.pairs = self.pairs.saturating_add(other.pairs);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }

    pub(super) fn add_files(&mut self, files: &[File]) {
        for file in files {
            self.add(Totals {
                pairs: file.total_kvs,
                bytes: file.total_bytes,
                checksum: file.crc64xor,
            });
        }
    }

    pub(super) fn of(files: &[File]) -> Totals {
        let mut totals = Totals::default();
        totals.add_files(files);
        totals
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} pairs, {}, checksum {:016x}",
            self.pairs,
            rounded(self.bytes),
            self.checksum
        )
    }
}
