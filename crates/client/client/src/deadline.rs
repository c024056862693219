//! The record that says when one version of a key expires. The HTTP API writes and reviews it.
//!
//! | part | has, with numbers as 8 bytes in big-endian order |
//! |---|---|
//! | key | the reserved prefix, `d`, the time of its review, and bytes that make it unique |
//! | value | the TTL, the time of the put, the version or 0, the key |
//!
//! Times are in milliseconds. So the records form a queue in the order of their reviews.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::TryStreamExt as _;
use txn_types::{KeyRange, TimeStamp, reserved};

use crate::gateway::Gateway;
use crate::{KeySpan, Result};

const TAG: &[u8] = b"d";

/// The value of the record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deadline {
    /// A user key of the record's keyspace.
    pub key: Vec<u8>,
    /// Zero until the put has committed. It is then the version of the record itself.
    pub version: TimeStamp,
    ttl_ms: u64,
    /// By the clock of the server. A timestamp lags behind the time when PD is slow.
    pub written_ms: u64,
}

impl Deadline {
    /// Returns the deadline of a put that has not committed yet.
    #[must_use]
    pub fn new(key: &[u8], ttl: Duration, now_ms: u64) -> Deadline {
        Deadline {
            key: key.to_vec(),
            version: TimeStamp::zero(),
            ttl_ms: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX),
            written_ms: now_ms,
        }
    }

    /// Returns the beginning of the keys of all records that are reviewed at `review_ms`.
    #[must_use]
    pub fn record_prefix(review_ms: u64) -> Vec<u8> {
        [reserved::PREFIX, TAG, &review_ms.to_be_bytes()].concat()
    }

    /// Returns the records whose review is due at `now_ms`.
    #[must_use]
    pub fn due_at(now_ms: u64) -> KeySpan {
        KeySpan::from(Deadline::record_prefix(0)..Deadline::record_prefix(now_ms + 1))
    }

    /// Returns the value of the record.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let numbers = [self.ttl_ms, self.written_ms, self.version.into_inner()];

        [numbers.map(u64::to_be_bytes).as_flattened(), &self.key].concat()
    }

    /// Returns `None` for a damaged value.
    #[must_use]
    pub fn decode(value: &[u8], record_version: TimeStamp) -> Option<Deadline> {
        let (ttl_ms, rest) = value.split_first_chunk()?;
        let (written_ms, rest) = rest.split_first_chunk()?;
        let (version, key) = rest.split_first_chunk()?;

        Some(Deadline {
            key: key.to_vec(),
            version: match u64::from_be_bytes(*version) {
                0 => record_version,
                version => TimeStamp::new(version),
            },
            ttl_ms: u64::from_be_bytes(*ttl_ms),
            written_ms: u64::from_be_bytes(*written_ms),
        })
    }

    /// Returns the time from which the version may be deleted.
    #[must_use]
    pub fn expires_at_ms(&self) -> u64 {
        let began_ms = self.written_ms.max(self.version.physical());
        began_ms.saturating_add(self.ttl_ms)
    }
}

impl Gateway {
    /// Returns the keys of `range` that have a value at `since`, whose TTL has ended by `until`,
    /// and which are absent then. It needs a role on all keys.
    pub async fn keys_expired_between(
        &self,
        range: &KeyRange,
        since: TimeStamp,
        until: TimeStamp,
    ) -> Result<BTreeSet<Vec<u8>>> {
        let snapshot = self.snapshot_with_reserved_keys(since);
        let mut records = snapshot.scan(Deadline::due_at(until.physical()));

        let mut expired_keys = BTreeSet::new();
        while let Some((record_key, _)) = records.try_next().await? {
            // A scan returns no versions.
            let record = self.get(&record_key, since).await?;
            let deadline = record
                .and_then(|record| Deadline::decode(&record.value, record.commit_ts))
                .filter(|deadline| range.contains(&deadline.key))
                .filter(|deadline| deadline.expires_at_ms() <= until.physical());
            let Some(Deadline { key, version, .. }) = deadline else {
                continue;
            };

            let earlier = self.get(&key, since).await?;
            let had_that_version = earlier.is_some_and(|stored| stored.commit_ts == version);

            if had_that_version && self.get(&key, until).await?.is_none() {
                expired_keys.insert(key);
            }
        }
        Ok(expired_keys)
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    /// Later releases must read the records of this one.
    #[test]
    fn value_has_its_format() {
        let deadline = Deadline::new(b"key", Duration::from_secs(1), 24);
        let value = b"\0\0\0\0\0\0\x03\xe8\0\0\0\0\0\0\0\x18\0\0\0\0\0\0\0\0key";

        assert_eq!(deadline.encode(), value);
    }

    #[test]
    fn rewritten_record_keeps_the_version_of_the_put() {
        let written = Deadline::new(b"key", Duration::from_secs(1), 0);
        let committed = Deadline::decode(&written.encode(), TimeStamp::new(8)).unwrap();
        assert_eq!(committed.version, TimeStamp::new(8));

        let rewritten = Deadline::decode(&committed.encode(), TimeStamp::new(9));
        assert_eq!(rewritten, Some(committed));
    }

    #[test_case(5000, 4000 => 6000; "PD lags behind the server")]
    #[test_case(5000, 8000 => 9000; "the commit is late")]
    fn ttl_counts_from_the_later_time(written_ms: u64, commit_ms: u64) -> u64 {
        let value = Deadline::new(b"key", Duration::from_secs(1), written_ms).encode();
        let deadline = Deadline::decode(&value, TimeStamp::compose(commit_ms, 1));

        deadline.unwrap().expires_at_ms()
    }
}
