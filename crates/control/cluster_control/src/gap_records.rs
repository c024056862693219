//! The records of range deletions, ingests and unsafe recoveries in PD's etcd store. No IO.
//!
//! | key after the prefix | record |
//! |---|---|
//! | `open/START` | a gap that may still take effect |
//! | `END` | one that has ended |
//! | `END/ID` | several that have ended, merged into one |
//!
//! Timestamps have 20 decimal digits, so one scan finds all gaps that a position has not passed.
//! A value is the range of encoded keys, as a `kvrpcpb.KeyRange` with extra fields for the start
//! and for `UnsafeDestroyRange`. A record never changes.

use kvproto::kvrpcpb;
use protobuf::Message as _;
use txn_types::{KeyRange, TimeStamp, first_key_from};

use super::tso_pauses::{self, TsoPauses};

const PREFIX: &str = "/tikv-server/gaps/";
const OPEN: &str = "open/";
const TS_DIGITS: usize = 20;

/// Far above the field numbers of kvproto.
const START_TS_FIELD: u32 = 20_160;
const DESTRUCTION_FIELD: u32 = 20_161;

/// A record with a longer bound covers a wider range instead.
const BOUND_BYTES_MAX: usize = 256;

/// A change to a range that leaves no versions behind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The encoded keys.
    pub range: KeyRange,
    /// It takes effect after PD has allocated this timestamp. For merged gaps it is the latest.
    pub ts: TimeStamp,
    /// It has taken effect, or never will, before PD has allocated this one. It equals `ts` in a
    /// record of a store that knows no ends.
    pub end: Option<TimeStamp>,
    /// Whether it is an `UnsafeDestroyRange`, which has changed only the replicas of one store.
    pub is_destruction: bool,
}

fn key_of(ts: TimeStamp) -> Vec<u8> {
    format!("{PREFIX}{:020}", ts.into_inner()).into_bytes()
}

/// Returns the keys of the gaps that are open, or have ended above a timestamp.
#[must_use]
pub fn after(ts: TimeStamp) -> KeyRange {
    KeyRange {
        start: key_of(ts.next()),
        ..KeyRange::with_prefix(PREFIX.as_bytes())
    }
}

/// Returns the keys whose records [`why_past_is_gone`] needs.
#[must_use]
pub fn concerning(ts: TimeStamp) -> [KeyRange; 2] {
    [KeyRange::with_prefix(tso_pauses::KEY), after(ts)]
}

/// Returns whether a scan stays within the keys of [`concerning`].
#[must_use]
pub fn contain(scanned: &KeyRange) -> bool {
    let all = concerning(TimeStamp::zero());
    all.iter()
        .any(|keys| keys.intersection(scanned).as_ref() == Some(scanned))
}

/// Returns why a read of a range of request keys at `ts` may not find what was there at that time.
#[must_use]
pub fn why_past_is_gone(
    records: &[(Vec<u8>, Vec<u8>)],
    range: &KeyRange,
    ts: TimeStamp,
) -> Option<String> {
    let encoded = range.encoded();

    records.iter().find_map(|(key, value)| {
        if key == tso_pauses::KEY {
            let resumed_at = TsoPauses::decode(value)?.end_of_foreign(ts)?;
            return Some(format!(
                "that time lies in a downtime, in an abandoned history or before a recovery of PD: the cluster has gone on at {resumed_at}"
            ));
        }

        let gap = Gap::decode(key, value)?.within(&encoded)?;
        Some(format!(
            "keys from \"{}\" on were deleted or ingested as a range at {}",
            first_key_from(&gap.range.start).escape_ascii(),
            gap.ts
        ))
    })
}

/// Widens a range of stored keys to whole user keys, so that it has all versions of each.
#[must_use]
pub fn whole_keys(range: &KeyRange) -> KeyRange {
    let start = codec::bytes::decode_bytes(&mut range.start.as_slice());

    KeyRange {
        start: start.unwrap_or_else(|_| first_key_from(&range.start)),
        end: first_key_from(&range.end),
    }
}

impl Gap {
    /// Returns a gap that begins and ends at `ts`.
    #[must_use]
    pub fn at(range: KeyRange, ts: TimeStamp) -> Gap {
        Gap {
            range,
            ts,
            end: Some(ts),
            is_destruction: false,
        }
    }

    /// Returns a gap of all keys. PD has just allocated `end`, and the timestamp before it.
    #[must_use]
    pub fn of_all_keys(end: TimeStamp) -> Gap {
        Gap {
            ts: end.prev(),
            ..Gap::at(KeyRange::default(), end)
        }
    }

