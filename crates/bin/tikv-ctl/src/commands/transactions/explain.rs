//! `tikv-ctl explain-key`: the lock on a key, the status of its transaction, the waiters, and the
//! next step.
//!
//! The explanation is derived from stored data and changes nothing: no lock is resolved and no
//! `min_commit_ts` is pushed. It describes what the next reader or writer *will* do. This module is
//! pure; [`crate::commands::transactions::inspect`] fetches the data.

mod advice;
mod txn_status;

use std::fmt;

use kvproto::deadlock::WaitForEntry;
use kvproto::kvrpcpb::{LockInfo, MvccInfo, MvccWrite, Op};
use serde::Serialize;
use txn_status::TxnStatus;
use txn_types::TimeStamp;

use crate::commands::transactions::lock_view::{LockView, millis};
use crate::text::escape::escape;
use crate::text::tidb_key::TidbKey;
use crate::text::{key, timestamp};

pub(crate) use txn_status::{Primary, Secondary, holders, undecided};

/// The data fetched for one key.
#[derive(Debug)]
pub(crate) struct Findings {
    pub(crate) key: Vec<u8>,
    pub(crate) region: Location,
    /// The current timestamp from PD.
    pub(crate) now: TimeStamp,
    /// The lock on the key.
    pub(crate) lock: Option<LockInfo>,
    /// The key's MVCC records.
    pub(crate) info: MvccInfo,
    /// The primary of each lock holder, in the holders' order. Truncated if there are very many.
    pub(crate) primaries: Vec<Primary>,
    /// All lock waiters on the key's store, or `None` if the store does not report them.
    pub(crate) waits: Option<Vec<WaitForEntry>>,
}

/// The region of the key and its leader.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Location {
    /// The region id.
    pub(crate) id: u64,
    /// `None`, like the address, if the leader is unknown.
    pub(crate) leader_store: Option<u64>,
    pub(crate) leader_address: Option<String>,
}

/// The explanation of why a key is blocked.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Explanation {
    key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    tidb: Option<TidbKey>,
    region: Location,
    now: u64,
    lock: Option<LockView>,
    /// The status of the transaction that holds the lock.
    transaction: Option<TxnStatus>,
    /// The transactions that hold a shared lock.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    sharers: Vec<Sharer>,
    /// `None` if the store does not report its waiters.
    waiters: Option<Vec<Waiter>>,
    reader: Reader,
    next: String,
}

