//! The transaction that reviews some deadlines, and deletes the keys that have expired.
//!
//! 1. It reads the records, and the versions of their keys, at one snapshot.
//! 2. It deletes each record. If the key still has that version, it also deletes the key, or writes
//!    the record again for a later review.
//! 3. It commits like any transaction. A write of the key since the snapshot is a conflict, so it
//!    never deletes a later version. So is another server's review of the same record.

use std::collections::BTreeMap;

use client::Transaction;
use client::internal::Gateway;
use txn_types::TimeStamp;
use txn_types::internal::reserved;

use super::deadline::Deadline;
use crate::batch_reader::BatchReader;
use crate::error::Result;
use crate::metrics;

/// Whether another server is reviewing the same records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Competition {
    None,
    Seen,
}

/// Returns the time by which keys expire. Timestamps run seconds ahead after PD's leader changes,
/// and the clock of one server may be wrong. So a deadline must have passed by both.
pub(super) fn time_at(gateway: &Gateway, ts: TimeStamp) -> u64 {
    ts.physical().min(gateway.runtime().clock.unix_millis())
}

pub(super) async fn review(
    gateway: &Gateway,
    mut transaction: Transaction,
    record_keys: &[Vec<u8>],
) -> Result<Competition> {
    let ts = transaction.start_timestamp();
    let now_ms = time_at(gateway, ts);

    let deadlines = take_records(gateway, &mut transaction, record_keys).await?;
    let versions = versions_of(gateway, &deadlines, ts).await?;

    let mut expired = Vec::new();
    for deadline in &deadlines {
        if versions.get(&deadline.key) != Some(&deadline.version) {
            continue;
        }

        if deadline.expires_at_ms() <= now_ms {
            transaction.delete(&deadline.key).await?;
            expired.push(deadline);
        } else {
            let record_key = deadline.next_record_key(now_ms);
            transaction.put(record_key, deadline.encode()).await?;
        }
    }

    if let Some(commit_ts) = transaction.commit().await? {
        observe_delays(&expired, commit_ts);
    }

    match deadlines.len() == record_keys.len() {
        true => Ok(Competition::None),
        false => Ok(Competition::Seen),
    }
}

/// Moves records back in the queue, without touching their keys.
pub(super) async fn postpone(gateway: &Gateway, record_keys: &[Vec<u8>]) -> Result<()> {
    let mut transaction = gateway.0.begin().await?;
    let now_ms = time_at(gateway, transaction.start_timestamp());

    for deadline in take_records(gateway, &mut transaction, record_keys).await? {
        let record_key = deadline.postponed_record_key(now_ms);
        transaction.put(record_key, deadline.encode()).await?;
    }

    transaction.commit().await?;
    Ok(())
}

/// Deletes those of the records that still exist, and returns their contents.
async fn take_records(
    gateway: &Gateway,
    transaction: &mut Transaction,
    record_keys: &[Vec<u8>],
) -> Result<Vec<Deadline>> {
    let record_keys = Vec::from_iter(record_keys.iter().map(Vec::as_slice));
    let ts = transaction.start_timestamp();
    let records = gateway.batch_get(&record_keys, ts, None).await?;

    let mut deadlines = Vec::new();
    for (record_key, stored) in records.unwrap_or_default() {
        transaction.delete(record_key).await?;

        match Deadline::decode(&stored.value, stored.commit_ts) {
            Some(deadline) => deadlines.push(deadline),
            None => tracing::error!("dropping the damaged deadline of a key with a TTL"),
        }
    }
    Ok(deadlines)
}

/// Returns the version of each key that has a value.
async fn versions_of(
    gateway: &Gateway,
    deadlines: &[Deadline],
    ts: TimeStamp,
) -> Result<BTreeMap<Vec<u8>, TimeStamp>> {
    let mut keys = Vec::from_iter(deadlines.iter().map(|deadline| deadline.key.as_slice()));
    keys.sort_unstable();
    keys.dedup();

    let mut reader = BatchReader::new(gateway, &keys, ts);
    let mut versions = BTreeMap::new();
    loop {
        let batch = reader.next_batch().await?;
        if batch.is_empty() {
            return Ok(versions);
        }

        let items = batch.into_iter().filter_map(|(_, item)| item);
        versions.extend(items.map(|item| (item.key.0, item.version.0)));
    }
}

fn observe_delays(expired: &[&Deadline], commit_ts: TimeStamp) {
    for deadline in expired {
        if reserved::is_reserved(&deadline.key) {
            continue;
        }

        let delay_ms = commit_ts.physical() - deadline.expires_at_ms();
        metrics::EXPIRY_DELAY_SECONDS.observe(delay_ms as f64 / 1000.0);
    }
}
