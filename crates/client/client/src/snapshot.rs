//! Reads of transactional keys at one timestamp, which resolve the locks that they meet.

use std::collections::BTreeMap;

use kvproto::kvrpcpb::{
    BatchGetRequest, Context, GetRequest, IsolationLevel, KeyError, KvPair, LockInfo,
};
use txn_types::{TimeStamp, reserved, set_read_limit};

use crate::attempts::Attempts;
use crate::batches::concurrently;
use crate::lock_resolver::rejected;
use crate::passed_locks::PassedLocks;
use crate::scan::{self, Source};
use crate::{Client, Error, Pairs, RejectionKind, Result, Scan};

/// The replica that serves a read. The result is the same from each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadFrom {
    /// The leader of the region.
    #[default]
    Leader,
    /// A follower, which first asks the leader how far it must catch up. This takes load off the
    /// leader, and adds a round trip.
    Follower,
    /// Any replica that knows itself to be current at the snapshot's timestamp, without asking the
    /// leader: a stale read. It suits [`Client::snapshot_before`] with some seconds. If the replica
    /// is behind, the leader serves the read.
    AnyReplicaIfCurrent,
}

/// A value, and the commit that has put it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versioned {
    /// The value.
    pub value: Vec<u8>,
    /// Zero from a store that does not report it, such as TiKV 8.5.
    pub commit_ts: TimeStamp,
}

/// A read-only view of all transactional keys at one timestamp. It takes no locks.
///
/// It can be read until the GC safe point passes its timestamp, by default for 10 minutes.
#[derive(Clone, Debug)]
pub struct Snapshot {
    client: Client,
    ts: TimeStamp,
    read_from: ReadFrom,
    /// A batch get fails if its pairs are larger than this on average.
    pair_bytes_max: Option<usize>,
    /// The start timestamp of the prewritten transaction whose reads it validates.
    pub(crate) validates: Option<TimeStamp>,
    pub(crate) scans_reserved_keys: bool,
    /// If it is set, scans leave locked keys out, and put their locks here.
    pub(crate) passed_locks: Option<PassedLocks>,
}

impl Snapshot {
    pub(crate) fn new(client: Client, ts: TimeStamp) -> Snapshot {
        Snapshot {
            client,
            ts,
            read_from: ReadFrom::Leader,
            pair_bytes_max: None,
            validates: None,
            scans_reserved_keys: false,
            passed_locks: None,
        }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the timestamp. The snapshot has the transactions that committed at or below it.
    #[must_use]
    pub fn timestamp(&self) -> TimeStamp {
        self.ts
    }

    /// Chooses the replicas that serve the reads. A read that fails there is retried on the leader.
    #[must_use]
    pub fn read_from(mut self, read_from: ReadFrom) -> Snapshot {
        self.read_from = read_from;
        self
    }

    /// Returns the value of a key.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        let key = self.client.keyspace().request_key(key);
        self.get_request_key(&key).await
    }

    /// Returns those of `keys` that have a value.
    pub async fn batch_get(
        &self,
        keys: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Result<BTreeMap<Vec<u8>, Vec<u8>>> {
        let keys = self.client.keyspace().request_keys(keys);
        self.get_request_keys(&keys).await
    }

    /// Returns the pairs of a range, as a stream that fetches them page by page.
    pub fn scan(&self, scan: impl Into<Scan>) -> Pairs<'_> {
        scan::stream(Source::Snapshot(Reader::new(self), None), scan.into())
    }

    pub(crate) async fn get_request_key(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let stored = self.get_versioned(key).await?;
        Ok(stored.map(|stored| stored.value))
    }

    /// Reads a request key.
    pub(crate) async fn get_versioned(&self, key: &[u8]) -> Result<Option<Versioned>> {
        let router = self.client.router();
        let mut reader = Reader::new(self);
        let mut attempts = reader.attempts();

        loop {
            let request = || {
                let mut request = GetRequest::default();
                request.set_context(reader.context());
                request.set_key(key.to_vec());
                request.set_need_commit_ts(true);
                request.set_version(self.ts.into_inner());

                // Under snapshot isolation, a read at the maximum timestamp may pass a primary
                // lock, although its transaction may commit below a write that the caller has seen.
                // At this level, the store reports every lock that changes the key as a conflict.
                if self.ts.is_max() {
                    let level = IsolationLevel::RCCheckTS;
                    request.mut_context().set_isolation_level(level);
                }
                request
            };
            let mut response = router.call(key, &mut attempts, request).await?;

            // At the maximum timestamp, each new lock on a busy key would block the read again.
            let error = response.get_error();
            if self.ts.is_max() && (error.has_conflict() || error.has_locked()) {
                let current = self.client.snapshot().await?;
                return Box::pin(current.get_versioned(key)).await;
            }

            let locks = locks_in(response.error.take(), &mut [])?;
            if locks.is_empty() {
                let stored = Versioned {
                    value: response.value,
                    commit_ts: response.commit_ts.into(),
                };
                return Ok((!response.not_found).then_some(stored));
            }

            reader.resolve_or_wait(locks, &mut attempts).await?;
        }
    }

    /// Reads sorted request keys. Returns the values by user key.
    pub(crate) async fn get_request_keys(
        &self,
        keys: &[Vec<u8>],
    ) -> Result<BTreeMap<Vec<u8>, Vec<u8>>> {
        let pairs = self.batch_get_versioned(keys).await?;
        Ok(pairs.map(|(key, stored)| (key, stored.value)).collect())
    }

