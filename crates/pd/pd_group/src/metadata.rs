//! The metadata store of the leader of one term. Reads are local; writes are committed by a quorum.
//!
//! 1. The leader's first write records its id. Once that is applied, so are all writes of earlier
//!    leaders, and the state loaded afterwards cannot change behind the leader's back.
//! 2. Each write carries the term and is rejected in any other term. A deposed leader that has not
//!    noticed yet changes nothing.
//! 3. The lease, or else a quorum, confirms that no other leader can have written meanwhile.

use std::num::NonZeroU64;

use engine_traits::{Cf, KvEngine};
use futures::executor::block_on;
use futures::future::{BoxFuture, FutureExt as _};
use kv::{Engine as _, Modify, Snapshot as _, SnapshotContext, WriteData, WriteOutcome};
use pd::{Error, Result};
use pd_etcd::meta_store::{EngineMetaStore, MetaBatch, MetaStore};
use raftkv::RaftEngine;
use txn_types::Key;

/// The id of the region that holds all metadata.
pub(crate) const REGION: u64 = 1;
/// The key under which the leader records its member id.
const LEADER: &[u8] = b"leader";

/// The [`MetaStore`] of the PD leader, valid for one term.
pub(crate) struct Metadata<E: KvEngine> {
    engine: RaftEngine<E>,
    term: NonZeroU64,
    applied: EngineMetaStore<E>,
}

impl<E: KvEngine> Metadata<E> {
    /// Opens the store for the member that is the leader in `term`.
    pub(crate) async fn open(
        engine: RaftEngine<E>,
        term: NonZeroU64,
        member_id: u64,
    ) -> Result<Self> {
        let applied =
            EngineMetaStore::with_prefix(engine.kv_engine().clone(), keys::DATA_PREFIX_KEY);
        let metadata = Metadata {
            engine,
            term,
            applied,
        };
        let mut first = MetaBatch::default();
        first.put(LEADER.to_vec(), member_id.to_be_bytes().to_vec());
        metadata.commit(first).await?;
        Ok(metadata)
    }
}

/// Commits a batch through Raft. If `term` is set, the write succeeds only in that term.
pub(crate) fn write<E: KvEngine>(
    engine: RaftEngine<E>,
    term: Option<NonZeroU64>,
    batch: &MetaBatch,
) -> impl Future<Output = Result<()>> + Send + 'static + use<E> {
    let modifies = batch.entries().map(|(key, value)| {
        let key = Key::from_encoded(key);
        match value {
            Some(value) => Modify::Put(Cf::Default, key, value),
            None => Modify::Delete(Cf::Default, key),
        }
    });
    let data = WriteData {
        term,
        ..WriteData::new(modifies.collect())
    };
    async move {
        let leading = engine.leading(REGION).ok_or(Error::Stopped)?;
        let written = kv::write(&engine, leading.ctx, data).await;
        written.map_err(|error| write_error(&error))
    }
}

fn write_error(error: &kv::Error) -> Error {
    let is_too_large = match error {
        kv::Error::Region(region_error) => region_error.has_raft_entry_too_large(),
        _ => false,
    };

    if error.write_outcome() == WriteOutcome::NotWritten && !is_too_large {
        // Another member is the leader now, and the client can retry there.
        return Error::Stopped;
    }
    Error::Refused(format!("failed to replicate PD metadata: {error}"))
}

impl<E: KvEngine> MetaStore for Metadata<E> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.applied.get(key)
    }

    fn scan(&self, prefix: &[u8]) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        self.applied.scan(prefix)
    }

    fn scan_page(&self, from: &[u8], limit: usize) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        self.applied.scan_page(from, limit)
    }

    fn write(&self, batch: MetaBatch) -> Result<()> {
        block_on(self.commit(batch))
    }

    fn write_later(&self, batch: MetaBatch) -> Result<()> {
        self.write(batch)
    }

    fn commit(&self, batch: MetaBatch) -> BoxFuture<'static, Result<()>> {
        write(self.engine.clone(), Some(self.term), &batch).boxed()
    }

    fn commit_later(&self, batch: MetaBatch) -> BoxFuture<'static, Result<()>> {
        self.commit(batch)
    }

    fn is_sole(&self) -> bool {
        self.engine.has_lease(REGION, self.term)
    }

    fn confirm_sole(&self) -> BoxFuture<'static, Result<()>> {
        let (engine, term) = (self.engine.clone(), self.term);
        async move {
            let leading = engine.leading(REGION).ok_or(Error::Stopped)?;
            let snapshot = engine.async_snapshot(SnapshotContext::new(leading.ctx));
            match snapshot.await {
                Ok(snapshot) if snapshot.term() == Some(term) => Ok(()),
                Ok(_) | Err(_) => Err(Error::Stopped),
            }
        }
        .boxed()
    }
}
