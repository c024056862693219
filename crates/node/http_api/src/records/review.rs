//! The transaction that reviews some deadlines, and deletes the keys that have expired.
//!
//! 1. It reads the records, and the versions of their keys, at one snapshot.
//! 2. It deletes each record. If the key still has that version, it also deletes the key, or writes
//!    the record again for a later review.
//! 3. It commits like any transaction. A write of the key since the snapshot is a conflict, so it
//!    never deletes a later version. So is another server's review of the same record.
//! 4. Before the commit it reads the expired keys again, in case an import or a restore has
//!    ingested them. An ingest after that finds the deletion in its own check, and is repeated.

use std::collections::BTreeMap;

use client::{Deadline, Gateway, ReadSet, Transaction};
use txn_types::{TimeStamp, reserved};

use super::deadline::{next_record_key, postponed_record_key};
use crate::batch_reader::BatchReader;
use crate::error::Result;
use crate::metrics;

/// Whether another server is reviewing the same records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Competition {
    None,
    Seen,
}

/// The value of a key, without its bytes.
struct Stored {
    version: TimeStamp,
    value_bytes: usize,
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
    let stored_keys = read_keys(gateway, &deadlines, ts).await?;

    let mut read_set = ReadSet::default();
    read_set.validate_written_keys();

    let mut expired = Vec::new();
    for deadline in &deadlines {
        let stored = stored_keys.get(&deadline.key);
        let Some(stored) = stored.filter(|stored| stored.version == deadline.version) else {
            continue;
        };

        if deadline.expires_at_ms() <= now_ms {
            transaction.delete(&deadline.key).await?;

            // An outcome is no data of users, so nothing ingests it.
            if !reserved::is_reserved(&deadline.key) {
                read_set.add_key(&deadline.key, Some(stored.version), stored.value_bytes);
                expired.push(deadline);
            }
        } else {
            let record_key = next_record_key(deadline, now_ms);
            transaction.put(record_key, deadline.encode()).await?;
        }
    }

    read_set.bind(&mut transaction);
    if let Some(commit_ts) = transaction.commit().await? {
        observe_delays(&expired, commit_ts);
    }

    // The scan of the queue has just found these records, so another server has taken the rest.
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
        let record_key = postponed_record_key(&deadline, now_ms);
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

/// Returns those keys of `deadlines` that have a value.
async fn read_keys(
    gateway: &Gateway,
    deadlines: &[Deadline],
    ts: TimeStamp,
) -> Result<BTreeMap<Vec<u8>, Stored>> {
    let mut keys = Vec::from_iter(deadlines.iter().map(|deadline| deadline.key.as_slice()));
    keys.sort_unstable();
    keys.dedup();

    let mut reader = BatchReader::new(gateway, &keys, ts);
    let mut stored_keys = BTreeMap::new();
    loop {
        let batch = reader.next_batch().await?;
        if batch.is_empty() {
            return Ok(stored_keys);
        }

        for item in batch.into_iter().filter_map(|(_, item)| item) {
            let stored = Stored {
                version: item.version.0,
                value_bytes: item.value.0.len(),
            };
            stored_keys.insert(item.key.0, stored);
        }
    }
}

fn observe_delays(expired: &[&Deadline], commit_ts: TimeStamp) {
    for deadline in expired {
        let delay_ms = commit_ts.physical() - deadline.expires_at_ms();
        metrics::EXPIRY_DELAY_SECONDS.observe(delay_ms as f64 / 1000.0);
    }
}
