//! The record that says when one version of a key expires, and when it is next reviewed. No IO.
//!
//! | part | has, with numbers as 8 bytes in big-endian order |
//! |---|---|
//! | key | the reserved prefix, `d`, the time of the review, a timestamp, a digest of the key |
//! | value | the TTL, the time of the put, the version or 0, the key |
//!
//! Times are in milliseconds. So the records form a queue in the order of their reviews.
//!
//! A later write of the key does not touch the record, because any client may make it. The review
//! then finds another version, and drops the record. A long TTL is reviewed whenever the version's
//! age has doubled, so that the records of replaced versions do not pile up.

use std::time::Duration;

use client::KeySpan;
use schemars::JsonSchema;
use serde::Deserialize;
use txn_types::TimeStamp;
use txn_types::internal::reserved;

use super::digest_of;
use crate::error::{Result, invalid};

const TAG: &[u8] = b"d";
const DIGEST_BYTES: usize = 16;

/// Ten years.
pub(crate) const TTL_SECS_MAX: u64 = 10 * 365 * 24 * 60 * 60;

/// The age of a version at its first review, unless it expires earlier.
pub(super) const FIRST_REVIEW_MS: u64 = 10 * 60 * 1000;

/// A review that fails is repeated after as long as the key is overdue, within these bounds.
const POSTPONEMENT_MS_MIN: u64 = 1000;
const POSTPONEMENT_MS_MAX: u64 = 30_000;

/// The seconds after which the key is deleted, unless it has been written again.
#[derive(Clone, Copy, Deserialize, JsonSchema)]
pub(crate) struct Ttl(#[schemars(range(min = 1, max = "TTL_SECS_MAX"))] u64);

impl Ttl {
    pub(crate) fn parse(text: &str) -> Result<Duration> {
        Ttl(text.parse().unwrap_or(0)).duration()
    }

    pub(crate) fn duration(self) -> Result<Duration> {
        match self.0 {
            1..=TTL_SECS_MAX => Ok(Duration::from_secs(self.0)),
            _ => Err(invalid(format!(
                "ttl must be from 1 to {TTL_SECS_MAX} whole seconds"
            ))),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Deadline {
    pub(super) key: Vec<u8>,
    /// Zero until the put has committed. It is then the version of the record itself.
    pub(super) version: TimeStamp,
    ttl_ms: u64,
    /// By the clock of the server. A timestamp lags behind the time when PD is slow.
    written_ms: u64,
}

/// Returns the records whose review is due at `now_ms`.
pub(super) fn due_at(now_ms: u64) -> KeySpan {
    let start = [reserved::PREFIX, TAG].concat();
    let end = [&start, &(now_ms + 1).to_be_bytes()[..]].concat();

    KeySpan::from(start..end)
}

impl Deadline {
    pub(super) fn new(key: &[u8], ttl: Duration, now_ms: u64) -> Deadline {
        Deadline {
            key: key.to_vec(),
            version: TimeStamp::zero(),
            ttl_ms: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX),
            written_ms: now_ms,
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let numbers = [self.ttl_ms, self.written_ms, self.version.into_inner()];

        [numbers.map(u64::to_be_bytes).as_flattened(), &self.key].concat()
    }

    pub(super) fn decode(value: &[u8], record_version: TimeStamp) -> Option<Deadline> {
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

    pub(super) fn expires_at_ms(&self) -> u64 {
        let began_ms = self.written_ms.max(self.version.physical());
        began_ms.saturating_add(self.ttl_ms)
    }

    /// Returns the key of the record that the transaction of the put writes.
    pub(super) fn first_record_key(&self, start_ts: TimeStamp) -> Vec<u8> {
        self.record_key(self.next_review_ms(self.written_ms), start_ts)
    }

    /// Returns the key of the record after a review that has found the version not yet expired.
    pub(super) fn next_record_key(&self, now_ms: u64) -> Vec<u8> {
        self.record_key(self.next_review_ms(now_ms), self.version)
    }

    /// Returns the key of the record after a review that has failed.
    pub(super) fn postponed_record_key(&self, now_ms: u64) -> Vec<u8> {
        let overdue_ms = now_ms.saturating_sub(self.expires_at_ms());
        let delay_ms = overdue_ms.clamp(POSTPONEMENT_MS_MIN, POSTPONEMENT_MS_MAX);

        self.record_key(now_ms + delay_ms, self.version)
    }

    fn next_review_ms(&self, now_ms: u64) -> u64 {
        let age_ms = now_ms.saturating_sub(self.written_ms);

        self.expires_at_ms()
            .min(now_ms + age_ms.max(FIRST_REVIEW_MS))
    }

    /// `ts` tells it from the records of the key's other versions.
    fn record_key(&self, review_ms: u64, ts: TimeStamp) -> Vec<u8> {
        let numbers = [review_ms, ts.into_inner()].map(u64::to_be_bytes);
        let digest = &digest_of([self.key.as_slice()])[..DIGEST_BYTES];

        [reserved::PREFIX, TAG, numbers.as_flattened(), digest].concat()
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    const MINUTE_MS: u64 = 60_000;

    /// Later releases must read the records of this one.
    #[test]
    fn record_has_its_format() {
        let deadline = Deadline::new(b"key", Duration::from_secs(1), 24);
        let value = b"\0\0\0\0\0\0\x03\xe8\0\0\0\0\0\0\0\x18\0\0\0\0\0\0\0\0key";
        assert_eq!(deadline.encode(), value);

        let key = deadline.first_record_key(TimeStamp::new(7));
        let prefix = b"\xff\xff\xde\x7c\x40\xe3\xc9\x1a\xa2\x6d\xe4\x51\x7d\x39\x45\x14\x02\xbf";
        let suffix = key.strip_prefix(prefix).unwrap();
        assert!(suffix.starts_with(b"d\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\0\x07"));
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

    #[test]
    fn long_ttl_is_reviewed_whenever_its_age_has_doubled() {
        let deadline = Deadline::new(b"key", Duration::from_millis(100 * MINUTE_MS), 0);

        let mut review_minutes = Vec::new();
        let mut now_ms = 0;
        while now_ms < deadline.expires_at_ms() {
            now_ms = deadline.next_review_ms(now_ms);
            review_minutes.push(now_ms / MINUTE_MS);
        }
        assert_eq!(review_minutes, [10, 20, 40, 80, 100]);
    }

    #[test_case("30" => Some(30); "seconds")]
    #[test_case("0" => None; "zero")]
    #[test_case("1.5" => None; "fraction")]
    #[test_case("30s" => None; "unit")]
    #[test_case("315360001" => None; "above ten years")]
    fn ttl(text: &str) -> Option<u64> {
        Ttl::parse(text).ok().map(|ttl| ttl.as_secs())
    }
}