    /// Returns the part of the gap in an encoded range.
    #[must_use]
    pub fn within(&self, range: &KeyRange) -> Option<Gap> {
        let range = self.range.intersection(range)?;
        Some(Gap { range, ..*self })
    }

    /// Returns the key of its record.
    #[must_use]
    pub fn key(&self) -> Vec<u8> {
        match self.end {
            Some(end) => key_of(end),
            None => format!("{PREFIX}{OPEN}{:020}", self.ts.into_inner()).into_bytes(),
        }
    }

    /// Returns the key for a merged gap, which `id` tells from those of other stores.
    #[must_use]
    pub fn merged_key(&self, id: &str) -> Vec<u8> {
        [&self.key(), b"/".as_slice(), id.as_bytes()].concat()
    }

    /// Returns the value of its record.
    #[must_use]
    pub fn value(&self) -> Vec<u8> {
        let mut user_keys = whole_keys(&self.range);
        user_keys.start.truncate(BOUND_BYTES_MAX);
        if user_keys.end.len() > BOUND_BYTES_MAX {
            user_keys.end = KeyRange::with_prefix(&user_keys.end[..BOUND_BYTES_MAX]).end;
        }

        let range = user_keys.encoded();
        let mut message = kvrpcpb::KeyRange::default();
        message.set_start_key(range.start);
        message.set_end_key(range.end);

        let extra_fields = message.mut_unknown_fields();
        extra_fields.add_varint(START_TS_FIELD, self.ts.into_inner());
        if self.is_destruction {
            extra_fields.add_varint(DESTRUCTION_FIELD, 1);
        }

        message.write_to_bytes().expect("it has no required field")
    }

    /// Decodes a record.
    #[must_use]
    pub fn decode(key: &[u8], value: &[u8]) -> Option<Gap> {
        let name = str::from_utf8(key).ok()?.strip_prefix(PREFIX)?;
        let digits = name.trim_start_matches(OPEN).get(..TS_DIGITS)?;
        let key_ts = TimeStamp::new(digits.parse().ok()?);

        // A range that cannot be read counts as all keys, so that no gap is missed.
        let message = kvrpcpb::KeyRange::parse_from_bytes(value).unwrap_or_default();
        let range = KeyRange::new(&message.start_key, &message.end_key);

        let extra_fields = message.get_unknown_fields();
        let field = extra_fields.get(START_TS_FIELD);
        let start_ts = field.and_then(|field| field.varint.last().copied());

        Some(Gap {
            range: whole_keys(&range).encoded(),
            ts: start_ts.map_or(key_ts, TimeStamp::new),
            end: (!name.starts_with(OPEN)).then_some(key_ts),
            is_destruction: extra_fields.get(DESTRUCTION_FIELD).is_some(),
        })
    }
}

#[cfg(test)]
mod tests {
    use txn_types::Key;

    use super::*;

    fn gap(start: &[u8], end: &[u8], end_ts: Option<u64>) -> Gap {
        Gap {
            range: KeyRange::new(start, end).encoded(),
            ts: 10.into(),
            end: end_ts.map(TimeStamp::new),
            is_destruction: false,
        }
    }

    #[test]
    fn position_finds_a_gap_until_its_end() {
        let open = gap(b"a", b"b", None);
        let ended = gap(b"a", b"b", Some(20));

        assert!(after(1000.into()).contains(&open.key()));
        assert_eq!(Gap::decode(&open.key(), &open.value()), Some(open));

        for key in [ended.key(), ended.merged_key("7")] {
            assert!(after(19.into()).contains(&key));
            assert!(!after(20.into()).contains(&key));
            assert_eq!(Gap::decode(&key, &ended.value()).as_ref(), Some(&ended));
        }
    }

    #[test]
    fn record_of_long_bounds_is_short_and_covers_them() {
        let long = gap(&[b'a'; 7000], &[b'b'; 7000], None);
        assert!(long.value().len() < 700);

        let recorded = Gap::decode(&long.key(), &long.value()).unwrap();
        assert_eq!(recorded.within(&long.range), Some(long));
    }

    #[test]
    fn bounds_between_versions_cover_their_keys() {
        let version = |key: &[u8]| Key::from_raw(key).append_ts(5.into()).into_encoded();
        let range = KeyRange::new(&version(b"a"), &version(b"c"));

        assert_eq!(whole_keys(&range), KeyRange::new(b"a", b"c\0"));
    }
}
