//! Starts a region merge, and carries the in-memory locks of the source along.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use engine_traits::{Cf, KvEngine};
use kv::Modify;
use kv::in_memory_locks::RegionLocks;
use kvproto::kvrpcpb::Context;
use kvproto::metapb::Region;
use kvproto::raft_cmdpb::{AdminCmdType, AdminRequest};
use raftstore::{AdminCommand, Done, Rejection, Reply, TakeLocks};

use crate::engine::RaftEngine;
use crate::write::requests;

impl<E: KvEngine> RaftEngine<E> {
    /// Merges the region of `ctx`, which this store leads, into an adjacent region on the same
    /// stores. `Ok` means that the merge is prepared. The stores then commit it, or roll it back if
    /// `target` changes first.
    ///
    /// # Errors
    ///
    /// Fails with [`kv::Error::Region`] if the regions cannot be merged, or a replica of the source
    /// is down or lags behind. Otherwise it fails like [`administer`](Self::administer).
    pub fn merge_region(
        &self,
        ctx: Context,
        target: Region,
    ) -> impl Future<Output = kv::Result<()>> + Send + 'static + use<E> {
        let mut request = AdminRequest::default();
        request.set_cmd_type(AdminCmdType::PrepareMerge);
        request.mut_prepare_merge().set_target(target);
        let prepared = self.administer(ctx, request);
        async move { prepared.await.map(drop) }
    }
}

/// Makes a `PrepareMerge` command write the locks of the table, and reopen it after a failure.
pub(crate) fn with_locks(
    mut command: AdminCommand,
    table: Option<RegionLocks>,
) -> (AdminCommand, TakeLocks) {
    let Some(table) = table else {
        return (command, Box::new(Vec::new));
    };
    let (reply, taken) = (command.reply, Arc::new(AtomicBool::new(false)));
    command.reply = Box::new(PrepareReply {
        reply,
        table: table.clone(),
        taken: taken.clone(),
    });
    let take_locks = move || {
        taken.store(true, Ordering::Relaxed);
        let locks = table.begin_merge().into_iter();
        fail::fail_point!("raftkv_locks_left_at_merge", |_| Vec::new());
        requests(
            locks
                .map(|(key, lock)| Modify::Put(Cf::Lock, key, lock.to_bytes()))
                .collect(),
        )
    };
    (command, Box::new(take_locks))
}

struct PrepareReply {
    reply: Box<dyn Reply>,
    table: RegionLocks,
    /// Whether this command, and not another one in flight, has closed the table.
    taken: Arc<AtomicBool>,
}

impl Reply for PrepareReply {
    fn finish(self: Box<Self>, outcome: Result<Done, Rejection>) {
        if outcome.is_err() && self.taken.load(Ordering::Relaxed) {
            self.table.end_merge();
        }
        self.reply.finish(outcome);
    }
}