/// One of several transactions that hold the lock.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
struct Sharer {
    start_ts: u64,
    #[serde(flatten)]
    status: TxnStatus,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
struct Waiter {
    start_ts: u64,
    waited_ms: u64,
}

/// The result of a read at the current timestamp.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "sees", rename_all = "kebab-case")]
enum Reader {
    #[serde(rename_all = "kebab-case")]
    Value {
        value: String,
        commit_ts: u64,
    },
    Nothing,
    /// The reader must resolve the lock first.
    #[serde(rename_all = "kebab-case")]
    Lock {
        /// The value it reads if the lock is committed.
        value: Option<String>,
        /// The value it reads if the lock is rolled back.
        below: Option<String>,
    },
}

impl Explanation {
    /// Builds the explanation. `tool` is the command line that runs this program on the same
    /// cluster.
    pub(crate) fn new(found: &Findings, tool: &str) -> Explanation {
        let lock = found.lock.as_ref();
        let holders = lock.map(holders).unwrap_or_default();
        let statuses = holders.iter().zip(&found.primaries);
        let statuses = statuses.map(|(holder, primary)| Sharer {
            start_ts: holder.get_lock_version(),
            status: TxnStatus::of(holder, primary, found.now),
        });
        let mut sharers: Vec<_> = statuses.collect();
        let is_shared = lock.is_some_and(|lock| !lock.get_shared_lock_infos().is_empty());
        let transaction = if is_shared {
            None
        } else {
            sharers.pop().map(|sharer| sharer.status)
        };
        let key = escape(&found.key);
        let view = lock.map(|lock| LockView::new(lock, found.now));
        let next = match (&view, &transaction) {
            (None, _) => "nothing: no lock is on this key".to_owned(),
            (Some(lock), Some(status)) => advice::on_lock(&key, lock, status, tool),
            (Some(lock), None) => {
                let statuses = sharers.iter().map(|sharer| &sharer.status);
                advice::on_shared_lock(lock.shared.iter().zip(statuses))
            }
        };
        Explanation {
            key,
            tidb: key::meaning(&found.key),
            region: found.region.clone(),
            now: found.now.into_inner(),
            lock: view,
            transaction,
            sharers,
            waiters: found.waits.as_ref().map(|waits| waiters(&found.key, waits)),
            reader: reader(lock, &found.info, found.now),
            next,
        }
    }
}

fn waiters(key: &[u8], waits: &[WaitForEntry]) -> Vec<Waiter> {
    let mut waiters: Vec<_> = waits
        .iter()
        .filter(|wait| wait.get_key() == key)
        .map(|wait| Waiter {
            start_ts: wait.get_txn(),
            waited_ms: wait.get_wait_time(),
        })
        .collect();
    waiters.sort_by_key(|waiter| std::cmp::Reverse(waiter.waited_ms));
    waiters
}

fn reader(lock: Option<&LockInfo>, info: &MvccInfo, now: TimeStamp) -> Reader {
    let version = visible(info, now);
    let value = version.map(|write| {
        let value = value_of(write.get_short_value(), write.get_start_ts(), info);
        escape(value)
    });
    let blocks = |lock: &&LockInfo| {
        matches!(lock.get_lock_type(), Op::Put | Op::Del)
            && lock.get_lock_version() <= now.into_inner()
            && lock.get_min_commit_ts() <= now.into_inner()
    };
    match (lock.filter(blocks), value, version) {
        (Some(lock), below, _) => {
            let puts = lock.get_lock_type() == Op::Put;
            let short = info.get_lock().get_short_value();
            let value = value_of(short, lock.get_lock_version(), info);
            Reader::Lock {
                value: puts.then(|| escape(value)),
                below,
            }
        }
        (None, Some(value), Some(write)) => Reader::Value {
            value,
            commit_ts: write.get_commit_ts(),
        },
        _ => Reader::Nothing,
    }
}

/// Returns the write record of the version that is visible at `now`.
fn visible(info: &MvccInfo, now: TimeStamp) -> Option<&MvccWrite> {
    let now = now.into_inner();
    let newest = info.get_writes().iter().find(|write| {
        write.get_commit_ts() <= now && matches!(write.get_field_type(), Op::Put | Op::Del)
    })?;
    let fenced = newest.get_has_gc_fence() && (1..=now).contains(&newest.get_gc_fence());
    (newest.get_field_type() == Op::Put && !fenced).then_some(newest)
}

/// Returns the value that a transaction wrote: the short value, or the one in the default CF.
fn value_of<'a>(short: &'a [u8], start_ts: u64, info: &'a MvccInfo) -> &'a [u8] {
    let mut long = info.get_values().iter();
    match long.find(|value| value.get_start_ts() == start_ts) {
        Some(long) if short.is_empty() => long.get_value(),
        _ => short,
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.leader_store, &self.leader_address) {
            (Some(store), Some(address)) => {
                let address = logger::printable(address);
                write!(f, "{}, led by store {store} at {address}", self.id)
            }
            (Some(store), None) => write!(f, "{}, led by store {store}", self.id),
            (None, _) => write!(f, "{}, no leader", self.id),
        }
    }
}

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "key     {}", self.key)?;
        if let Some(tidb) = &self.tidb {
            write!(f, "  ({tidb})")?;
        }
        write!(f, "\nregion  {}", self.region)?;
        match &self.lock {
            // Align the holders of a shared lock.
            Some(lock) => write!(f, "\nlock    {}", lock.to_string().replace('\n', "\n "))?,
            None => write!(f, "\nlock    none")?,
        }
        if let Some(status) = &self.transaction {
            write!(f, "\nstate   {status}")?;
        }
        for Sharer { start_ts, status } in &self.sharers {
            write!(f, "\nstate   transaction {start_ts}: {status}")?;
        }
        for waiter in self.waiters.iter().flatten() {
            let Waiter {
                start_ts,
                waited_ms,
            } = waiter;
            let (ts, waited) = (timestamp::show(*start_ts), millis(*waited_ms));
            write!(f, "\nwaits   transaction {ts}, for {waited}")?;
        }
        let sees = |value: &Option<String>| match value {
            Some(value) => format!("sees \"{value}\""),
            None => "sees nothing".to_owned(),
        };
        write!(f, "\nreader  ")?;
        match &self.reader {
            Reader::Value { value, commit_ts } => {
                let ts = timestamp::show(*commit_ts);
                write!(f, "sees \"{value}\", committed at {ts}")?;
            }
            Reader::Nothing => write!(f, "sees nothing")?,
            Reader::Lock { value, below } => {
                let expired = self.lock.as_ref().is_some_and(|lock| lock.expired);
                let commits = match &self.transaction {
                    Some(TxnStatus::Unknown) if expired => Some(false),
                    Some(status) => status.commits(),
                    None => None,
                };
                match commits {
                    Some(true) => write!(f, "commits this key first, then {}", sees(value))?,
                    Some(false) => write!(f, "removes the lock first, then {}", sees(below))?,
                    None => write!(
                        f,
                        "is blocked by the lock; if that is rolled back, {}",
                        sees(below)
                    )?,
                }
            }
        }
        write!(f, "\nnext    {}", self.next)
    }
}

#[cfg(test)]
mod tests;
