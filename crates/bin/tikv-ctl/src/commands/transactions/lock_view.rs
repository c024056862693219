//! The display form of a lock: its transaction, age and remaining TTL.

use std::fmt;
use std::time::Duration;

use kvproto::kvrpcpb::{LockInfo, Op};
use serde::Serialize;
use txn_types::TimeStamp;

use crate::text::escape::escape;
use crate::text::tidb_key::TidbKey;
use crate::text::{key, timestamp};

/// A lock as of one timestamp.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct LockView {
    key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    tidb: Option<TidbKey>,
    pub(crate) kind: &'static str,
    /// The start timestamp of the lock's transaction.
    pub(crate) start_ts: u64,
    pub(crate) age_ms: u64,
    primary: String,
    pub(crate) is_primary: bool,
    pub(crate) ttl_ms: u64,
    /// The remaining TTL by PD's clock; 0 once it has expired.
    pub(crate) ttl_left_ms: u64,
    pub(crate) expired: bool,
    for_update_ts: u64,
    pub(crate) min_commit_ts: u64,
    txn_size: u64,
    pub(crate) async_commit: bool,
    pub(crate) secondaries: Vec<String>,
    /// The per-transaction locks of a shared lock.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) shared: Vec<LockView>,
}

/// Returns the name of a lock type or write type.
pub(crate) fn kind(op: Op) -> &'static str {
    match op {
        Op::Put => "put",
        Op::Del => "delete",
        Op::Lock => "lock",
        Op::Rollback => "rollback",
        Op::PessimisticLock => "pessimistic",
        Op::SharedLock => "shared",
        Op::SharedPessimisticLock => "shared-pessimistic",
        Op::Insert => "insert",
        Op::CheckNotExists => "check-not-exists",
    }
}

impl LockView {
    /// Builds the view of `lock` as of `now`.
    pub(crate) fn new(lock: &LockInfo, now: TimeStamp) -> LockView {
        let members = lock.get_shared_lock_infos().iter();
        let shared: Vec<_> = members.map(|lock| LockView::new(lock, now)).collect();
        let of_members = |value: fn(&LockView) -> u64| shared.iter().map(value).max();
        let start = TimeStamp::from(lock.get_lock_version());
        let ends = start.physical().saturating_add(lock.get_lock_ttl());
        LockView {
            key: escape(lock.get_key()),
            tidb: key::meaning(lock.get_key()),
            kind: kind(lock.get_lock_type()),
            start_ts: start.into_inner(),
            // A shared lock is as old as its oldest holder and expires with its last.
            age_ms: of_members(|lock| lock.age_ms)
                .unwrap_or_else(|| now.physical().saturating_sub(start.physical())),
            primary: escape(lock.get_primary_lock()),
            is_primary: lock.get_primary_lock() == lock.get_key(),
            ttl_ms: of_members(|lock| lock.ttl_ms).unwrap_or(lock.get_lock_ttl()),
            ttl_left_ms: of_members(|lock| lock.ttl_left_ms)
                .unwrap_or_else(|| ends.saturating_sub(now.physical())),
            // As on the server, a lock is still valid in the last millisecond of its TTL.
            expired: ends < now.physical() && shared.iter().all(|lock| lock.expired),
            for_update_ts: lock.get_lock_for_update_ts(),
            min_commit_ts: lock.get_min_commit_ts(),
            txn_size: lock.get_txn_size(),
            async_commit: lock.get_use_async_commit(),
            secondaries: lock
                .get_secondaries()
                .iter()
                .map(|key| escape(key))
                .collect(),
            shared,
        }
    }
}

impl LockView {
    /// Returns whether this is a pessimistic lock, which has no value.
    pub(crate) fn is_pessimistic(&self) -> bool {
        matches!(self.kind, "pessimistic" | "shared-pessimistic")
    }
}

/// Formats a duration, rounded down to 100 ms from 1 s and to whole seconds from 1 minute.
pub(crate) fn millis(ms: u64) -> String {
    let rounded = match ms {
        0..1_000 => ms,
        1_000..60_000 => ms / 100 * 100,
        _ => ms / 1_000 * 1_000,
    };
    humantime::format_duration(Duration::from_millis(rounded)).to_string()
}

impl fmt::Display for LockView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.kind)?;
        if !self.shared.is_empty() {
            write!(f, " by {} transactions", self.shared.len())?;
            for lock in &self.shared {
                write!(f, "\n       {lock}")?;
            }
            return Ok(());
        }
        write!(
            f,
            ", transaction {}, {} old",
            timestamp::show(self.start_ts),
            millis(self.age_ms)
        )?;
        if self.is_primary {
            write!(f, ", is the primary")?;
        } else {
            write!(f, ", primary \"{}\"", self.primary)?;
        }
        if self.expired {
            write!(f, ", ttl {} expired", millis(self.ttl_ms))?;
        } else {
            let (ttl, left) = (millis(self.ttl_ms), millis(self.ttl_left_ms));
            write!(f, ", ttl {ttl}, {left} left")?;
        }
        for (name, ts) in [
            ("for update", self.for_update_ts),
            ("min commit", self.min_commit_ts),
        ] {
            if ts > 0 {
                write!(f, ", {name} {}", timestamp::show(ts))?;
            }
        }
        match self.secondaries.len() {
            _ if !self.async_commit => {}
            // Only the primary lock lists the secondaries.
            count if self.is_primary => write!(f, ", async commit of {} keys", count + 1)?,
            _ => write!(f, ", async commit")?,
        }
        Ok(())
    }
}

