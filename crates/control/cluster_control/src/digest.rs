//! The digest of the pairs in a key range, and how a backup request asks a store for it.
//!
//! A backup records the digests of its source, and a restore compares them with those of its
//! target. They are stored in backups, so their definition must never change.
//!
//! BR's checksum cannot serve. It is the XOR of CRCs, and a CRC is linear: the checksum stays the
//! same if two keys of one length exchange their values, or if both change from `0` to `1`.

use std::collections::BTreeMap;

use kvproto::brpb::{BackupRequest, BackupResponse};
use serde::{Deserialize, Serialize};

use crate::extension::Extension;

/// The digest of a set of pairs. Those of disjoint sets add up to that of their union.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    /// The number of pairs.
    pub pairs: u64,
    /// The bytes of the keys and values.
    pub bytes: u64,
    /// The wrapping sum of a hash of each pair.
    pub hash: u64,
}

impl Digest {
    /// Adds a pair. `expire_secs` is 0 for one without a TTL.
    pub fn add_pair(&mut self, key: &[u8], value: &[u8], expire_secs: u64) {
        let mut crc = crc64fast::Digest::new();
        crc.write(key);
        crc.write(value);

        self.add_pair_with_crc(key, value, expire_secs, crc.sum64());
    }

    /// Like [`add_pair`](Self::add_pair), for a caller that has the CRC-64/XZ of the key with the
    /// value.
    pub fn add_pair_with_crc(&mut self, key: &[u8], value: &[u8], expire_secs: u64, crc: u64) {
        // The length tells where the key ends.
        let pair_hash = mix(crc).wrapping_add(key.len() as u64);

        self.add(Digest {
            pairs: 1,
            bytes: (key.len() + value.len()) as u64,
            hash: mix(mix(pair_hash) ^ expire_secs),
        });
    }

    /// Returns whether it has no pair.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.pairs == 0
    }

    /// Adds the digest of other pairs.
    pub fn add(&mut self, other: Digest) {
        self.pairs = self.pairs.saturating_add(other.pairs);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.hash = self.hash.wrapping_add(other.hash);
    }
}

/// The output function of SplitMix64: a permutation that is far from linear.
fn mix(number: u64) -> u64 {
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

/// The digests of the pairs that a client reads in a range.
///
/// Pairs with a TTL are divided by their expiry time, so that those which have not expired can be
/// compared at any later time. Class `n` has the pairs that expire less than `2^n` seconds after an
/// origin, and in no lower class.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contents {
    /// The pairs without a TTL.
    pub lasting: Digest,
    /// The others, by class.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub expiring: BTreeMap<u32, Digest>,
    /// The raw pairs under API V1 whose keys have the form of a transactional version, if
    /// [`DigestRequest::skips_txn_values`] is set. Some may be leftovers of GC, which count as a
    /// transaction's again once a restore has brought back a write record of their key.
    #[serde(default, skip_serializing_if = "Digest::is_empty")]
    pub lookalikes: Digest,
}

impl Contents {
    /// Adds the contents of another range.
    pub fn add(&mut self, other: &Contents) {
        self.lasting.add(other.lasting);
        self.lookalikes.add(other.lookalikes);

        for (class, digest) in &other.expiring {
            self.expiring.entry(*class).or_default().add(*digest);
        }
    }

    /// Returns the digest of all pairs.
    #[must_use]
    pub fn total(&self) -> Digest {
        let mut total = self.lasting;
        total.add(self.lookalikes);

        self.expiring.values().for_each(|digest| total.add(*digest));
        total
    }

    /// Returns the earliest expiry time that a pair of a class can have.
    #[must_use]
    pub fn first_expiry_secs(class: u32, origin_secs: u64) -> u64 {
        match class.checked_sub(1) {
            Some(exponent) => origin_secs.saturating_add(2_u64.saturating_pow(exponent)),
            // Class 0 also has the pairs that expire before the origin.
            None => 0,
        }
    }
}

