//! The fence: a key in the metadata that keeps PD from serving, while another PD has the cluster.
//!
//! 1. The task that runs the PD instance also writes the fence, after it has stopped the instance.
//!    So the fence is the last write, and the metadata has every id and timestamp that was given.
//! 2. No instance starts on metadata with a fence, after a restart or an election. The members keep
//!    their Raft group, so that the fence can be lifted.
//! 3. A fence has a token, and is lifted only by a request with that token. So a delayed request
//!    cannot lift a later fence. A repeat of that request succeeds, because a leader that loses its
//!    quorum reports a failure although the next one may commit its write.
//! 4. No service can renew its GC barrier behind a fence, so lifting it gives each that time back.

use std::sync::Arc;

use futures::channel::oneshot;
use parking_lot::Mutex;
use pd::{Error, Result};
use pd_core::change::Change;
use pd_etcd::meta_store::{MetaBatch, MetaStore};
use runtime::Clock;

const KEY: &[u8] = b"fence";
/// When PD was fenced, in milliseconds since the Unix epoch. A new token does not change it.
const SINCE_KEY: &[u8] = b"fence_since";
/// The token of the fence that was lifted last.
const LIFTED_KEY: &[u8] = b"fence_lifted";
/// The common prefix of the keys of GC barriers.
const BARRIERS: &[u8] = b"barrier";

/// What clients of a fenced PD are told.
pub(crate) const REASON: &str = "no leader: this PD is fenced, because TiKV's PD has the cluster \
    or the cluster is moving; see: tikv-ctl take-over --help";

/// Returns the token of the fence, if there is one.
pub(crate) fn token(store: &dyn MetaStore) -> Result<Option<u64>> {
    read_number(store, KEY)
}

/// Adds a fence to `batch`.
pub(crate) fn put(batch: &mut MetaBatch, token: u64, since_ms: u64) {
    batch.put(KEY.to_vec(), token.to_be_bytes().to_vec());
    batch.put(SINCE_KEY.to_vec(), since_ms.to_be_bytes().to_vec());
}

