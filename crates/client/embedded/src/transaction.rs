//! A transaction: a snapshot, and the writes that wait in memory for its commit.
//!
//! The commit is always a one-phase commit (1PC), and so one atomic write. No lock reaches the
//! disk, and a crash leaves none to resolve.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use kvproto_core::kvrpcpb::{Mutation, Op, PrewriteRequest};
use txn_types::TimeStamp;

use crate::snapshot::owned_keys;
use crate::{Error, Pairs, Result, Scan, Snapshot, scan};

/// The new value of each written key. `None` deletes it.
pub(crate) type Writes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// How a transaction locks. Of the kinds in the crate `client`, a database has the optimistic one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionOptions {}

impl TransactionOptions {
    /// The transaction detects conflicts at its commit.
    #[must_use]
    pub fn optimistic() -> TransactionOptions {
        TransactionOptions {}
    }
}

/// A transaction with snapshot isolation, whose reads also see its own writes. Dropping it discards
/// them.
///
/// Only written and locked keys conflict. So use [`get_for_update`](Self::get_for_update) for a key
/// on which a write of another key depends.
pub struct Transaction {
    snapshot: Snapshot,
    writes: Writes,
    locked_keys: BTreeSet<Vec<u8>>,
}

impl Transaction {
    pub(crate) fn new(snapshot: Snapshot) -> Transaction {
        Transaction {
            snapshot,
            writes: Writes::new(),
            locked_keys: BTreeSet::new(),
        }
    }

    /// Returns the timestamp of the transaction's snapshot.
    #[must_use]
    pub fn start_timestamp(&self) -> TimeStamp {
        self.snapshot.timestamp()
    }

    /// Returns the value of a key.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        self.snapshot.read(key.as_ref(), &self.writes).await
    }

    /// Returns those of `keys` that have a value.
    pub async fn batch_get(
        &self,
        keys: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Result<BTreeMap<Vec<u8>, Vec<u8>>> {
        self.snapshot.read_all(owned_keys(keys), &self.writes).await
    }

    /// Returns the pairs of a range, as a stream that reads them page by page.
    pub fn scan(&self, scan: impl Into<Scan>) -> Pairs<'_> {
        scan::stream(&self.snapshot, &self.writes, scan.into())
    }

    /// Returns the value of a key, and commits only if no other transaction writes it in between.
    pub async fn get_for_update(&mut self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        self.locked_keys.insert(key.as_ref().to_vec());
        self.get(key).await
    }

    /// Makes the transaction conflict with the other writers of `keys`, without changing them.
    pub async fn lock(&mut self, keys: impl IntoIterator<Item: AsRef<[u8]>>) -> Result<()> {
        self.locked_keys.extend(owned_keys(keys));
        Ok(())
    }

    /// Writes a key.
    pub async fn put(&mut self, key: impl AsRef<[u8]>, value: impl Into<Vec<u8>>) -> Result<()> {
        let key = key.as_ref().to_vec();
        self.writes.insert(key, Some(value.into()));
        Ok(())
    }

    /// Writes a key that has no value.
    ///
    /// # Errors
    ///
    /// [`Error::AlreadyExists`] if it has one. The transaction can go on after that.
    pub async fn insert(&mut self, key: impl AsRef<[u8]>, value: impl Into<Vec<u8>>) -> Result<()> {
        let key = key.as_ref().to_vec();

        match self.get_for_update(&key).await? {
            Some(_) => Err(Error::AlreadyExists { key }),
            None => self.put(key, value).await,
        }
    }

    /// Deletes a key.
    pub async fn delete(&mut self, key: impl AsRef<[u8]>) -> Result<()> {
        self.writes.insert(key.as_ref().to_vec(), None);
        Ok(())
    }

    /// Commits all writes atomically, and returns the commit timestamp once they are synced.
    /// Returns `None` if the transaction has written and locked nothing. If the future is dropped,
    /// the transaction may still commit.
    ///
    /// # Errors
    ///
    /// [`Error::Conflict`] if another transaction has committed one of the keys since the start,
    /// and [`Error::Rejected`] above a size limit. Only after [`Error::Undetermined`] may the
    /// transaction be committed.
    pub async fn commit(self) -> Result<Option<TimeStamp>> {
        let mutations = mutations_of(self.writes, self.locked_keys);

        // The primary key counts towards the size limit once for each mutation.
        let keys = mutations.iter().map(Mutation::get_key);
        let Some(primary) = keys.min_by_key(|key| key.len()) else {
            return Ok(None);
        };

        let mut request = PrewriteRequest::default();
        request.set_primary_lock(primary.to_vec());
        request.set_mutations(mutations.into());

        self.snapshot.commit(request).await.map(Some)
    }

    /// Discards the writes, like dropping the transaction.
    pub async fn rollback(self) -> Result<()> {
        Ok(())
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Transaction {}", self.start_timestamp())
    }
}

/// Returns one mutation for each key.
fn mutations_of(writes: Writes, mut locked_keys: BTreeSet<Vec<u8>>) -> Vec<Mutation> {
    let mutation = |op, key, value| {
        let mut mutation = Mutation::default();
        mutation.set_op(op);
        mutation.set_key(key);
        mutation.set_value(value);
        mutation
    };

    locked_keys.retain(|key| !writes.contains_key(key));
    let locks = locked_keys
        .into_iter()
        .map(|key| mutation(Op::Lock, key, Vec::new()));

    let changes = writes.into_iter().map(|(key, value)| match value {
        Some(value) => mutation(Op::Put, key, value),
        None => mutation(Op::Del, key, Vec::new()),
    });

    changes.chain(locks).collect()
}