/// Asks a store for the [`PartDigests`] of each part of a backup. With the `noop` backend the store
/// computes nothing else.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct DigestRequest {
    /// The bytes at the start of each key that do not count: the prefix of its keyspace.
    pub prefix_bytes: usize,
    /// The origin of the classes of [`Contents`], in seconds since the Unix epoch.
    pub origin_secs: u64,
    /// Unless it is empty, only the pairs count that were written at one of these timestamps. It
    /// does not apply to raw keys under API V1, which have none.
    pub written_at: Vec<u64>,
    /// Under API V1, long transactional values lie among the raw keys. This leaves them out of the
    /// digests and the files of a raw backup.
    pub skips_txn_values: bool,
    /// Under API V1, raw keys may lie among the locks and write records, where no backup can hold
    /// them. This fails the transactional part of a backup that is meant to have all raw keys too.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub rejects_raw_keys: bool,
}

impl DigestRequest {
    /// Returns whether a pair counts that was written at `ts`.
    #[must_use]
    pub fn counts(&self, ts: u64) -> bool {
        self.written_at.is_empty() || self.written_at.contains(&ts)
    }

    /// Adds a pair to `contents`.
    pub fn add_to(&self, contents: &mut Contents, key: &[u8], value: &[u8], expiry: Option<u64>) {
        let key = key.get(self.prefix_bytes..).unwrap_or_default();

        let Some(expire_secs) = expiry else {
            return contents.lasting.add_pair(key, value, 0);
        };

        let lifetime_secs = expire_secs.saturating_sub(self.origin_secs);
        let class = u64::BITS - lifetime_secs.leading_zeros();
        let digest = contents.expiring.entry(class).or_default();
        digest.add_pair(key, value, expire_secs);
    }
}

impl Extension for DigestRequest {
    type Of = BackupRequest;
}

/// What a client reads in the range of one part, in the snapshot from which its files were made.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct PartDigests {
    /// At the request's `start_version`. It is `None` if that is 0, or if the files do not lead
    /// from there to `at_end`.
    pub at_start: Option<Contents>,
    /// At the request's `end_version`, or the raw pairs.
    pub at_end: Contents,
    /// The store's clock, by which raw pairs have expired.
    pub now_secs: u64,
}

impl Extension for PartDigests {
    type Of = BackupResponse;
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    fn digest(pairs: &[(&str, &str)]) -> Digest {
        let mut digest = Digest::default();
        for (key, value) in pairs {
            digest.add_pair(key.as_bytes(), value.as_bytes(), 0);
        }
        digest
    }

    #[test_case(&[("a", "1"), ("b", "0")]; "values are exchanged")]
    #[test_case(&[("a", "2"), ("b", "3")]; "the same bit of both values flips")]
    #[test_case(&[("a0", ""), ("b", "1")]; "a byte moves from the value to the key")]
    fn digest_sees_changes_that_keep_the_xor_of_crcs(changed: &[(&str, &str)]) {
        assert_ne!(digest(changed), digest(&[("a", "0"), ("b", "1")]));
    }

    /// Backups have such digests. The number was computed without this crate.
    #[test]
    fn digest_has_this_value() {
        let expected = Digest {
            pairs: 1,
            bytes: 9,
            hash: 0xd301_5e9c_5c95_4958,
        };
        assert_eq!(digest(&[("1234", "56789")]), expected);
    }

    #[test]
    fn pair_expires_no_earlier_than_its_class_and_before_the_next() {
        let request = DigestRequest {
            origin_secs: 1000,
            ..DigestRequest::default()
        };

        for expire_secs in 990..1100 {
            let mut contents = Contents::default();
            request.add_to(&mut contents, b"k", b"v", Some(expire_secs));

            let class = *contents.expiring.keys().next().unwrap();
            let first_of = |class| Contents::first_expiry_secs(class, request.origin_secs);
            assert!((first_of(class)..first_of(class + 1)).contains(&expire_secs));
        }
    }
}
