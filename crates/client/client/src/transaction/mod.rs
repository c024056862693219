//! A transaction as its caller sees it: a snapshot, and a buffer of writes on top of it.
//!
//! Stores see nothing of an optimistic transaction before its commit ([`commit`]). A pessimistic
//! one also locks each key as it goes ([`pessimistic`]).

mod commit;
mod pessimistic;
mod prewrite;
mod primary_lock;
mod read_set;

use std::collections::BTreeMap;
use std::fmt;

use futures::{StreamExt as _, future, stream};
use runtime::Instant;
use txn_types::TimeStamp;

use self::commit::Committer;
use self::pessimistic::{LockAt, PessimisticLocks};
use self::primary_lock::PrimaryLock;
pub use self::read_set::ReadSet;
use crate::scan::{self, Source};
use crate::snapshot::Reader;
use crate::{Client, Error, Pairs, Result, Scan, Snapshot};

/// How a transaction locks and commits. The default is optimistic, with the fastest commit protocol
/// that fits the transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionOptions {
    is_pessimistic: bool,
    allows_one_phase_commit: bool,
    allows_async_commit: bool,
    is_ordered_by_start: bool,
    gives_way_to_locks: bool,
    has_independent_keys: bool,
}

impl Default for TransactionOptions {
    fn default() -> TransactionOptions {
        TransactionOptions::optimistic()
    }
}

impl TransactionOptions {
    /// The transaction detects conflicts at its commit. This is fastest while conflicts are rare.
    #[must_use]
    pub fn optimistic() -> TransactionOptions {
        TransactionOptions {
            is_pessimistic: false,
            allows_one_phase_commit: true,
            allows_async_commit: true,
            is_ordered_by_start: false,
            gives_way_to_locks: false,
            has_independent_keys: false,
        }
    }

    /// The transaction locks each key that it writes or reads for update, and waits for the locks
    /// of others. This suits keys that many transactions update.
    #[must_use]
    pub fn pessimistic() -> TransactionOptions {
        TransactionOptions {
            is_pessimistic: true,
            ..TransactionOptions::optimistic()
        }
    }

    /// Never commits with a single request (1PC).
    #[must_use]
    pub fn without_one_phase_commit(mut self) -> TransactionOptions {
        self.allows_one_phase_commit = false;
        self
    }

    /// Never uses async commit, which returns after the prewrite phase.
    #[must_use]
    pub fn without_async_commit(mut self) -> TransactionOptions {
        self.allows_async_commit = false;
        self
    }

    /// Saves the commit a request to PD. Its timestamp is then above those of the transactions that
    /// committed before the start, but not always above those that committed since.
    pub(crate) fn ordered_by_start(mut self) -> TransactionOptions {
        self.is_ordered_by_start = true;
        self
    }

    /// Makes any lock that a prewrite meets a conflict, without resolving it or waiting for it.
    pub(crate) fn giving_way_to_locks(mut self) -> TransactionOptions {
        self.gives_way_to_locks = true;
        self
    }

    /// Commits several keys only with 1PC, and otherwise fails with [`Error::Rejected`].
    pub(crate) fn with_independent_keys(mut self) -> TransactionOptions {
        self.has_independent_keys = true;
        self.without_async_commit()
    }
}

/// What the commit will do to a key.
#[derive(Debug)]
pub(crate) enum Write {
    Put(Vec<u8>),
    Delete,
    /// The value stays, but the key conflicts with other writers.
    Lock,
    /// Like `Lock`, with the value that the pessimistic lock has found. It may be newer than the
    /// snapshot's.
    LockLatest(Option<Vec<u8>>),
}

/// What a transaction's reads of a key see in place of its snapshot.
pub(crate) enum Overlay<'a> {
    None,
    Value(&'a [u8]),
    Absent,
}

impl Write {
    pub(crate) fn overlay(&self) -> Overlay<'_> {
        match self {
            Write::Put(value) | Write::LockLatest(Some(value)) => Overlay::Value(value),
            Write::Delete | Write::LockLatest(None) => Overlay::Absent,
            Write::Lock => Overlay::None,
        }
    }
}

/// The buffered writes by request key.
pub(crate) type Writes = BTreeMap<Vec<u8>, Write>;

/// A transaction with snapshot isolation. Its reads see the snapshot of its start and its own
/// writes, which stay in memory until the commit. Dropping it rolls it back.
///
/// Two transactions conflict only if they write or lock the same key. If a write depends on a key
/// that is only read, read that key with [`get_for_update`](Self::get_for_update).
pub struct Transaction {
    snapshot: Snapshot,
    started_at: Instant,
    options: TransactionOptions,
    writes: Writes,
    /// What the commit validates. Only a gateway has one.
    read_set: ReadSet,
    /// Set from the first lock request of a pessimistic transaction.
    locks: Option<PessimisticLocks>,
    /// The error of a lock request, after which the transaction cannot commit.
    failure: Option<Error>,
}

