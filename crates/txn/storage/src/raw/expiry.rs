//! The compaction filter for expired raw values.
//!
//! Readers already hide expired values, so the filter only reclaims their space. It keeps
//! everything else, including entries that it cannot decode and transactional data in the same
//! column family.
//!
//! In API V2 an expired value cannot simply be dropped: the version below it would become the
//! newest and reappear. So:
//!
//! 1. If the newest version of a key in the compaction has expired, it becomes a deletion marker,
//!    which readers treat like an expired value. That frees the space of its value.
//! 2. An expired version that follows a newer one of its key in the same compaction is dropped: the
//!    newer one shadows it, and stays in some form by rule 1.
//! 3. The markers are removed together with the versions below them once the GC safe point has
//!    passed.
//!
//! `raw_value.rs` of `api_version` defines when a value has expired.
//!
//! Must never: change what a reader sees now or later.

use api_version::{ApiV2, KeyMode, KvFormat};
use engine_traits::{CompactionFilter, CompactionFilterFactory, Verdict};
use runtime::Clock;
use std::sync::Arc;
use txn_types::Key;

use super::format;

/// Returns the TTL compaction filter for the encoded keys of the default column family, or `None`
/// if the format has no TTL.
pub fn expiry_filter<F: KvFormat>(clock: &Clock) -> Option<CompactionFilterFactory> {
    let clock = clock.clone();
    match (F::IS_TTL_ENABLED, F::HAS_VERSIONS) {
        (false, _) => None,
        (true, false) => Some(Arc::new(move || plain::<F>(format::now_secs::<F>(&clock)))),
        (true, true) => Some(Arc::new(move || {
            versioned::<F>(format::now_secs::<F>(&clock))
        })),
    }
}

/// An API V1TTL store holds only raw data: it serves no transactions.
fn plain<F: KvFormat>(now_secs: u64) -> CompactionFilter {
    Box::new(move |_, stored| {
        if has_expired::<F>(stored, now_secs) {
            Verdict::Remove
        } else {
            Verdict::Keep
        }
    })
}

fn versioned<F: KvFormat>(now_secs: u64) -> CompactionFilter {
    let mut newest_of = Vec::new();
    Box::new(move |key, stored| {
        let Ok(user) = Key::truncate_ts_for(key) else {
            return Verdict::Keep;
        };
        // Encoding preserves the first byte of a key.
        if F::key_mode(user) != KeyMode::Raw {
            return Verdict::Keep;
        }
        let covered = newest_of == user;
        if !covered {
            newest_of.clear();
            newest_of.extend_from_slice(user);
        }
        match (has_expired::<F>(stored, now_secs), covered) {
            (false, _) => Verdict::Keep,
            (true, true) => Verdict::Remove,
            (true, false) => Verdict::Replace(ApiV2::DELETED),
        }
    })
}

/// Returns whether a stored value has expired. A deletion marker has not.
fn has_expired<F: KvFormat>(stored: &[u8], now_secs: u64) -> bool {
    F::decode_raw_value(stored).is_ok_and(|value| !value.is_delete && !value.is_visible(now_secs))
}

#[cfg(test)]
mod tests {
    use api_version::{ApiV1, ApiV1Ttl, RawValue};
    use runtime::VirtualClock;
    use txn_types::TimeStamp;

    use super::*;

    const NOW: u64 = 100;

    fn value<F: KvFormat>(expire_ts: Option<u64>) -> Vec<u8> {
        F::encode_raw_value(RawValue {
            user_value: b"value",
            expire_ts,
            is_delete: false,
        })
    }

    #[test]
    fn v1ttl_drops_expired_values() {
        assert!(expiry_filter::<ApiV1>(&VirtualClock::new().clock()).is_none());
        let mut filter = plain::<ApiV1Ttl>(NOW);
        for (expire_ts, verdict) in [
            (None, Verdict::Keep),
            (Some(NOW + 1), Verdict::Keep),
            (Some(NOW), Verdict::Remove),
            (Some(1), Verdict::Remove),
        ] {
            assert_eq!(filter(b"k", &value::<ApiV1Ttl>(expire_ts)), verdict);
        }
        assert_eq!(filter(b"k", b"short"), Verdict::Keep);
    }

    fn version(user: &[u8], ts: u64) -> Vec<u8> {
        let key = ApiV2::encode_raw_key(user, Some(TimeStamp::new(ts)));
        key.into_encoded()
    }

    #[test]
    fn v2_never_resurrects_an_older_version() {
        let (live, expired) = (value::<ApiV2>(None), value::<ApiV2>(Some(NOW)));
        let mut filter = versioned::<ApiV2>(NOW);
        let marker = Verdict::Replace(&[2]);
        for (user, ts, stored, verdict) in [
            // An older value stands below the expired one.
            (&b"r\0\0\0a"[..], 9, &expired, marker),
            (b"r\0\0\0a", 8, &live, Verdict::Keep),
            (b"r\0\0\0a", 7, &expired, Verdict::Remove),
            // A key that begins like the one before is another key.
            (b"r\0\0\0aa", 5, &expired, marker),
            (b"r\0\0\0b", 9, &live, Verdict::Keep),
            (b"r\0\0\0b", 8, &expired, Verdict::Remove),
            // A marker stays as it is and covers what is below.
            (b"r\0\0\0c", 9, &vec![2], Verdict::Keep),
            (b"r\0\0\0c", 8, &expired, Verdict::Remove),
            // Undecodable entries and entries that are not raw are kept.
            (b"r\0\0\0d", 8, &vec![0xff], Verdict::Keep),
            (b"x\0\0\0a", 9, &expired, Verdict::Keep),
            (b"t\0\0\0a", 9, &expired, Verdict::Keep),
            (b"", 9, &expired, Verdict::Keep),
        ] {
            let key = version(user, ts);
            assert_eq!(filter(&key, stored), verdict, "{user:?} at {ts}");
        }
        assert_eq!(filter(b"r", &expired), Verdict::Keep);
    }
}
