//! The records that the API keeps in the cluster, under the reserved keys of each keyspace.
//!
//! An *outcome* is the response to a request with an idempotency key ([`outcome`]). A *deadline*
//! says when one version of a key expires ([`deadline`]); an outcome has one too. Both commit in
//! the transaction of their request. Every server looks for deadlines that are due ([`sweeper`]).

mod deadline;
mod outcome;
mod quota;
mod review;
mod sweeper;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use client::{Deadline, ToolClient, Transaction};
use parking_lot::Mutex;
use runtime::Instant;

use self::deadline::first_record_key;
pub(crate) use self::deadline::{TTL_SECS_MAX, Ttl};
pub(crate) use self::outcome::{IDEMPOTENCY_KEY, transact_once};
use self::quota::Quota;
pub(crate) use self::sweeper::{DeadlineQueue, Sweeper};
use crate::call::Call;
use crate::error::{Code, Result};

/// The stores are checked again after this time, because a TiKV store may have joined.
const STORES_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The limits on the records of each caller.
#[derive(Clone, Copy, Debug)]
pub struct RecordLimits {
    /// How long an outcome is kept.
    pub idempotency_ttl: Duration,
    /// The bytes of records that a caller may write through one server in ten minutes.
    pub quota_bytes: u64,
}

/// What all keyspaces of a server share.
pub(crate) struct Records {
    connection: Arc<ToolClient>,
    idempotency_ttl: Duration,
    quota: Quota,
    /// When the cluster was last found to have no TiKV store.
    stores_checked_at: Mutex<Option<Instant>>,
}

impl Records {
    pub(crate) fn new(connection: Arc<ToolClient>, limits: RecordLimits) -> Records {
        Records {
            connection,
            idempotency_ttl: limits.idempotency_ttl,
            quota: Quota::new(limits.quota_bytes),
            stores_checked_at: Mutex::new(None),
        }
    }

    /// A TiKV store would show the records to clients, and copy them into backups.
    async fn require_upgraded_stores(&self, now: Instant) -> Result<()> {
        let checked_at = *self.stores_checked_at.lock();
        if checked_at.is_some_and(|time| now < time + STORES_CHECK_INTERVAL) {
            return Ok(());
        }

        let connection = &self.connection;
        if connection.may_have_tikv_store().await? {
            return Err(Code::Unavailable.because(
                "a ttl or an Idempotency-Key works only after all stores have been upgraded",
            ));
        }

        *self.stores_checked_at.lock() = Some(now);
        Ok(())
    }
}

async fn put_record(
    call: &Call,
    transaction: &mut Transaction,
    key: Vec<u8>,
    value: Vec<u8>,
) -> Result<()> {
    let records = &call.keyspace.records;
    let now = call.gateway().runtime().clock.now();
    records.require_upgraded_stores(now).await?;

    let caller = call.authorizer.caller_names();

    // Only its first record can fail a request. Otherwise that one would use up each refill, and no
    // request with two records would succeed.
    if !call.is_within_quota.load(Ordering::Relaxed) {
        records.quota.check(caller, now)?;
        call.is_within_quota.store(true, Ordering::Relaxed);
    }
    records.quota.charge(caller, key.len() + value.len(), now);

    Ok(transaction.put(key, value).await?)
}

/// Makes the version of `key` that `transaction` puts expire after `ttl`.
pub(crate) async fn expire_after(
    call: &Call,
    transaction: &mut Transaction,
    key: &[u8],
    ttl: Duration,
) -> Result<()> {
    let now_ms = call.gateway().runtime().clock.unix_millis();
    let deadline = Deadline::new(key, ttl, now_ms);

    let record_key = first_record_key(&deadline, transaction.start_timestamp());
    put_record(call, transaction, record_key, deadline.encode()).await?;

    call.keyspace.deadlines.activate();
    Ok(())
}

/// Returns the SHA-256 of `parts`. Their lengths count, so no bytes can move from one to the next.
fn digest_of<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> [u8; 32] {
    // Otherwise OpenSSL frees its state at exit, while other threads may still use it.
    openssl::init();

    let mut hasher = openssl::sha::Sha256::new();
    for part in parts {
        hasher.update(&(part.len() as u64).to_be_bytes());
        hasher.update(part);
    }
    hasher.finish()
}