impl Transaction {
    pub(crate) fn new(
        snapshot: Snapshot,
        started_at: Instant,
        options: TransactionOptions,
    ) -> Transaction {
        Transaction {
            snapshot,
            started_at,
            options,
            writes: Writes::new(),
            read_set: ReadSet::default(),
            locks: None,
            failure: None,
        }
    }

    /// Returns the timestamp of the transaction's snapshot, which also identifies it.
    #[must_use]
    pub fn start_timestamp(&self) -> TimeStamp {
        self.snapshot.timestamp()
    }

    /// Returns whether a lock request has failed or was cancelled. That has rolled the transaction
    /// back, and every further call fails.
    #[must_use]
    pub fn is_rolled_back(&self) -> bool {
        self.failure.is_some()
    }

    /// Returns the value of a key.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        let key = self.request_key(key);
        self.read(&key).await
    }

    /// Returns those of `keys` that have a value.
    pub async fn batch_get(
        &self,
        keys: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Result<BTreeMap<Vec<u8>, Vec<u8>>> {
        self.check_open()?;
        let keyspace = self.client().keyspace();

        let mut own_values = BTreeMap::new();
        let mut snapshot_keys = Vec::new();
        for key in keyspace.request_keys(keys) {
            match self.overlay(&key) {
                Overlay::None => snapshot_keys.push(key),
                Overlay::Value(value) => {
                    own_values.insert(keyspace.user_key(key), value.to_vec());
                }
                Overlay::Absent => {}
            }
        }

        let mut values = self.snapshot.get_request_keys(&snapshot_keys).await?;
        values.append(&mut own_values);
        Ok(values)
    }

    /// Returns the pairs of a range, as a stream that fetches them page by page.
    pub fn scan(&self, scan: impl Into<Scan>) -> Pairs<'_> {
        if let Err(error) = self.check_open() {
            return stream::once(future::ready(Err(error))).boxed();
        }

        let reader = Reader::new(&self.snapshot);
        scan::stream(Source::Snapshot(reader, Some(&self.writes)), scan.into())
    }

    /// Returns the value of a key, and commits only if no other transaction writes it in between.
    ///
    /// A pessimistic transaction waits for the key's lock and returns the latest value, which may
    /// be newer than its snapshot. Its later reads of the key return that value too.
    pub async fn get_for_update(&mut self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        let key = self.request_key(key);

        if !self.options.is_pessimistic || self.writes.contains_key(&key) {
            return self.lock_and_read(key).await;
        }

        let keys = std::slice::from_ref(&key);
        let value = self.acquire(keys, LockAt::LatestAndRead).await?;
        self.writes.insert(key, Write::LockLatest(value.clone()));
        Ok(value)
    }

    /// Makes the transaction conflict with the other writers of `keys`, without changing them.
    pub async fn lock(&mut self, keys: impl IntoIterator<Item: AsRef<[u8]>>) -> Result<()> {
        let keys = self.client().keyspace().request_keys(keys);
        self.lock_at_snapshot(keys).await
    }

    /// Writes a key.
    pub async fn put(&mut self, key: impl AsRef<[u8]>, value: impl Into<Vec<u8>>) -> Result<()> {
        let key = self.request_key(key);
        self.write(key, Write::Put(value.into())).await
    }

    /// Writes a key that has no value.
    ///
    /// # Errors
    ///
    /// [`Error::AlreadyExists`] if it has one. The transaction can go on after that.
    pub async fn insert(&mut self, key: impl AsRef<[u8]>, value: impl Into<Vec<u8>>) -> Result<()> {
        let key = self.request_key(key);

        if self.lock_and_read(key.clone()).await?.is_some() {
            let key = self.client().keyspace().user_key(key);
            return Err(Error::AlreadyExists { key });
        }
        self.write(key, Write::Put(value.into())).await
    }

    /// Deletes a key.
    pub async fn delete(&mut self, key: impl AsRef<[u8]>) -> Result<()> {
        let key = self.request_key(key);
        self.write(key, Write::Delete).await
    }

    /// Commits all writes atomically, and returns the commit timestamp. Returns `None` if the
    /// transaction has written and locked nothing.
    ///
    /// If the future is dropped, the transaction is either committed or rolled back, and its locks
    /// are released in the background.
    ///
    /// # Errors
    ///
    /// After [`Error::Undetermined`] the transaction may be committed. After any other error it is
    /// not, and [`Error::is_retryable`] tells whether to run it again.
    pub async fn commit(mut self) -> Result<Option<TimeStamp>> {
        self.check_open()?;
        let Some(first_key) = self.writes.keys().next() else {
            return Ok(None);
        };

        let primary = match &self.locks {
            Some(locks) => locks.primary().clone(),
            None => self.primary(first_key),
        };

        // From here on the committer sends the heartbeats, and releases the locks.
        let for_update_ts = self.locks.take().map(PessimisticLocks::hand_over);

        let keyspace = primary.client.keyspace();
        self.read_set
            .forget_keys(|key| self.writes.contains_key(&keyspace.request_key(key)));

        let options = match self.read_set.is_empty() {
            true => self.options,
            false => self
                .options
                .without_one_phase_commit()
                .without_async_commit(),
        };

        let committer = Committer::new(primary, self.writes, self.read_set, for_update_ts, options);
        committer.commit().await.map(Some)
    }

    /// Discards the writes, and waits until the pessimistic locks are released. Dropping the
    /// transaction does the same without waiting.
    pub async fn rollback(self) -> Result<()> {
        match self.locks {
            Some(locks) => locks.release().await,
            None => Ok(()),
        }
    }

    /// Rolls the transaction back, and returns the error of a lock request if one has failed.
    pub(crate) fn into_failure(self) -> Option<Error> {
        self.failure
    }

    fn client(&self) -> &Client {
        self.snapshot.client()
    }

    fn request_key(&self, key: impl AsRef<[u8]>) -> Vec<u8> {
        self.client().keyspace().request_key(key)
    }

    fn primary(&self, key: &[u8]) -> PrimaryLock {
        PrimaryLock {
            client: self.client().clone(),
            start_ts: self.start_timestamp(),
            started_at: self.started_at,
            key: key.to_vec(),
        }
    }

    fn check_open(&self) -> Result<()> {
        self.failure.clone().map_or(Ok(()), Err)
    }

    fn overlay(&self, key: &[u8]) -> Overlay<'_> {
        self.writes.get(key).map_or(Overlay::None, Write::overlay)
    }

    async fn read(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.check_open()?;

        match self.overlay(key) {
            Overlay::None => self.snapshot.get_request_key(key).await,
            Overlay::Value(value) => Ok(Some(value.to_vec())),
            Overlay::Absent => Ok(None),
        }
    }

    async fn lock_and_read(&mut self, key: Vec<u8>) -> Result<Option<Vec<u8>>> {
        self.lock_at_snapshot(vec![key.clone()]).await?;
        self.read(&key).await
    }

    async fn write(&mut self, key: Vec<u8>, write: Write) -> Result<()> {
        self.check_open()?;

        if self.options.is_pessimistic {
            self.lock_at_snapshot(vec![key.clone()]).await?;
        }
        self.writes.insert(key, write);
        Ok(())
    }

    /// Makes a version above the snapshot a conflict for sorted `keys`: at once in a pessimistic
    /// transaction, and else at the commit.
    ///
    /// A write may depend on what the caller has read from the snapshot. Locking a newer version
    /// would lose that update, as in `put(k, get(k) + 1)`.
    async fn lock_at_snapshot(&mut self, mut keys: Vec<Vec<u8>>) -> Result<()> {
        self.check_open()?;
        keys.retain(|key| !self.writes.contains_key(key));

        if self.options.is_pessimistic && !keys.is_empty() {
            self.acquire(&keys, LockAt::Snapshot).await?;
        }
        for key in keys {
            self.writes.insert(key, Write::Lock);
        }
        Ok(())
    }

    async fn acquire(&mut self, keys: &[Vec<u8>], lock_at: LockAt) -> Result<Option<Vec<u8>>> {
        self.check_open()?;

        // The locks belong to this future until it succeeds. If it fails or is dropped, they are
        // all released, and the failure stays recorded.
        let held = self.locks.take();
        let mut locks = held.unwrap_or_else(|| PessimisticLocks::new(self.primary(&keys[0])));

        let reason = "a lock request was cancelled, which has rolled the transaction back";
        self.failure = Some(Error::Invalid(reason.to_owned()));

        let result = locks.acquire(keys, lock_at).await;
        self.failure = result.as_ref().err().cloned();

        if result.is_ok() {
            self.locks = Some(locks);
        }
        result
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = formatter.debug_struct("Transaction");
        fields.field("start_ts", &self.start_timestamp());
        fields.field("options", &self.options);
        fields.field("writes", &self.writes.len());
        fields.finish_non_exhaustive()
    }
}
