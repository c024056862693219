//! Compaction filters that remove obsolete versions during the engine's regular compactions.
//!
//! A compaction rewrites only some files, so it may not see all records of a key. It sees them from
//! newest to oldest, and the decision tolerates gaps: it can only keep more than necessary. The
//! filter must not drop a record that needs a second step: a tombstone, whose older records may be
//! in other files, or a Put whose value is in the default column family, which would leak if the
//! process crashed in between. Both are left to [`crate::Pass`]. Versioned raw values are stored
//! inline, so for them only the tombstone is left.
//!
//! A compaction also sees versions that are already deleted. A version that these filters drop as
//! hidden is always hidden by the last one that they kept, and the engine checks that this one is
//! live ([`CompactionFilter`]).
//!
//! A filter must never remove a record that the pass would keep.

use std::sync::Arc;

use api_version::{ApiV2, KeyMode, KvFormat};
use concurrency_manager::{SafePoint, SafePoints};
use engine_traits::{CompactionFilter, CompactionFilterFactory, Verdict};
use txn_types::{Key, TimeStamp, WriteRef, WriteType};

use crate::decision::{Decision, VersionAction};
use crate::raw::RawDecision;

/// Returns the filter factory for encoded keys of the write column family. Each compaction uses the
/// safe point at its start.
pub fn write_filter(safe_point: SafePoint) -> CompactionFilterFactory {
    Arc::new(move || filter(&safe_point))
}

fn filter(safe_point: &SafePoint) -> CompactionFilter {
    let points = safe_point.points();
    if points == SafePoints::default() {
        return Box::new(|_, _| Verdict::Keep);
    }
    let mut user_key = Vec::new();
    let mut decision = Decision::new(TimeStamp::zero());
    let mut unreadable = false;
    Box::new(move |key, value| {
        let Ok((user, commit_ts)) = Key::split_on_ts_for(key) else {
            return Verdict::Keep;
        };
        if user_key != user {
            user_key.clear();
            user_key.extend_from_slice(user);
            decision = Decision::new(points.of(user).1);
            unreadable = false;
        }
        let Ok(write) = WriteRef::parse(value) else {
            unreadable = true;
            return Verdict::Keep;
        };
        let has_own_value = write.write_type == WriteType::Put && write.short_value.is_none();

        // A raw pair of API V1 may end in an old timestamp and parse as a record by chance.
        let is_encoded = || Key::raw_from_encoded(user).is_ok();

        match decision.next(commit_ts, &write) {
            VersionAction::Drop if !has_own_value && !unreadable && is_encoded() => Verdict::Remove,
            VersionAction::Drop | VersionAction::Keep | VersionAction::Tombstone => Verdict::Keep,
        }
    })
}

/// Returns the filter factory for encoded keys of the default column family when raw keys have
/// versions (API V2). Entries that are not garbage are passed to `rest`, which handles expiry.
pub fn raw_filter(safe_point: SafePoint, rest: CompactionFilterFactory) -> CompactionFilterFactory {
    Arc::new(move || -> CompactionFilter {
        let mut hidden = hidden_versions(safe_point.points());
        let mut rest = rest();
        Box::new(move |key, stored| {
            if hidden(key, stored) {
                Verdict::Remove
            } else {
                rest(key, stored)
            }
        })
    })
}

/// Returns a predicate for the raw versions that a newer version hides from all remaining readers.
fn hidden_versions(points: SafePoints) -> impl FnMut(&[u8], &[u8]) -> bool + Send {
    let mut user_key = Vec::new();
    // An expired value is like a tombstone and is removed by the pass, so the time is irrelevant.
    let begin = move |user: &[u8]| RawDecision::new(points.of(user).1, 0);
    let mut decision = begin(b"");
    let mut unreadable = false;
    move |key, stored| {
        let Ok((user, ts)) = Key::split_on_ts_for(key) else {
            return false;
        };
        // Encoding does not change the first byte of a key.
        if ApiV2::key_mode(user) != KeyMode::Raw {
            return false;
        }
        if user_key != user {
            user_key.clear();
            user_key.extend_from_slice(user);
            decision = begin(user);
            unreadable = false;
        }
        let Ok(value) = ApiV2::decode_raw_value(stored) else {
            unreadable = true;
            return false;
        };
        decision.next(ts, &value) == VersionAction::Drop && !unreadable
    }
}

