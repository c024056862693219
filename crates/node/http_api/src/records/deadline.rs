//! The TTL of a put, and when its [`Deadline`] is next reviewed. No IO.
//!
//! A later write of the key does not touch the record, because any client may make it. The review
//! then finds another version, and drops the record. A long TTL is reviewed whenever the version's
//! age has doubled, so that the records of replaced versions do not pile up.

use std::time::Duration;

use client::Deadline;
use schemars::JsonSchema;
use serde::Deserialize;
use txn_types::TimeStamp;

use super::digest_of;
use crate::error::{ApiError, Result, invalid};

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
pub(crate) struct Ttl(#[schemars(range(min = 1, max = TTL_SECS_MAX))] u64);

impl Ttl {
    pub(crate) fn parse(text: &str) -> Result<Duration> {
        Ttl(text.parse().map_err(|_| invalid_ttl())?).duration()
    }

    pub(crate) fn duration(self) -> Result<Duration> {
        match self.0 {
            1..=TTL_SECS_MAX => Ok(Duration::from_secs(self.0)),
            _ => Err(invalid_ttl()),
        }
    }
}

fn invalid_ttl() -> ApiError {
    invalid(format!(
        "ttl must be from 1 to {TTL_SECS_MAX} whole seconds"
    ))
}

/// Returns the key of the record that the transaction of the put writes.
pub(super) fn first_record_key(deadline: &Deadline, start_ts: TimeStamp) -> Vec<u8> {
    let review_ms = next_review_ms(deadline, deadline.written_ms);

    record_key(deadline, review_ms, start_ts)
}

/// Returns the key of the record after a review that has found the version not yet expired.
pub(super) fn next_record_key(deadline: &Deadline, now_ms: u64) -> Vec<u8> {
    record_key(deadline, next_review_ms(deadline, now_ms), deadline.version)
}

/// Returns the key of the record after a review that has failed.
pub(super) fn postponed_record_key(deadline: &Deadline, now_ms: u64) -> Vec<u8> {
    let overdue_ms = now_ms.saturating_sub(deadline.expires_at_ms());
    let delay_ms = overdue_ms.clamp(POSTPONEMENT_MS_MIN, POSTPONEMENT_MS_MAX);

    record_key(deadline, now_ms + delay_ms, deadline.version)
}

fn next_review_ms(deadline: &Deadline, now_ms: u64) -> u64 {
    let age_ms = now_ms.saturating_sub(deadline.written_ms);
    let doubled_age_at_ms = now_ms + age_ms.max(FIRST_REVIEW_MS);

    deadline.expires_at_ms().min(doubled_age_at_ms)
}

/// The key ends with `ts`, which tells the versions of a key apart, and a digest of the key.
fn record_key(deadline: &Deadline, review_ms: u64, ts: TimeStamp) -> Vec<u8> {
    let prefix = Deadline::record_prefix(review_ms);
    let digest = &digest_of([deadline.key.as_slice()])[..DIGEST_BYTES];

    [&prefix, &ts.into_inner().to_be_bytes()[..], digest].concat()
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    const MINUTE_MS: u64 = 60_000;

    /// Later releases must read the records of this one.
    #[test]
    fn key_has_its_format() {
        let deadline = Deadline::new(b"key", Duration::from_secs(1), 24);

        let key = first_record_key(&deadline, TimeStamp::new(7));
        let prefix = b"\xff\xff\xde\x7c\x40\xe3\xc9\x1a\xa2\x6d\xe4\x51\x7d\x39\x45\x14\x02\xbf";
        let suffix = key.strip_prefix(prefix).unwrap();
        assert!(suffix.starts_with(b"d\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\0\x07"));
    }

    #[test]
    fn long_ttl_is_reviewed_whenever_its_age_has_doubled() {
        let deadline = Deadline::new(b"key", Duration::from_millis(100 * MINUTE_MS), 0);

        let mut review_minutes = Vec::new();
        let mut now_ms = 0;
        while now_ms < deadline.expires_at_ms() {
            now_ms = next_review_ms(&deadline, now_ms);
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
