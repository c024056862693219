//! Passes the steps of an unsafe recovery to the shards of the store.

use engine_traits::KvEngine;
use futures::FutureExt as _;
use futures::channel::oneshot;
use futures::future::try_join_all;
use raftstore::{RecoveryStep, ReplicaReport};

use crate::commands::Command;
use crate::engine::RaftEngine;

impl<E: KvEngine> RaftEngine<E> {
    /// Executes the steps of an unsafe recovery. Returns the state of all replicas, and whether
    /// the list may be incomplete: see [`raftstore::Store::replica_reports`]. Returns `None` if the
    /// store is busy, is stopping or has a full disk.
    pub fn recover(
        &self,
        steps: Vec<RecoveryStep>,
    ) -> impl Future<Output = Option<(Vec<ReplicaReport>, bool)>> + Send + 'static + use<E> {
        let commands = &self.inner.commands;
        let mut by_shard = commands.by_shard(steps, RecoveryStep::region_id);
        let responses = (0..commands.shards()).map(|shard| {
            let (responder, response) = oneshot::channel();
            let steps = by_shard.remove(&shard).unwrap_or_default();
            commands.submit_to(shard, Command::Recover { steps, responder }, 0);
            response
        });
        try_join_all(responses.collect::<Vec<_>>()).map(|shards| {
            let shards = shards.ok()?;
            let is_changing = shards.iter().any(|(_, is_changing)| *is_changing);
            let replicas = shards.into_iter().flat_map(|(replicas, _)| replicas);
            Some((replicas.collect(), is_changing))
        })
    }
}