/// Reads a value of 8 bytes.
pub(crate) fn read_number(store: &dyn MetaStore, key: &[u8]) -> Result<Option<u64>> {
    let Some(value) = store.get(key)? else {
        return Ok(None);
    };

    let bytes = value.try_into().map_err(|_| Error::Damaged {
        key: key.escape_ascii().to_string(),
        detail: "not a 64-bit number".to_owned(),
    })?;
    Ok(Some(u64::from_be_bytes(bytes)))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FenceChange {
    /// Sets a fence with this token, in the place of any other.
    Set(u64),
    /// Removes the fence, if it has this token.
    Lift(u64),
}

pub(crate) struct FenceRequest {
    change: FenceChange,
    done: oneshot::Sender<Result<()>>,
}

impl FenceRequest {
    /// Commits the change, and responds. No PD instance may be running on `store`.
    pub(crate) async fn apply(self, store: &dyn MetaStore, clock: &Clock) {
        let result = commit(self.change, store, clock.unix_millis()).await;

        match &result {
            Ok(()) => tracing::info!(change = ?self.change, "PD fence changed"),
            Err(error) => tracing::warn!(%error, "failed to change the PD fence"),
        }

        // The operator may have disconnected.
        let _ = self.done.send(result);
    }
}

async fn commit(change: FenceChange, store: &dyn MetaStore, unix_ms: u64) -> Result<()> {
    let mut batch = MetaBatch::default();
    let since_ms = read_number(store, SINCE_KEY)?.unwrap_or(unix_ms);

    match change {
        FenceChange::Set(new_token) => put(&mut batch, new_token, since_ms),
        FenceChange::Lift(expected) if is_lifted(store, expected)? => return Ok(()),
        FenceChange::Lift(expected) => {
            check_token(store, expected)?;
            batch.put(LIFTED_KEY.to_vec(), expected.to_be_bytes().to_vec());
            batch.delete(KEY.to_vec());
            batch.delete(SINCE_KEY.to_vec());

            let seconds = unix_ms.saturating_sub(since_ms).div_ceil(1000);
            extend_barriers(store, seconds, &mut batch)?;
        }
    }
    store.commit(batch).await
}

fn extend_barriers(store: &dyn MetaStore, seconds: u64, batch: &mut MetaBatch) -> Result<()> {
    for (key, value) in store.scan(BARRIERS)? {
        if let Some(Change::BarrierPut(place, id, mut barrier)) = Change::decode(&key, &value)? {
            barrier.expires_at = barrier.expires_at.saturating_add_unsigned(seconds);

            Change::BarrierPut(place, id, barrier).encode(batch)?;
        }
    }
    Ok(())
}

/// Returns whether the last fence had this token, and has been lifted.
pub(crate) fn is_lifted(store: &dyn MetaStore, expected: u64) -> Result<bool> {
    Ok(token(store)?.is_none() && read_number(store, LIFTED_KEY)? == Some(expected))
}

/// Fails unless there is a fence with this token.
pub(crate) fn check_token(store: &dyn MetaStore, expected: u64) -> Result<()> {
    if token(store)? == Some(expected) {
        return Ok(());
    }

    Err(Error::Refused(format!(
        "PD has no fence with the token {expected}"
    )))
}

/// Passes requests to the task that may write the fence. Clones share it.
///
/// Nothing is queued: a request that waited for an election could stop PD long after its caller has
/// given up.
#[derive(Clone, Default)]
pub struct FenceRequests {
    waiting_writer: Arc<Mutex<Option<oneshot::Sender<FenceRequest>>>>,
}

impl FenceRequests {
    /// Waits for a request. Only the leader, or a standalone PD, calls it.
    pub(crate) async fn next(&self) -> FenceRequest {
        let (sender, request) = oneshot::channel();
        *self.waiting_writer.lock() = Some(sender);

        match request.await {
            Ok(request) => request,
            // The server has changed its role, and the task of the new one waits instead.
            Err(oneshot::Canceled) => std::future::pending().await,
        }
    }

    /// Fails with [`Error::Stopped`] if this server cannot write the metadata now.
    pub(crate) async fn submit(&self, change: FenceChange) -> Result<()> {
        let writer = self.waiting_writer.lock().take().ok_or(Error::Stopped)?;

        let (done, result) = oneshot::channel();
        let request = FenceRequest { change, done };
        writer.send(request).map_err(|_| Error::Stopped)?;

        result.await.unwrap_or(Err(Error::Stopped))
    }
}

#[cfg(test)]
mod tests {
    use engine_mem::MemEngine;
    use futures::executor::block_on;
    use pd_core::gc::{Barrier, FOREVER, Moment, NULL_KEYSPACE, Place};
    use pd_core::state::PdState;
    use pd_etcd::meta_store::EngineMetaStore;
    use test_case::test_case;

    use super::*;

    #[test_case(Place::Scope(NULL_KEYSPACE), 110, 170)]
    #[test_case(Place::Scope(7), 110, 170)]
    #[test_case(Place::Global, FOREVER, FOREVER)]
    fn barrier_does_not_age_behind_a_fence(place: Place, expires_at: i64, expected: i64) {
        let store = EngineMetaStore::new(MemEngine::new());

        let mut batch = MetaBatch::default();
        let barrier = Change::BarrierPut(place, "br".to_owned(), Barrier { ts: 5, expires_at });
        barrier.encode(&mut batch).unwrap();
        store.write(batch).unwrap();

        block_on(commit(FenceChange::Set(1), &store, 100_000)).unwrap();
        block_on(commit(FenceChange::Set(2), &store, 130_000)).unwrap();
        block_on(commit(FenceChange::Lift(2), &store, 160_000)).unwrap();

        let state = PdState::load(&store).unwrap();
        let at_the_lift = Moment {
            ts: 9,
            seconds: 160,
        };
        let (_, barrier) = state.gc().live_barriers(place, at_the_lift).next().unwrap();
        assert_eq!(barrier.expires_at, expected);
    }
}
