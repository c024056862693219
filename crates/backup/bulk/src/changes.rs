//! Writes changes of single keys as a client does, in batches, and reads them back.
//!
//! A batch of transactional keys never replaces what a client has written since the job has looked
//! at the range. It compares the values at the start of its transaction with those of that time,
//! and the conflict check of the prewrite covers the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client::{Client, Gateway, RawClient, TransactionOptions};
use futures::TryFutureExt as _;
use runtime::Instant;
use txn_types::{KeyRange, TimeStamp, successor};

use crate::error::{Attempt, Failure};
use crate::session::Session;
use crate::{Error, KeyKind, Result};

/// A transaction or a read ends after this many keys or bytes.
const BATCH_KEYS: usize = 4096;
const BATCH_BYTES: usize = 4 << 20;
/// A value may be gone this long before its time, by the clock of this machine.
pub(crate) const EXPIRY_SLACK_SECONDS: u64 = 10;
/// Progress is reported at this interval.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// The value that a key has or gets.
pub(crate) struct Change {
    pub(crate) kind: KeyKind,
    pub(crate) key: Vec<u8>,
    /// `None` for a deletion.
    pub(crate) value: Option<Vec<u8>>,
    /// When a raw value expires, in seconds since the Unix epoch.
    pub(crate) expires_at: Option<u64>,
}

/// Changes of one kind in one keyspace. Their keys have no prefix.
struct Batch {
    kind: KeyKind,
    keyspace_id: Option<u32>,
    changes: Vec<Change>,
    bytes: usize,
}

/// What is done with each batch.
#[derive(Clone, Copy)]
pub(crate) enum Pass {
    /// Fails for a transactional key that a client has changed after `unchanged_since`. The caller
    /// must hold GC at that timestamp.
    Write {
        unchanged_since: TimeStamp,
    },
    Check,
}

/// Collects changes into batches, and handles each one when it is full.
pub(crate) struct Batcher<'a> {
    session: &'a Session<'a>,
    pass: Pass,
    open: Option<Batch>,
    count: u64,
    report_at: Instant,
}

impl<'a> Batcher<'a> {
    pub(crate) fn new(session: &'a Session<'a>, pass: Pass) -> Self {
        Batcher {
            session,
            pass,
            open: None,
            count: 0,
            report_at: session.now() + REPORT_INTERVAL,
        }
    }

    pub(crate) fn push(&mut self, keyspace_id: Option<u32>, change: Change) -> Result<()> {
        let is_closed = |batch: &mut Batch| {
            let is_full = batch.changes.len() >= BATCH_KEYS || batch.bytes >= BATCH_BYTES;
            is_full || (batch.kind, batch.keyspace_id) != (change.kind, keyspace_id)
        };
        if let Some(closed) = self.open.take_if(is_closed) {
            self.handle(&closed)?;
        }

        let batch = self.open.get_or_insert_with(|| Batch {
            kind: change.kind,
            keyspace_id,
            changes: Vec::new(),
            bytes: 0,
        });
        batch.bytes += change.key.len() + change.value.as_ref().map_or(0, Vec::len);
        batch.changes.push(change);
        Ok(())
    }

    /// Handles the last batch, and returns the number of all changes.
    pub(crate) fn finish(mut self) -> Result<u64> {
        if let Some(last) = self.open.take() {
            self.handle(&last)?;
        }
        Ok(self.count)
    }

    fn handle(&mut self, batch: &Batch) -> Result<()> {
        let session = self.session;
        let client = session.client().in_keyspace(batch.keyspace_id);

        let verb = session.retry(|| match self.pass {
            Pass::Write { unchanged_since } => session
                .write_batch(&client, batch, unchanged_since)
                .map(|()| "wrote"),
            Pass::Check => session.check_batch(&client, batch).map(|()| "checked"),
        })?;
        futures::executor::block_on(client.close());

        self.count += batch.changes.len() as u64;
        if session.now() >= self.report_at {
            self.report_at = session.now() + REPORT_INTERVAL;
            session
                .monitor()
                .notice(&format!("{verb} {} keys", self.count));
        }
        session.check_stop()
    }
}