#[cfg(test)]
mod tests {
    use api_version::RawValue;
    use txn_types::Write;

    use super::*;

    fn run(safe_point: u64, records: &[(&str, u64, WriteType, bool)]) -> Vec<Verdict> {
        let shared = SafePoint::default();
        shared.advance(TimeStamp::new(safe_point));
        let mut filter = write_filter(shared)();
        let judge = |(key, ts, write_type, short): &(&str, u64, WriteType, bool)| {
            let value = short.then(|| b"v".to_vec());
            let write = Write::new(*write_type, TimeStamp::new(ts - 1), value);
            let key = Key::from_raw(key.as_bytes()).append_ts(TimeStamp::new(*ts));
            filter(key.as_encoded(), &write.to_bytes())
        };
        records.iter().map(judge).collect()
    }

    #[test]
    fn filter_drops_records_that_need_no_second_step() {
        use Verdict::{Keep, Remove};
        use WriteType::{Delete, Lock, Put, Rollback};
        let records = [
            ("a", 30, Put, true),
            ("a", 20, Rollback, false),
            ("a", 15, Put, true),
            ("a", 14, Put, true),
            ("a", 13, Put, false),
            ("a", 12, Lock, false),
            // The decision restarts for the next key.
            ("b", 12, Delete, false),
            ("b", 11, Put, true),
        ];
        let verdicts = [Keep, Remove, Keep, Remove, Keep, Remove, Keep, Remove];
        assert_eq!(run(21, &records), verdicts);
        assert_eq!(run(0, &records), [Keep; 8], "before a safe point is known");
    }

    #[test]
    fn filter_keeps_versions_below_an_unparsable_record() {
        let shared = SafePoint::default();
        shared.advance(TimeStamp::new(50));
        let mut filter = write_filter(shared)();
        let key = |ts| Key::from_raw(b"k").append_ts(TimeStamp::new(ts));
        let rollback = Write::new(WriteType::Rollback, TimeStamp::new(1), None).to_bytes();
        assert_eq!(filter(key(9).as_encoded(), b"?"), Verdict::Keep);
        assert_eq!(filter(key(8).as_encoded(), &rollback), Verdict::Keep);
        assert_eq!(filter(b"short", &rollback), Verdict::Keep);
    }

    #[test]
    fn filter_keeps_a_raw_pair_that_looks_like_garbage() {
        let shared = SafePoint::default();
        shared.advance(TimeStamp::new(50));
        let mut filter = write_filter(shared)();

        let key = Key::from_encoded_slice(b"raw").append_ts(TimeStamp::new(8));
        let rollback = Write::new(WriteType::Rollback, TimeStamp::new(1), None).to_bytes();

        assert_eq!(filter(key.as_encoded(), &rollback), Verdict::Keep);
    }

    #[test]
    fn raw_versions_that_a_newer_one_hides_go() {
        use Verdict::{Keep, Remove, Replace};
        let shared = SafePoint::default();
        shared.advance(TimeStamp::new(20));
        let expired: CompactionFilterFactory = Arc::new(|| -> CompactionFilter {
            Box::new(|_, stored| match stored {
                b"?" => Keep,
                _ => Replace(b"judged by the rest"),
            })
        });
        let rest = Replace(b"judged by the rest");
        let mut filter = raw_filter(shared, expired)();
        let live = ApiV2::encode_raw_value(RawValue::new(&b"v"[..]));
        let (live, unreadable) = (&live[..], &b"?"[..]);
        for (user, ts, stored, verdict) in [
            (b"ra", 20, live, rest),
            (b"ra", 19, ApiV2::DELETED, rest),
            (b"ra", 18, live, Remove),
            (b"ra", 17, ApiV2::DELETED, Remove),
            (b"rb", 17, unreadable, Keep),
            (b"rb", 16, live, rest),
            (b"rb", 15, live, rest),
            // Transactional values are versioned by their start timestamp.
            (b"xa", 9, live, rest),
            (b"xa", 8, live, rest),
        ] {
            let key = Key::from_raw(user).append_ts(TimeStamp::new(ts));
            assert_eq!(filter(key.as_encoded(), stored), verdict, "{user:?} {ts}");
        }
    }
}
