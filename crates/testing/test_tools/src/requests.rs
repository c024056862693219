//! The requests of transactions and of RawKV, with the fields that every client sets.
//!
//! They have no context: the transport of a test adds it. A test sets any further field itself, so
//! what is special about its request stands in the test.

use kvproto_core::kvrpcpb::{
    BatchRollbackRequest, CheckSecondaryLocksRequest, CheckTxnStatusRequest, CommitRequest,
    GetRequest, KeyRange, KvPair, Mutation, Op, PessimisticLockRequest, PessimisticRollbackRequest,
    PrewriteRequest, RawGetRequest, RawPutRequest, ResolveLockRequest, ScanLockRequest,
    ScanRequest, TxnHeartBeatRequest,
};

/// The TTL of the locks, as in TiKV's clients.
pub const LOCK_TTL_MS: u64 = 3_000;

/// Any list of keys, such as `["a", "b"]` or a `&Vec<Vec<u8>>`.
pub trait Keys: IntoIterator<Item: AsRef<[u8]>> {}

impl<T: IntoIterator<Item: AsRef<[u8]>>> Keys for T {}

fn owned(keys: impl Keys) -> impl Iterator<Item = Vec<u8>> {
    keys.into_iter().map(|key| key.as_ref().to_vec())
}

/// Returns a mutation without a value, such as a deletion.
pub fn mutation(op: Op, key: impl AsRef<[u8]>) -> Mutation {
    Mutation {
        op,
        key: key.as_ref().to_vec(),
        ..Mutation::default()
    }
}

/// Returns the mutation that writes a value.
pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Mutation {
    Mutation {
        value: value.as_ref().to_vec(),
        ..mutation(Op::Put, key)
    }
}

/// Returns a pair of a batch.
pub fn pair(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> KvPair {
    KvPair {
        key: key.as_ref().to_vec(),
        value: value.as_ref().to_vec(),
        ..KvPair::default()
    }
}

/// Returns the range `[start, end)`.
pub fn range(start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> KeyRange {
    KeyRange {
        start_key: start.as_ref().to_vec(),
        end_key: end.as_ref().to_vec(),
        ..KeyRange::default()
    }
}

/// Reads a key at `ts`.
pub fn get(key: impl AsRef<[u8]>, ts: u64) -> GetRequest {
    GetRequest {
        key: key.as_ref().to_vec(),
        version: ts,
        ..GetRequest::default()
    }
}

/// Reads at most `limit` pairs from `start` on, at `ts`.
pub fn scan(start: impl AsRef<[u8]>, limit: u32, ts: u64) -> ScanRequest {
    ScanRequest {
        start_key: start.as_ref().to_vec(),
        limit,
        version: ts,
        ..ScanRequest::default()
    }
}

/// Prewrites the mutations of an optimistic 2PC transaction. The first key is the primary.
pub fn prewrite(mutations: impl IntoIterator<Item = Mutation>, start_ts: u64) -> PrewriteRequest {
    let mutations = Vec::from_iter(mutations);
    let primary = mutations.first().map(|first| first.key.clone());

    PrewriteRequest {
        mutations: mutations.into(),
        primary_lock: primary.unwrap_or_default(),
        start_version: start_ts,
        lock_ttl: LOCK_TTL_MS,
        ..PrewriteRequest::default()
    }
}

/// Commits prewritten keys.
pub fn commit(keys: impl Keys, start_ts: u64, commit_ts: u64) -> CommitRequest {
    CommitRequest {
        keys: owned(keys).collect(),
        start_version: start_ts,
        commit_version: commit_ts,
        ..CommitRequest::default()
    }
}

/// Rolls back prewritten keys.
pub fn rollback(keys: impl Keys, start_ts: u64) -> BatchRollbackRequest {
    BatchRollbackRequest {
        keys: owned(keys).collect(),
        start_version: start_ts,
        ..BatchRollbackRequest::default()
    }
}

/// Acquires pessimistic locks, with the server's default wait. The first key is the primary.
pub fn pessimistic_lock(
    keys: impl Keys,
    start_ts: u64,
    for_update_ts: u64,
) -> PessimisticLockRequest {
    let lock = |key| mutation(Op::PessimisticLock, key);
    let mutations: Vec<_> = owned(keys).map(lock).collect();
    let primary = mutations.first().map(|first| first.key.clone());

    PessimisticLockRequest {
        mutations: mutations.into(),
        primary_lock: primary.unwrap_or_default(),
        start_version: start_ts,
        for_update_ts,
        lock_ttl: LOCK_TTL_MS,
        ..PessimisticLockRequest::default()
    }
}

/// Releases pessimistic locks.
pub fn pessimistic_rollback(
    keys: impl Keys,
    start_ts: u64,
    for_update_ts: u64,
) -> PessimisticRollbackRequest {
    PessimisticRollbackRequest {
        keys: owned(keys).collect(),
        start_version: start_ts,
        for_update_ts,
        ..PessimisticRollbackRequest::default()
    }
}

/// Extends the TTL of a primary lock.
pub fn heartbeat(primary: impl AsRef<[u8]>, start_ts: u64, ttl_ms: u64) -> TxnHeartBeatRequest {
    TxnHeartBeatRequest {
        primary_lock: primary.as_ref().to_vec(),
        start_version: start_ts,
        advise_lock_ttl: ttl_ms,
        ..TxnHeartBeatRequest::default()
    }
}

/// Asks for the status of a transaction, and rolls it back if its lock has expired at `current_ts`.
pub fn check_txn_status(
    primary: impl AsRef<[u8]>,
    start_ts: u64,
    current_ts: u64,
) -> CheckTxnStatusRequest {
    CheckTxnStatusRequest {
        primary_key: primary.as_ref().to_vec(),
        lock_ts: start_ts,
        current_ts,
        ..CheckTxnStatusRequest::default()
    }
}

/// Asks for the secondary locks of an async commit transaction, and rolls back missing ones.
pub fn check_secondary_locks(keys: impl Keys, start_ts: u64) -> CheckSecondaryLocksRequest {
    CheckSecondaryLocksRequest {
        keys: owned(keys).collect(),
        start_version: start_ts,
        ..CheckSecondaryLocksRequest::default()
    }
}

/// Commits all locks of a transaction in a region, or rolls them back if `commit_ts` is 0.
pub fn resolve_lock(start_ts: u64, commit_ts: u64) -> ResolveLockRequest {
    ResolveLockRequest {
        start_version: start_ts,
        commit_version: commit_ts,
        ..ResolveLockRequest::default()
    }
}

/// Lists all locks of a region whose transactions began at or before `max_ts`.
pub fn scan_lock(max_ts: u64) -> ScanLockRequest {
    ScanLockRequest {
        max_version: max_ts,
        ..ScanLockRequest::default()
    }
}

/// Writes a raw key without a TTL.
pub fn raw_put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> RawPutRequest {
    RawPutRequest {
        key: key.as_ref().to_vec(),
        value: value.as_ref().to_vec(),
        ..RawPutRequest::default()
    }
}

/// Reads a raw key.
pub fn raw_get(key: impl AsRef<[u8]>) -> RawGetRequest {
    RawGetRequest {
        key: key.as_ref().to_vec(),
        ..RawGetRequest::default()
    }
}