impl Session<'_> {
    /// Returns the seconds that a value has left, which are zero once it has expired.
    pub(crate) fn seconds_left(&self, change: &Change) -> Option<u64> {
        let now = self.runtime().clock.unix_millis() / 1000;
        change
            .expires_at
            .map(|expires_at| expires_at.saturating_sub(now))
    }

    /// A batch whose outcome is unknown can be repeated.
    fn write_batch(
        &self,
        client: &Client,
        batch: &Batch,
        unchanged_since: TimeStamp,
    ) -> Attempt<()> {
        if batch.kind == KeyKind::Raw {
            return self.wait(self.write_raw(client.raw(), batch).map_err(failure_of));
        }

        // A pessimistic transaction would accept a commit between its start and its locks.
        let begun = client.begin_with(TransactionOptions::optimistic());
        let mut transaction = self.wait(begun.map_err(failure_of))?;
        self.require_unchanged(
            client,
            batch,
            unchanged_since,
            transaction.start_timestamp(),
        )?;

        let written = async move {
            for Change { key, value, .. } in &batch.changes {
                match value {
                    Some(value) => transaction.put(key, value.clone()).await?,
                    None => transaction.delete(key).await?,
                }
            }
            transaction.commit().await.map(drop)
        };

        self.wait(written.map_err(failure_of))
    }

    /// Fails if a client has changed a key of the batch between two timestamps.
    fn require_unchanged(
        &self,
        client: &Client,
        batch: &Batch,
        since: TimeStamp,
        until: TimeStamp,
    ) -> Attempt<()> {
        let earlier = self.read_batch_at(client, batch, since)?;
        let current = self.read_batch_at(client, batch, until)?;

        // An earlier attempt may have written the new value.
        let has_other_value = |change: &&Change| {
            let value = current.get(&change.key);
            value != earlier.get(&change.key) && value != change.value.as_ref()
        };

        let changed = Vec::from_iter(batch.changes.iter().filter(has_other_value));
        let Some((first, last)) = changed.first().zip(changed.last()) else {
            return Ok(());
        };

        let gateway = Gateway(self.client().in_keyspace(batch.keyspace_id));
        let range = KeyRange::new(&first.key, &successor(&last.key));
        let expired_keys = match self.wait(gateway.keys_expired_between(&range, since, until)) {
            // Without a role on all keys, an expiry counts as a client's deletion.
            Err(Failure::Fatal(Error::PermissionDenied(_))) => BTreeSet::new(),
            result => result?,
        };

        match changed
            .iter()
            .find(|change| !expired_keys.contains(&change.key))
        {
            Some(change) => Err(Failure::Fatal(Error::Mismatch(format!(
                "a client has written the key \"{}\" meanwhile, and its value stays",
                change.key.escape_ascii()
            )))),
            None => Ok(()),
        }
    }

    fn read_batch_at(
        &self,
        client: &Client,
        batch: &Batch,
        ts: TimeStamp,
    ) -> Attempt<BTreeMap<Vec<u8>, Vec<u8>>> {
        let keys = batch.changes.iter().map(|change| &change.key);
        let read = async { client.snapshot_at(ts).await?.batch_get(keys).await };

        self.wait(read.map_err(failure_of))
    }

    async fn write_raw(&self, raw: RawClient, batch: &Batch) -> client::Result<()> {
        let mut by_ttl = BTreeMap::<Option<u64>, Vec<_>>::new();
        let mut deleted = Vec::new();

        for change in &batch.changes {
            match (&change.value, self.seconds_left(change)) {
                (None, _) | (_, Some(0)) => deleted.push(&change.key),
                (Some(value), ttl) => by_ttl
                    .entry(ttl)
                    .or_default()
                    .push((&change.key, value.clone())),
            }
        }

        for (ttl, pairs) in by_ttl {
            match ttl {
                Some(seconds) => {
                    raw.clone()
                        .with_ttl(Duration::from_secs(seconds))
                        .batch_put(pairs)
                        .await?
                }
                None => raw.batch_put(pairs).await?,
            }
        }
        raw.batch_delete(deleted).await
    }

    fn check_batch(&self, client: &Client, batch: &Batch) -> Attempt<()> {
        let keys = batch.changes.iter().map(|change| &change.key);
        let read = async {
            match batch.kind {
                KeyKind::Raw => client.raw().batch_get(keys).await,
                KeyKind::Txn => client.snapshot().await?.batch_get(keys).await,
            }
        };
        let found = self.wait(read.map_err(failure_of))?;

        let differs = |change: &&Change| {
            let found = found.get(&change.key);
            let may_have_expired = self
                .seconds_left(change)
                .is_some_and(|seconds| seconds <= EXPIRY_SLACK_SECONDS);
            found != change.value.as_ref() && !(found.is_none() && may_have_expired)
        };
        match batch.changes.iter().find(differs) {
            Some(change) => Err(Failure::Fatal(Error::Mismatch(format!(
                "the key \"{}\" differs from what was restored; has a client written it?",
                change.key.escape_ascii()
            )))),
            None => Ok(()),
        }
    }
}

fn failure_of(error: client::Error) -> Failure {
    match error {
        client::Error::Invalid(message) => Failure::Fatal(Error::Rejected(message)),
        client::Error::Rejected(rejection) => Failure::Fatal(rejection.into()),
        _ => Failure::Transient(error.to_string()),
    }
}
