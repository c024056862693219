//! Pessimistic locks on the client side: acquiring them, keeping them alive and rolling them back.

use futures::FutureExt as _;
use kvproto::kvrpcpb::{
    Mutation, Op, PessimisticLockRequest, PessimisticRollbackRequest, TxnHeartBeatRequest,
};
use mvcc::{Error as MvccError, WriteConflictReason};
use storage::{AcquirePessimisticLock, Error, KeyLocked, PessimisticRollback, TxnHeartBeat};
use tracker::TrackerHandle;
use txn_types::{Key, TimeStamp};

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
        let mut mutation = Mutation::default();
        mutation.set_op(Op::PessimisticLock);
        mutation.set_key(key.to_vec());
        let mut request = PessimisticLockRequest::default();
        request.mut_mutations().push(mutation);
        request.set_primary_lock(self.primary().clone());
        request.set_start_version(self.start.into_inner());
        request.set_for_update_ts(self.for_update_ts.into_inner());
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
        let encoded = Key::from_raw(key);
        loop {
            held.for_update_ts = self.cluster.pd.timestamp().await;
            let request = held.request(key, WAIT_MS);
            let locked = self.send_with_retry(encoded.as_encoded(), |store, ctx| {
                let mut request = request.clone();
                request.set_context(ctx);
                let command = AcquirePessimisticLock::try_from(request).unwrap();
                store
                    .sched_txn_command(command, TrackerHandle::default())
                    .boxed()
            });
            match locked.await {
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
        let primary = Key::from_raw(held.primary());
        let response = self.send_with_retry(primary.as_encoded(), |store, ctx| {
            let mut request = TxnHeartBeatRequest::default();
            request.set_context(ctx);
            request.set_primary_lock(held.primary().clone());
            request.set_start_version(held.start.into_inner());
            request.set_advise_lock_ttl(ttl_ms);
            let command = TxnHeartBeat::try_from(request).unwrap();
            store
                .sched_txn_command(command, TrackerHandle::default())
                .boxed()
        });
        match response.await {
            Ok(_) => self.cluster.count("transaction kept alive"),
            Err(Error::Mvcc(MvccError::TxnNotFound { .. })) => {}
            Err(error) => panic!("heartbeat of {} failed: {error}", held.start),
        }
    }

    /// Rolls back all pessimistic locks of a transaction.
    pub(crate) async fn release_locks(&self, held: &Held) {
        for key in &held.keys {
            self.unlock(key, held).await;
        }
    }

    async fn unlock(&self, key: &[u8], held: &Held) {
        let encoded = Key::from_raw(key);
        let done = self.send_with_retry(encoded.as_encoded(), |store, ctx| {
            let mut request = PessimisticRollbackRequest::default();
            request.set_context(ctx);
            request.set_start_version(held.start.into_inner());
            request.set_for_update_ts(held.for_update_ts.into_inner());
            request.mut_keys().push(key.to_vec());
            let command = PessimisticRollback::try_from(request).unwrap();
            store
                .sched_txn_command(command, TrackerHandle::default())
                .boxed()
        });
        done.await.unwrap();
    }
}
