//! RawKV: keys and values without transactions, in the format of the store's API version.
//!
//! In API V1 a key has one entry, with an expiry time if TTL is enabled. In API V2 every write adds
//! a version with a timestamp from PD, and reads return the newest (`view.rs`, `causal_ts.rs`).
//!
//! Every write takes the latches of its keys, whatever flags the request sets. That makes a
//! compare-and-swap atomic with respect to all of them. A range deletion cannot latch its keys, and
//! takes the stripe latches of its region instead (`stripe`).
//!
//! In API V1, raw pairs share the column families with transactions. Reads and range deletions pass
//! over the entries of those, and a write is rejected if one has its key (`lookalikes.rs`).
//! Must never: interpret a value beyond the suffix that the store's format adds to it.

mod cas;
mod causal_ts;
mod checksum;
mod expiry;
mod format;
mod lookalikes;
mod reads;
mod view;
mod writes;

use api_version::KvFormat;
pub use cas::{CasRequest, CasResult};
pub(crate) use causal_ts::PendingTs;
pub use causal_ts::{CausalTs, TsoSource};
pub use checksum::Checksum;
use engine_traits::Cf;
pub use expiry::expiry_filter;
pub use reads::RawScanRequest;

use crate::{Error, Result};

/// A raw user key and its value.
pub type RawKvPair = (Vec<u8>, Vec<u8>);

/// Returns the column family of a raw request. The empty name means `default`; API V2 accepts no
/// other.
fn raw_cf<F: KvFormat>(name: &str) -> Result<Cf> {
    if name.is_empty() {
        return Ok(Cf::Default);
    }
    if F::HAS_VERSIONS {
        return Err(Error::CfDeprecated(name.to_owned()));
    }
    Cf::DATA
        .into_iter()
        .find(|cf| cf.name() == name)
        .ok_or_else(|| Error::InvalidCf(name.to_owned()))
}

/// Latches that a compare-and-swap shares with range deletions.
///
/// A deletion between the comparison and the write would be undone by the write, although both
/// reported success. A deletion cannot latch every key of its range, so it takes the latches of all
/// stripes, and a compare-and-swap takes the one of its key. So the two exclude each other, while
/// swaps in different stripes run concurrently. Blind writes take no stripe.
///
/// Each region has its own stripes, so a region that cannot write blocks no other. No exclusion is
/// needed between regions, since a deletion is limited to its own. Nor is it needed across a split
/// or merge, which changes the epoch version: a write sent with the old version takes effect before
/// the change or not at all, and a snapshot of the new version sees it.
pub(crate) mod stripe {
    use std::hash::{DefaultHasher, Hash, Hasher};

    const STRIPES: u64 = 1024;

    /// The latch key of the stripe of `key` in a region.
    pub(crate) fn of(region_id: u64, key: &[u8]) -> Vec<u8> {
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        name(region_id, hasher.finish() % STRIPES)
    }

    /// The latch keys of all stripes of a region.
    pub(crate) fn all(region_id: u64) -> Vec<Vec<u8>> {
        (0..STRIPES).map(|stripe| name(region_id, stripe)).collect()
    }

    fn name(region_id: u64, stripe: u64) -> Vec<u8> {
        let (region_id, stripe) = (region_id.to_be_bytes(), stripe.to_be_bytes());
        [b"raw range stripe ", &region_id[..], &stripe[..]].concat()
    }

    #[cfg(test)]
    mod tests {
        #[test]
        fn every_key_has_a_stripe_that_range_deletions_take() {
            let (all, elsewhere) = (super::all(1), super::all(2));
            for n in 0..5000u32 {
                let stripe = super::of(1, &n.to_be_bytes());
                assert!(all.contains(&stripe) && !elsewhere.contains(&stripe));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use api_version::{ApiV1Ttl, ApiV2};

    use super::*;

    #[test]
    fn column_families_by_name() {
        assert_eq!(raw_cf::<ApiV1Ttl>("").unwrap(), Cf::Default);
        assert_eq!(raw_cf::<ApiV1Ttl>("default").unwrap(), Cf::Default);
        assert_eq!(raw_cf::<ApiV1Ttl>("lock").unwrap(), Cf::Lock);
        assert_eq!(raw_cf::<ApiV1Ttl>("write").unwrap(), Cf::Write);
        for foreign in ["raft", "Default", "nope"] {
            let text = raw_cf::<ApiV1Ttl>(foreign).unwrap_err().to_string();
            assert_eq!(text, format!("invalid cf name: {foreign}"));
        }
        assert_eq!(raw_cf::<ApiV2>("").unwrap(), Cf::Default);
        for named in ["default", "write", "nope"] {
            let text = raw_cf::<ApiV2>(named).unwrap_err().to_string();
            assert_eq!(
                text,
                format!("cf is deprecated in API V2, cf name: {named}")
            );
        }
    }
}
