//! The data set (16-byte keys, 100-byte values) and the requests that access it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kvproto::{kvrpcpb, metapb};

use super::regions;
use crate::random::Random;

/// The default number of keys. They fit into every cache, so reads hit cached values.
pub(crate) const KEYS: u64 = 100_000;
/// The length of a value.
pub(crate) const VALUE_BYTES: usize = 100;
/// Rows of a scan.
pub(crate) const SCAN_ROWS: u64 = 1000;
/// The lock TTL, longer than any run.
pub(super) const LOCK_TTL_MS: u64 = 60_000;

/// Key `number` of the family `prefix`: `r` raw, `t` transactional, `w` written by transactions.
/// All are in one region.
pub(crate) fn key(prefix: u8, number: u64) -> Vec<u8> {
    let mut key = Vec::with_capacity(16);
    key.extend_from_slice(&[b's', prefix]);
    key.extend_from_slice(format!("{:014}", number % 100_000_000_000_000).as_bytes());
    key
}

/// Builds requests with the region context that a client would send.
#[derive(Clone)]
pub(crate) struct Keyspace {
    context: Arc<kvrpcpb::Context>,
    pub(super) value: Arc<Vec<u8>>,
    /// The number of keys in each family of the initial data.
    pub(super) keys: u64,
    /// The timestamp of reads.
    read_ts: u64,
    next_ts: Arc<AtomicU64>,
}

impl Keyspace {
    pub(crate) fn new(region: &metapb::Region, peer: metapb::Peer, now: u64) -> Keyspace {
        Keyspace {
            context: Arc::new(regions::context(region, &peer)),
            value: Arc::new(Random::new(0).bytes(VALUE_BYTES)),
            keys: KEYS,
            read_ts: now,
            next_ts: Arc::new(AtomicU64::new(now + 1)),
        }
    }

    /// Returns a copy whose requests have a changed context.
    pub(crate) fn with_context(&self, change: impl FnOnce(&mut kvrpcpb::Context)) -> Keyspace {
        let mut context = self.context();
        change(&mut context);
        Keyspace {
            context: Arc::new(context),
            ..self.clone()
        }
    }

    /// Returns a copy whose transactional reads have this timestamp.
    pub(crate) fn reading_at(&self, read_ts: u64) -> Keyspace {
        Keyspace {
            read_ts,
            ..self.clone()
        }
    }

    pub(super) fn context(&self) -> kvrpcpb::Context {
        kvrpcpb::Context::clone(&self.context)
    }

    /// Returns a unique timestamp. Timestamps count up from one that PD allocated, far more slowly
    /// than PD's clock advances.
    pub(crate) fn timestamp(&self) -> u64 {
        self.next_ts.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns a random key of the initial transactional data.
    pub(crate) fn any_key(&self, random: &mut Random) -> Vec<u8> {
        key(b't', random.below(self.keys))
    }

    pub(crate) fn raw_get(&self, random: &mut Random) -> kvrpcpb::RawGetRequest {
        let mut request = kvrpcpb::RawGetRequest::default();
        request.set_context(self.context());
        request.set_key(key(b'r', random.below(self.keys)));
        request
    }

    pub(crate) fn kv_get(&self, random: &mut Random) -> kvrpcpb::GetRequest {
        let mut request = kvrpcpb::GetRequest::default();
        request.set_context(self.context());
        request.set_key(key(b't', random.below(self.keys)));
        request.set_version(self.read_ts);
        request
    }

    pub(crate) fn raw_put(&self, random: &mut Random) -> kvrpcpb::RawPutRequest {
        let mut request = kvrpcpb::RawPutRequest::default();
        request.set_context(self.context());
        request.set_key(key(b'p', random.below(self.keys)));
        request.set_value(self.value.to_vec());
        request
    }

    /// [`SCAN_ROWS`] rows from a random place.
    pub(crate) fn kv_scan(&self, random: &mut Random) -> kvrpcpb::ScanRequest {
        let mut request = kvrpcpb::ScanRequest::default();
        request.set_context(self.context());
        request.set_start_key(key(b't', random.below(self.keys - SCAN_ROWS)));
        request.set_limit(u32::try_from(SCAN_ROWS).unwrap_or(u32::MAX));
        request.set_version(self.read_ts);
        request
    }

    /// Builds the prewrite of a transaction on `keys`. The first key is the primary.
    pub(crate) fn prewrite(&self, keys: Vec<Vec<u8>>, start_ts: u64) -> kvrpcpb::PrewriteRequest {
        let mut request = kvrpcpb::PrewriteRequest::default();
        request.set_context(self.context());
        request.set_primary_lock(keys.first().cloned().unwrap_or_default());
        request.set_start_version(start_ts);
        request.set_lock_ttl(LOCK_TTL_MS);
        request.set_txn_size(keys.len() as u64);
        for key in keys {
            let mut mutation = kvrpcpb::Mutation::default();
            mutation.set_op(kvrpcpb::Op::Put);
            mutation.set_key(key);
            mutation.set_value(self.value.to_vec());
            request.mut_mutations().push(mutation);
        }
        request
    }

    /// Builds the commit request.
    pub(crate) fn commit(
        &self,
        keys: Vec<Vec<u8>>,
        start_ts: u64,
        commit_ts: u64,
    ) -> kvrpcpb::CommitRequest {
        let mut request = kvrpcpb::CommitRequest::default();
        request.set_context(self.context());
        request.set_keys(keys.into());
        request.set_start_version(start_ts);
        request.set_commit_version(commit_ts);
        request
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_ordered_and_of_one_length() {
        assert_eq!(key(b'r', 7), b"sr00000000000007");
        assert!(key(b't', 9) < key(b't', 10));
        assert_eq!(key(b't', u64::MAX).len(), 16);
    }

    #[test]
    fn timestamps_are_given_once() {
        let region = metapb::Region::default();
        let keyspace = Keyspace::new(&region, metapb::Peer::default(), 100);
        let (one, two) = (keyspace.timestamp(), keyspace.clone().timestamp());
        assert!(100 < one && one < two);
    }
}
