//! Fetches locks and MVCC records from the stores.
//!
//! Keys are user keys: the keyspace prefix is added to requests and stripped from responses. Must
//! never: resolve a lock, push a transaction's `min_commit_ts`, or mistake a truncated page of
//! locks for the last one.

use anyhow::{anyhow, bail};
use kvproto::deadlock::WaitForEntry;
use kvproto::kvrpcpb::{
    GetLockWaitInfoRequest, LockInfo, MvccGetByKeyRequest, MvccInfo, ScanLockRequest,
};
use kvproto::metapb::Peer;
use txn_types::{Key, TimeStamp};

use crate::commands::transactions::explain::{
    Findings, Location, Primary, Secondary, holders, undecided,
};
use crate::connect::cluster::{ATTEMPTS, Cluster};
use crate::flags::Target;
use crate::text::key::prefix_end;

/// Maximum number of holders of a shared lock whose status is fetched. The others are only listed.
const HOLDERS_MAX: usize = 32;

/// Maximum number of secondaries fetched per transaction. Clients do not use async commit for more.
const SECONDARIES_MAX: usize = 256;

/// Reads locks and MVCC records of a cluster, or of one of its keyspaces.
pub(crate) struct Inspector {
    cluster: Cluster,
    /// The keyspace prefix; empty without a keyspace.
    prefix: Vec<u8>,
}

impl Inspector {
    pub(crate) async fn connect(target: &Target) -> anyhow::Result<Inspector> {
        let cluster = Cluster::connect(target).await?;
        let prefix = match &target.keyspace {
            Some(name) => cluster.keyspace_prefix(b'x', name).await?,
            None => Vec::new(),
        };
        Ok(Inspector { cluster, prefix })
    }

    /// Returns a new timestamp from PD.
    pub(crate) async fn now(&self) -> anyhow::Result<TimeStamp> {
        self.cluster.now().await
    }

    fn stored(&self, key: &[u8]) -> Vec<u8> {
        [self.prefix.as_slice(), key].concat()
    }

    fn user_key(&self, key: &[u8]) -> Vec<u8> {
        key.strip_prefix(self.prefix.as_slice())
            .unwrap_or(key)
            .to_vec()
    }

    fn user_lock(&self, mut lock: LockInfo) -> LockInfo {
        if self.prefix.is_empty() {
            return lock;
        }
        lock.set_key(self.user_key(lock.get_key()));
        lock.set_primary_lock(self.user_key(lock.get_primary_lock()));
        for key in lock.mut_secondaries().iter_mut() {
            *key = self.user_key(key);
        }
        let members = lock.take_shared_lock_infos().into_iter();
        let members: Vec<_> = members.map(|member| self.user_lock(member)).collect();
        lock.set_shared_lock_infos(members.into());
        lock
    }

    /// Returns all MVCC records of `key`.
    pub(crate) async fn versions(&self, key: &[u8]) -> anyhow::Result<MvccInfo> {
        let key = self.stored(key);
        let encoded = Key::from_raw(&key);
        let mut region_error = String::new();
        for _ in 0..ATTEMPTS {
            let region = self.cluster.region_of(encoded.as_encoded()).await?;
            let (client, context) = self.cluster.leader(&region).await?;
            let mut request = MvccGetByKeyRequest::default();
            request.set_context(context);
            request.set_key(key.clone());
            let options = self.cluster.call_options();
            let mut response = client.mvcc_get_by_key_async_opt(&request, options)?.await?;
            if response.has_region_error() {
                region_error = response.take_region_error().take_message();
                continue;
            }
            if !response.get_error().is_empty() {
                return Err(anyhow!(response.take_error()));
            }
            return Ok(response.take_info());
        }
        Err(anyhow!(
            "failed to get the MVCC records of the key: {region_error}"
        ))
    }

    /// Scans the locks with `start_ts <= max_ts` from `start` to the end of its region or to `end`.
    /// Returns about `limit` locks, or all if that is 0, and the key to continue from, if any.
    pub(crate) async fn locks(
        &self,
        (start, end): (&[u8], Option<&[u8]>),
        max_ts: TimeStamp,
        limit: u32,
    ) -> anyhow::Result<(Vec<LockInfo>, Option<Vec<u8>>)> {
        let start = self.stored(start);
        let end = end.map_or_else(|| prefix_end(&self.prefix), |end| Some(self.stored(end)));
        let (locks, next) = self.page((&start, end), max_ts, limit).await?;
        let locks = locks.into_iter().map(|lock| self.user_lock(lock));
        Ok((locks.collect(), next.map(|next| self.user_key(&next))))
    }

