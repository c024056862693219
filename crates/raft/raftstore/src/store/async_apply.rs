//! The store's side of async apply: submitting tasks and taking their results.

use engine_traits::KvEngine;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Store;
use crate::output::Output;
use crate::peer::ApplyTasks;
use crate::round::Stalled;
use crate::{Applied, ApplyTask, Result};

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Offloads large batches of committed entries to `submit`, to be applied asynchronously.
    /// `submit` is called during [`run`](Store::run), and the results must be passed to
    /// [`applied`](Store::applied). Without it, regions apply all entries inline.
    pub fn enable_async_apply(&mut self, submit: impl FnMut(ApplyTask) + Send + 'static) {
        self.pipeline.submit_apply = Some(Box::new(submit));
    }

    /// Returns the empty list of a round's apply tasks.
    pub(super) fn apply_tasks(&self) -> ApplyTasks {
        let is_enabled = self.pipeline.submit_apply.is_some();
        ApplyTasks {
            min_bytes: is_enabled.then_some(self.context.config.apply_apart_bytes),
            takes_admin_commands: is_enabled && self.engine.wal_bypass().is_some(),
            takes_all: self.pipeline.offload.apply,
            tasks: Vec::new(),
        }
    }

    /// Takes the result of async apply. Must not be called while the store
    /// [has a stalled round](Store::has_stalled_round).
    pub fn applied(&mut self, applied: Applied<E::WriteBatch>, now: Instant) -> Result<()> {
        let mut output = Output::default();
        let regions: Vec<u64> = applied.regions.iter().map(|it| it.region_id).collect();
        self.pipeline.applying -= regions.len();
        self.pipeline.apply_busy_since = (self.pipeline.applying > 0).then_some(now);
        for region in applied.regions {
            let peer = self.peers.get_mut(&region.region_id);
            let peer = peer.expect("a peer with an apply task is kept");
            peer.finish_async_apply(region.now);
            if applied.unwritten.is_some() {
                peer.stalled();
            } else if peer.end_round(now, &mut output) {
                self.awake.insert(region.region_id);
            }
        }
        if let Some((batch, options)) = applied.unwritten {
            tracing::warn!("disk full, Raft writes stalled until space is freed");
            let stalled = Stalled::at_data(regions.clone(), batch, options);
            self.pipeline.stalled.push(stalled);
        }
        self.conclude(regions.into_iter(), output)
    }
}