    /// Reads user keys, and returns those that have a value. Returns `None` instead of pairs that
    /// exceed `pair_bytes_max` on average.
    pub(crate) async fn batch_get_within(
        &self,
        keys: &[&[u8]],
        pair_bytes_max: Option<usize>,
    ) -> Result<Option<BTreeMap<Vec<u8>, Versioned>>> {
        let snapshot = Snapshot {
            pair_bytes_max,
            ..self.clone()
        };
        let keys = self.client.keyspace().request_keys(keys);

        match snapshot.batch_get_versioned(&keys).await {
            Ok(pairs) => Ok(Some(pairs.collect())),
            Err(Error::Rejected(rejection))
                if pair_bytes_max.is_some() && rejection.kind() == RejectionKind::ReadTooLarge =>
            {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Reads sorted request keys. Returns those that have a value, as user keys.
    async fn batch_get_versioned(
        &self,
        keys: &[Vec<u8>],
    ) -> Result<impl Iterator<Item = (Vec<u8>, Versioned)>> {
        let mut tasks = Vec::new();
        for batch in self.client.router().batches(keys).await? {
            tasks.push(self.get_batch(batch));
        }

        let keyspace = self.client.keyspace();
        let pairs = concurrently(tasks).await?.into_iter().flatten();

        Ok(pairs.map(|pair| {
            let stored = Versioned {
                value: pair.value,
                commit_ts: pair.commit_ts.into(),
            };
            (keyspace.user_key(pair.key), stored)
        }))
    }

    async fn get_batch(&self, mut keys: &[Vec<u8>]) -> Result<Vec<KvPair>> {
        let router = self.client.router();
        let mut reader = Reader::new(self);
        let mut attempts = reader.attempts();
        let mut pairs = Vec::new();

        while !keys.is_empty() {
            let request = |keys: &[Vec<u8>]| {
                let mut request = BatchGetRequest::default();
                request.set_context(reader.context());
                request.set_keys(keys.into());
                request.set_need_commit_ts(true);
                request.set_version(self.ts.into_inner());

                if let Some(bytes) = self.pair_bytes_max {
                    set_read_limit(request.mut_context(), bytes * keys.len());
                }
                request
            };
            let (mut response, rest) = router.call_first(keys, &mut attempts, request).await?;

            let locks = locks_in(response.error.take(), &mut response.pairs)?;
            if !locks.is_empty() {
                reader.resolve_or_wait(locks, &mut attempts).await?;
                continue;
            }

            pairs.extend(response.pairs);
            attempts.on_progress();
            keys = rest;
        }
        Ok(pairs)
    }
}

/// One read of a snapshot, across the locks that make it repeat its requests.
///
/// Only transactions that started below the snapshot's timestamp can block it. So the repeats end,
/// however busy the keys are.
pub(crate) struct Reader<'a> {
    pub(crate) snapshot: &'a Snapshot,
    /// The start timestamps of live transactions that will commit above the snapshot, and of the
    /// one that is being validated.
    pushed: Vec<u64>,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(snapshot: &'a Snapshot) -> Reader<'a> {
        Reader {
            snapshot,
            pushed: Vec::from_iter(snapshot.validates.map(TimeStamp::into_inner)),
        }
    }

    pub(crate) fn attempts(&self) -> Attempts<'a> {
        let attempts = self.snapshot.client.router().attempts();
        attempts.reading_from(self.snapshot.read_from)
    }

    pub(crate) fn context(&self) -> Context {
        let mut context = Context::default();
        context.set_resolved_locks(self.pushed.clone());

        if self.snapshot.scans_reserved_keys {
            context.set_request_source(reserved::SCAN_SOURCE.to_owned());
        }
        context
    }

    /// Resolves or pushes `locks`, which are not empty, or else waits a while for them.
    pub(crate) async fn resolve_or_wait(
        &mut self,
        locks: Vec<LockInfo>,
        attempts: &mut Attempts<'_>,
    ) -> Result<()> {
        let resolver = self.snapshot.client.resolver();
        let first_met: Error = resolver.timed_out_on(&locks[0]);

        let remaining = resolver.resolve(locks, Some(self.snapshot.ts)).await?;
        self.pushed.extend(remaining.pushed);

        // That transaction may in turn wait for a lock of the one that is being validated.
        if let Some(start_ts) = self.snapshot.validates.map(TimeStamp::into_inner)
            && let Some(younger) = remaining
                .alive
                .iter()
                .find(|lock| lock.lock_version > start_ts)
        {
            let key = self
                .snapshot
                .client
                .keyspace()
                .user_key(younger.key.clone());
            return Err(Error::Conflict { key });
        }

        let alive = remaining.alive.first();
        let error = alive.map_or(first_met, |lock| resolver.timed_out_on(lock));
        attempts.back_off(error).await
    }
}

/// Returns the locks that a read has met, or its first other error.
pub(crate) fn locks_in(error: Option<KeyError>, pairs: &mut [KvPair]) -> Result<Vec<LockInfo>> {
    let pair_errors = pairs.iter_mut().filter_map(|pair| pair.error.take());

    let mut locks = Vec::new();
    for mut error in error.into_iter().chain(pair_errors) {
        match error.locked.take() {
            Some(lock) => locks.push(lock),
            None => return Err(rejected(&error)),
        }
    }
    Ok(locks)
}