    /// Scans one page of locks, with keys that include the keyspace prefix.
    async fn page(
        &self,
        (start, end): (&[u8], Option<Vec<u8>>),
        max_ts: TimeStamp,
        limit: u32,
    ) -> anyhow::Result<(Vec<LockInfo>, Option<Vec<u8>>)> {
        let encoded = Key::from_raw(start);
        // The key of the first memory lock, whose write is in flight. A scan of a range that
        // contains one fails, and under heavy writes there always is one, so the range before it is
        // scanned first.
        let mut in_flight: Option<Vec<u8>> = None;
        let mut region_errors = 0;
        loop {
            let region = self.cluster.region_of(encoded.as_encoded()).await?;
            let region_end = match region.region.get_end_key() {
                [] => None,
                key => Some(Key::from_encoded_slice(key).to_raw()?),
            };
            // There is no next page if the region extends to the end of the range.
            let next = region_end.filter(|next| end.as_ref().is_none_or(|end| next < end));
            let next = in_flight.clone().or(next);
            let stop = next.as_ref().or(end.as_ref());
            let (client, context) = self.cluster.leader(&region).await?;
            let mut request = ScanLockRequest::default();
            request.set_context(context);
            request.set_max_version(max_ts.into_inner());
            request.set_start_key(start.to_vec());
            request.set_end_key(stop.cloned().unwrap_or_default());
            request.set_limit(limit);
            let options = self.cluster.call_options();
            let mut response = client.kv_scan_lock_async_opt(&request, options)?.await?;
            if response.has_region_error() {
                region_errors += 1;
                if region_errors == ATTEMPTS {
                    let region_error = response.take_region_error().take_message();
                    bail!("failed to scan locks: {region_error}");
                }
                continue;
            }
            if response.get_error().has_locked() {
                let lock = response.take_error().take_locked();
                if lock.get_key() > start {
                    in_flight = Some(lock.get_key().to_vec());
                    continue;
                }
                return Ok((vec![lock], Some([start, b"\0"].concat())));
            }
            if response.has_error() {
                return Err(anyhow!("{:?}", response.get_error()));
            }
            let locks = response.take_locks().into_vec();
            // Stores differ in whether a shared lock counts once or once per holder.
            let count: usize = locks.iter().map(|lock| holders(lock).len()).sum();
            let is_full = limit > 0 && count >= limit as usize;
            let next = match locks.last() {
                Some(lock) if is_full => Some([lock.get_key(), b"\0"].concat()),
                _ => next,
            };
            return Ok((locks, next));
        }
    }

    /// Returns the lock on `key` at `now`, with all its holders if it is shared.
    pub(crate) async fn lock(
        &self,
        key: &[u8],
        now: TimeStamp,
    ) -> anyhow::Result<Option<LockInfo>> {
        let end = [key, b"\0"].concat();
        let (locks, _) = self.locks((key, Some(&end)), now, 0).await?;
        Ok(locks.into_iter().next())
    }

    /// Returns the lock waiters on the leader's store of `key`, or `None` if it does not report
    /// them.
    async fn lock_waits(&self, key: &[u8]) -> anyhow::Result<Option<Vec<WaitForEntry>>> {
        let encoded = Key::from_raw(&self.stored(key));
        let region = self.cluster.region_of(encoded.as_encoded()).await?;
        let (client, context) = self.cluster.leader(&region).await?;
        let mut request = GetLockWaitInfoRequest::default();
        request.set_context(context);
        let options = self.cluster.call_options();
        let pending = client.get_lock_wait_info_async_opt(&request, options)?;
        let mut entries = match pending.await {
            Ok(mut response) if !response.has_region_error() && response.get_error().is_empty() => {
                response.take_entries().into_vec()
            }
            Ok(_) => return Ok(None),
            Err(grpcio::Error::RpcFailure(status))
                if status.code() == grpcio::RpcStatusCode::UNIMPLEMENTED =>
            {
                return Ok(None);
            }
            Err(error) => return Err(error.into()),
        };
        for entry in &mut entries {
            entry.set_key(self.user_key(entry.get_key()));
        }
        Ok(Some(entries))
    }

    async fn location(&self, key: &[u8]) -> anyhow::Result<Location> {
        let encoded = Key::from_raw(&self.stored(key));
        let found = self.cluster.region_of(encoded.as_encoded()).await?;
        let leader_store = found.leader.as_ref().map(Peer::get_store_id);
        let leader_address = match leader_store {
            Some(store_id) => Some(self.cluster.store(store_id).await?.0.take_address()),
            None => None,
        };
        Ok(Location {
            id: found.region.get_id(),
            leader_store,
            leader_address,
        })
    }

    /// Fetches everything needed to explain why a key is blocked.
    pub(crate) async fn findings(&self, key: Vec<u8>) -> anyhow::Result<Findings> {
        let now = self.now().await?;
        let lock = self.lock(&key, now).await?;
        let mut primaries = Vec::new();
        for holder in lock.iter().flat_map(holders).take(HOLDERS_MAX) {
            primaries.push(self.primary(holder, now).await?);
        }
        Ok(Findings {
            info: self.versions(&key).await?,
            waits: self.lock_waits(&key).await?,
            region: self.location(&key).await?,
            key,
            now,
            lock,
            primaries,
        })
    }

    /// Fetches the keys that determine the status of `holder`'s transaction.
    async fn primary(&self, holder: &LockInfo, now: TimeStamp) -> anyhow::Result<Primary> {
        let key = holder.get_primary_lock();
        // Read the lock first: a transaction that finishes in between shows up in the write
        // records.
        let mut primary = Primary {
            lock: self.lock(key, now).await?,
            info: self.versions(key).await?,
            secondaries: Vec::new(),
        };
        let keys = undecided(holder, primary.lock.as_ref(), now);
        if keys.len() <= SECONDARIES_MAX {
            let mut secondaries = Vec::new();
            for key in keys {
                secondaries.push(Secondary {
                    lock: self.lock(key, now).await?,
                    info: self.versions(key).await?,
                    key: key.clone(),
                });
            }
            primary.secondaries = secondaries;
        }
        Ok(primary)
    }
}
