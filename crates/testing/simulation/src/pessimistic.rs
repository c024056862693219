//! Pessimistic locks on the client side: acquiring them, keeping them alive and rolling them back.

use kvproto::kvrpcpb::PessimisticLockRequest;
use mvcc::{Error as MvccError, WriteConflictReason};
use storage::{Error, KeyLocked};
use test_tools::requests;
use txn_types::TimeStamp;

use crate::client::Client;
use crate::pd_cluster::TsGuard;

/// Lock wait timeout of a request.
const WAIT_MS: i64 = 300;

/// The pessimistic locks of a transaction.
pub(crate) struct Held {
    pub(crate) start: TimeStamp,
    /// The `for_update_ts` of the latest lock request.
    pub(crate) for_update_ts: TimeStamp,
    /// The locked keys. The first one is the primary.
    pub(crate) keys: Vec<Vec<u8>>,
    /// TTL of the locks, counted from the start timestamp.
    pub(crate) ttl_ms: u64,
    _guard: TsGuard,
}

impl Held {
    /// Begins a transaction that has no locks yet.
    pub(crate) async fn begin(client: &Client, ttl_ms: u64) -> Held {
        let (start, used) = client.cluster.pd.begin().await;
        Held {
            start,
            for_update_ts: start,
            keys: Vec::new(),
            ttl_ms,
            _guard: used,
        }
    }

    pub(crate) fn primary(&self) -> &Vec<u8> {
        &self.keys[0]
    }

    /// Builds the lock request for one key.
    pub(crate) fn request(&self, key: &[u8], wait_ms: i64) -> PessimisticLockRequest {
        let start_ts = self.start.into_inner();
        let for_update_ts = self.for_update_ts.into_inner();

        let mut request = requests::pessimistic_lock([key], start_ts, for_update_ts);
        request.set_primary_lock(self.primary().clone());
        request.set_lock_ttl(self.ttl_ms);
        request.set_is_first_lock(self.keys.len() == 1);
        request.set_wait_timeout(wait_ms);
        request.set_return_values(true);
        request
    }
}

impl Client {
    /// Locks one more key and returns its value. Returns `None` if the transaction must restart.
    pub(crate) async fn lock_key(&self, held: &mut Held, key: &[u8]) -> Option<Vec<u8>> {
        if !held.keys.iter().any(|it| it == key) {
            held.keys.push(key.to_vec());
        }
        loop {
            held.for_update_ts = self.cluster.pd.timestamp().await;
            match self.call(key, held.request(key, WAIT_MS)).await {
                Ok(mut locked) => match locked.keys.pop() {
                    Some(KeyLocked::Value(Some(value))) => return Some(value),
                    result => panic!("unexpected lock of {key:?} by {}: {result:?}", held.start),
                },
                Err(Error::Mvcc(MvccError::KeyIsLocked(lock))) => self.resolve(&lock).await,
                Err(Error::Mvcc(
                    MvccError::WriteConflict {
                        reason: WriteConflictReason::SelfRolledBack,
                        ..
                    }
                    | MvccError::PessimisticLockRolledBack { .. },
                )) => return None,
                // A newer version exists: retry with a new `for_update_ts`.
                Err(Error::Mvcc(MvccError::WriteConflict { .. })) => {}
                Err(Error::Mvcc(MvccError::Deadlock { .. })) => {
                    self.cluster.count("deadlock found");
                    return None;
                }
                Err(error) => panic!("lock request of {} failed: {error}", held.start),
            }
        }
    }

    /// Extends the TTL of the primary lock, which may be gone already.
    pub(crate) async fn heartbeat(&self, held: &Held, ttl_ms: u64) {
        let request = requests::heartbeat(held.primary(), held.start.into_inner(), ttl_ms);
        match self.call(held.primary(), request).await {
            Ok(_) => self.cluster.count("transaction kept alive"),
            Err(Error::Mvcc(MvccError::TxnNotFound { .. })) => {}
            Err(error) => panic!("heartbeat of {} failed: {error}", held.start),
        }
    }

    /// Rolls back all pessimistic locks of a transaction.
    pub(crate) async fn release_locks(&self, held: &Held) {
        let start_ts = held.start.into_inner();
        let for_update_ts = held.for_update_ts.into_inner();

        for key in &held.keys {
            let request = requests::pessimistic_rollback([key], start_ts, for_update_ts);
            self.call(key, request).await.unwrap();
        }
    }
}