/// The output of `tikv-ctl locks`.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub(crate) struct LocksReport {
    pub(crate) locks: Vec<LockView>,
    /// Whether the limit was reached.
    #[serde(skip)]
    pub(crate) may_be_more: bool,
}

impl fmt::Display for LocksReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for lock in &self.locks {
            write!(f, "{}", lock.key)?;
            if let Some(tidb) = &lock.tidb {
                write!(f, "  ({tidb})")?;
            }
            writeln!(f, "\n       {lock}")?;
        }
        let count = self.locks.len();
        if self.may_be_more {
            write!(f, "({count} found, --limit shows more)")
        } else {
            write!(f, "({count} found)")
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// The physical time at which test timestamps start.
    pub(crate) const START_MS: u64 = 1_763_830_800_000;

    pub(crate) fn at(ms: u64) -> TimeStamp {
        TimeStamp::compose(START_MS + ms, 0)
    }

    /// Returns a lock of the transaction that started at 0 ms, with a TTL of 3 s.
    pub(crate) fn lock(key: &[u8], primary: &[u8], op: Op) -> LockInfo {
        let mut lock = LockInfo::default();
        lock.set_key(key.to_vec());
        lock.set_primary_lock(primary.to_vec());
        lock.set_lock_version(at(0).into_inner());
        lock.set_lock_ttl(3000);
        lock.set_lock_type(op);
        lock
    }

    #[test]
    fn durations_are_rounded() {
        let formatted = [0, 999, 1234, 61_234, 3_600_000].map(millis);
        assert_eq!(formatted, ["0s", "999ms", "1s 200ms", "1m 1s", "1h"]);
    }

    #[test]
    fn ttl_counts_from_start_ts_and_includes_its_last_millisecond() {
        let lock = lock(b"k", b"k", Op::Put);
        let seen = |ms| {
            let view = LockView::new(&lock, at(ms));
            (view.age_ms, view.ttl_left_ms, view.expired)
        };
        assert_eq!(seen(0), (0, 3000, false));
        assert_eq!(seen(2999), (2999, 1, false));
        assert_eq!(seen(3000), (3000, 0, false));
        assert_eq!(seen(3001), (3001, 0, true));
        // PD's clock may be slightly behind.
        let before = LockView::new(&lock, TimeStamp::compose(START_MS - 5, 0));
        assert_eq!((before.age_ms, before.expired), (0, false));
        let mut endless = lock.clone();
        endless.set_lock_ttl(u64::MAX);
        assert!(!LockView::new(&endless, at(5000)).expired);
    }

    #[test]
    fn text_output_shows_all_lock_fields() {
        let mut waits = lock(b"k\x00", b"p", Op::PessimisticLock);
        waits.set_lock_for_update_ts(10);
        let mut commits = lock(b"p", b"p", Op::Put);
        commits.set_min_commit_ts(20);
        commits.set_use_async_commit(true);
        commits.mut_secondaries().push(b"k".to_vec());
        let locks = [waits, commits].map(|lock| LockView::new(&lock, at(3500)));
        let ts = at(0).into_inner();
        let mut report = LocksReport {
            locks: locks.into(),
            may_be_more: false,
        };
        assert_eq!(
            report.to_string(),
            format!(
                "k\\000\n       pessimistic, transaction {ts} (2025-11-22T17:00:00.000Z), 3s 500ms old, primary \"p\", \
                 ttl 3s expired, for update 10\n\
                 p\n       put, transaction {ts} (2025-11-22T17:00:00.000Z), 3s 500ms old, is the primary, \
                 ttl 3s expired, min commit 20, async commit of 2 keys\n\
                 (2 found)"
            )
        );
        report.locks.clear();
        assert_eq!(report.to_string(), "(0 found)");
        report.may_be_more = true;
        assert_eq!(report.to_string(), "(0 found, --limit shows more)");
        assert_eq!(serde_json::to_string(&report).unwrap(), "[]");
    }

    #[test]
    fn shared_locks_are_shown_one_by_one() {
        let mut shared = lock(b"k", b"", Op::SharedLock);
        let member = lock(b"k", b"p", Op::SharedPessimisticLock);
        shared.set_shared_lock_infos(vec![member.clone(), member].into());
        let text = LockView::new(&shared, at(1)).to_string();
        assert!(text.starts_with("shared by 2 transactions\n"), "{text}");
        assert_eq!(text.matches("shared-pessimistic").count(), 2, "{text}");
        let at = |ms| LockView::new(&shared, at(ms));
        assert_eq!((at(1000).age_ms, at(1000).ttl_left_ms), (1000, 2000));
        assert!(!at(3000).expired && at(3001).expired);
    }
}
