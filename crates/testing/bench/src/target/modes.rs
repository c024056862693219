//! Requests for 1PC and pessimistic transactions.

use kvproto::kvrpcpb;
use test_tools::requests;
use txn_types::TimeStamp;

use super::keyspace::{Keyspace, LOCK_TTL_MS};

impl Keyspace {
    /// Builds a 1PC transaction on `key`.
    pub(crate) fn one_phase(&self, key: Vec<u8>) -> kvrpcpb::PrewriteRequest {
        // A store falls back to 2PC if the commit timestamp would be one that ingests use.
        let mut start_ts = self.timestamp();
        while TimeStamp::new(start_ts + 1).is_reserved_for_ingest() {
            start_ts = self.timestamp();
        }

        let mut request = self.prewrite(vec![key], start_ts);
        request.set_try_one_pc(true);
        request.set_min_commit_ts(start_ts + 1);
        request
    }

    /// Builds a pessimistic lock request on `key` that returns the value.
    pub(crate) fn pessimistic_lock(
        &self,
        key: Vec<u8>,
        start_ts: u64,
        wait_timeout_ms: i64,
    ) -> kvrpcpb::PessimisticLockRequest {
        let mut request = kvrpcpb::PessimisticLockRequest::default();
        request.set_context(self.context());
        request.set_primary_lock(key.clone());
        let mut mutation = kvrpcpb::Mutation::default();
        mutation.set_op(kvrpcpb::Op::PessimisticLock);
        mutation.set_key(key);
        request.mut_mutations().push(mutation);
        request.set_start_version(start_ts);
        request.set_for_update_ts(self.timestamp());
        request.set_lock_ttl(LOCK_TTL_MS);
        request.set_is_first_lock(true);
        request.set_wait_timeout(wait_timeout_ms);
        request.set_return_values(true);
        request
    }

    /// Builds the rollback of a pessimistic lock.
    pub(crate) fn pessimistic_rollback(
        &self,
        lock: &kvrpcpb::PessimisticLockRequest,
    ) -> kvrpcpb::PessimisticRollbackRequest {
        let keys = [lock.get_primary_lock()];

        let mut request =
            requests::pessimistic_rollback(keys, lock.start_version, lock.for_update_ts);
        request.set_context(self.context());
        request
    }
}

#[cfg(test)]
mod tests {
    use kvproto::metapb;

    use super::*;

    #[test]
    fn rollback_names_the_key_of_its_lock() {
        let region = metapb::Region::default();
        let keyspace = Keyspace::new(&region, metapb::Peer::default(), 100);
        let start_ts = keyspace.timestamp();
        let lock = keyspace.pessimistic_lock(b"k".to_vec(), start_ts, 1000);
        assert!(lock.get_for_update_ts() > start_ts);
        assert_eq!(keyspace.pessimistic_rollback(&lock).get_keys(), [b"k"]);
    }
}
