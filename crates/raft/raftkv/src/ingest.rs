//! What bulk imports and backups need of a store: SST ingest, and its replicas in key order.

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::sync::Arc;

use engine_traits::{EngineRange, KvEngine};
use futures::FutureExt as _;
use futures::channel::oneshot;
use futures::future::Either;
use kv::{Result, region_error};
use kvproto::import_sstpb::SSTMeta;
use kvproto::kvrpcpb::Context;
use kvproto::metapb::Region;
use raftstore::{Done, IngestCommand, Rejection, Reply, RequestContext, SstId, states};
use runtime::Instant;
use txn_types::KeyRange;

use crate::commands::Command;
use crate::engine::RaftEngine;
use crate::regions::Regions;

/// A replica of this store.
#[derive(Clone, Debug)]
pub struct Replica {
    /// The region, as the replica knows it.
    pub region: Region,
    /// The context for a request to the replica.
    pub ctx: Context,
    /// Whether the replica is the leader.
    pub is_leader: bool,
}

struct IngestReply {
    regions: Arc<Regions>,
    region_id: u64,
    responder: oneshot::Sender<Result<()>>,
}

impl Reply for IngestReply {
    fn finish(self: Box<Self>, outcome: std::result::Result<Done, Rejection>) {
        if let Some(view) = self.regions.get(self.region_id).filter(|_| outcome.is_ok()) {
            view.size_diff.invalidate();
            view.size_estimate.invalidate();
        }
        // The caller may have given up.
        let _ = self.responder.send(outcome.map(drop).map_err(Into::into));
    }
}

fn undetermined() -> kv::Error {
    region_error::undetermined_result("the ingest has no result").into()
}

impl<E: KvEngine> RaftEngine<E> {
    /// Ingests SSTs that are staged on every replica of a region that this store leads. The store
    /// needs [`Hooks::staged_ssts`](crate::Hooks::staged_ssts).
    ///
    /// Watches and log backups learn of `keys`, which are those that the files really have. Without
    /// them they learn of the ranges that the SSTs declare, and a client may declare any range
    /// within the region.
    ///
    /// # Errors
    ///
    /// Fails with [`kv::Error::Region`]. `StaleCommand` means that a file is not staged here, which
    /// it no longer is after a successful ingest. After `UndeterminedResult` the ingest may still
    /// take effect.
    pub fn ingest(
        &self,
        ctx: Context,
        ssts: Vec<SSTMeta>,
        keys: Option<KeyRange>,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E> {
        let Some(declared) = self.gap_of_ingest(&ssts) else {
            return Either::Left(self.submit_ingest(ctx, ssts, None));
        };
        let range = keys.unwrap_or(declared);

        // The task outlives a caller that gives up, because the ingest does too.
        let engine = self.clone();
        let task = self.inner.spawner.spawn(async move {
            let (term, announcement) = engine.announce_gap(&ctx, range).await?;

            let ingested = engine.submit_ingest(ctx, ssts, Some(term));
            drop(engine);
            let result = ingested.await;

            announcement.await;
            result
        });
        Either::Right(task.map(|ended| ended.unwrap_or_else(|_| Err(undetermined()))))
    }

    /// With a `term`, the ingest is rejected in any other.
    fn submit_ingest(
        &self,
        ctx: Context,
        ssts: Vec<SSTMeta>,
        term: Option<NonZeroU64>,
    ) -> impl Future<Output = Result<()>> + Send + 'static + use<E> {
        let region_id = ctx.get_region_id();
        let (responder, response) = oneshot::channel();

        let command = IngestCommand {
            request_ctx: RequestContext {
                ctx,
                decided_in: term,
                ..RequestContext::default()
            },
            ssts,
            reply: Box::new(IngestReply {
                regions: self.inner.regions.clone(),
                region_id,
                responder,
            }),
        };
        let commands = &self.inner.commands;
        commands.submit(Command::Ingest(region_id, Box::new(command)), 0);

        response.map(|result| result.unwrap_or_else(|_| Err(undetermined())))
    }

    pub(crate) fn sweep_staged_ssts(&self) {
        // A store that starts or stops has no views of its regions, so this reads the engine.
        let epoch_of = |region_id| {
            let mut state = states::region_state(&self.inner.engine, region_id).ok()??;
            Some(state.take_region().take_region_epoch())
        };
        if let Some(staged) = self.inner.meta.staged_ssts() {
            staged.sweep(self.inner.clock.now(), epoch_of);
        }
    }

    /// Returns the data ranges of the regions for which this store has staged SSTs.
    #[must_use]
    pub fn staged_ranges(&self) -> Vec<EngineRange> {
        let Some(staged) = self.inner.meta.staged_ssts() else {
            return Vec::new();
        };
        let region_ids: BTreeSet<u64> = staged.list().iter().map(SstId::region_id).collect();

        let mut ranges = Vec::new();
        for region_id in region_ids {
            // A store that starts or stops has no views of its regions, so this reads the engine.
            let region = match states::region_state(&self.inner.engine, region_id) {
                Ok(Some(mut state)) => state.take_region(),
                Ok(None) => continue,
                // The region may have any range, and the default one covers all keys.
                Err(_) => Region::default(),
            };

            let start = keys::data_key(region.get_start_key());
            let end = keys::data_end_key(region.get_end_key());
            ranges.push(start..end);
        }
        ranges
    }

    /// Stops the splits by size until `time`, or resumes them.
    pub fn pause_split_checks(&self, time: Option<Instant>) {
        *self.inner.splits_paused_until.lock() = time;
    }

    /// Returns the replicas of this store that have data, in key order.
    #[must_use]
    pub fn replicas(&self) -> Vec<Replica> {
        let regions = &self.inner.regions;
        let mut views = regions.matching(|view| !view.region().get_peers().is_empty());
        views.sort_by(|a, b| a.region().start_key.cmp(&b.region().start_key));
        let replicas = views.iter().map(|view| Replica {
            region: view.region().clone(),
            ctx: view.context(),
            is_leader: view.leads,
        });
        replicas.collect()
    }
}
