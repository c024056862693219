//! Queries of the Raft status of this store's peers, for diagnostics and for leaders on other
//! stores.

use engine_traits::KvEngine;
use futures::channel::oneshot;
use futures::future::join_all;
use futures::{Future, FutureExt as _};
use kvproto::kvrpcpb::LeaderInfo;
use raftstore::{LeaderProgress, PeerStatus};

use crate::commands::{Command, Query};
use crate::engine::RaftEngine;

impl<E: KvEngine> RaftEngine<E> {
    /// Returns the Raft status of this store's peer of a region, or `None` if there is no such peer
    /// or the store is busy or stopping.
    pub fn region_status(
        &self,
        region_id: u64,
    ) -> impl Future<Output = Option<PeerStatus>> + Send + 'static + use<E> {
        let (responder, response) = oneshot::channel();
        let command = Command::Query(Query::Status {
            region_id,
            responder,
        });
        self.inner.commands.submit(command, 0);
        response.map(|result| result.ok().flatten())
    }

    /// Returns the progress of the replicas, for those of the regions `of` that this store leads.
    pub fn leader_progress(
        &self,
        of: Vec<u64>,
    ) -> impl Future<Output = Vec<LeaderProgress>> + Send + 'static + use<E> {
        let commands = &self.inner.commands;
        let responses = commands.by_shard(of, |id| *id).into_iter();
        let responses = responses.map(|(shard, of)| {
            let (responder, response) = oneshot::channel();
            commands.submit_to(shard, Command::Query(Query::Progress { of, responder }), 0);
            response.map(Result::unwrap_or_default)
        });
        join_all(responses).map(|shards| shards.into_iter().flatten().collect())
    }

    /// Returns the ids of the regions whose leader, term and epoch on this store match `leaders`.
    /// The safe timestamps in them are recorded.
    pub(crate) fn check_leaders(
        &self,
        leaders: Vec<LeaderInfo>,
    ) -> impl Future<Output = Vec<u64>> + Send + 'static + use<E> {
        let (commands, regions) = (&self.inner.commands, &self.inner.regions);
        for leader in leaders.iter().filter(|it| it.has_read_state()) {
            if let Some(view) = regions.get(leader.get_region_id()) {
                regions.safe_ts.record(leader, &view);
            }
        }
        let shards = commands.by_shard(leaders, LeaderInfo::get_region_id);
        let responses = shards.into_iter().map(|(shard, leaders)| {
            let (responder, response) = oneshot::channel();
            let bytes = size_of::<LeaderInfo>() * leaders.len();
            let command = Command::Query(Query::CheckLeaders { leaders, responder });
            commands.submit_to(shard, command, bytes);
            response.map(Result::unwrap_or_default)
        });
        join_all(responses).map(|agreed| agreed.concat())
    }
}
