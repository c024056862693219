//! Starts merges, and carries out what their steps decide.

use engine_traits::KvEngine;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Store;
use crate::command::AdminCommand;
use crate::store::merge::{self, Action};
use crate::store::removals::Departure;
use crate::{MergeTask, Result, TakeLocks};

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// Submits a `PrepareMerge` command to the source region. Its reply is called when the merge is
    /// prepared; the stores then commit it or roll it back on their own.
    ///
    /// # Errors
    ///
    /// Fails if the engine cannot be read.
    pub fn prepare_merge(
        &mut self,
        region_id: u64,
        (command, take_locks): (AdminCommand, TakeLocks),
        now: Instant,
    ) -> Result<()> {
        let target_id = command.request.get_prepare_merge().get_target().get_id();
        let target = merge::local_target(&self.engine, target_id)?;

        match self.peers.wake_serving(region_id) {
            Some(peer) => peer.prepare_merge(command, target, take_locks, now),
            None => command
                .reply
                .finish(Err(self.missing(&command.request_ctx))),
        }
        Ok(())
    }

    /// Takes a task from another shard. It is executed in the next [`run`](Store::run).
    ///
    /// # Panics
    ///
    /// Panics if the region belongs to another shard.
    pub fn add_merge_task(&mut self, task: MergeTask) {
        self.merges.receive(task);
    }

    /// Advances the merges of this shard. Returns whether there was anything to do.
    pub(super) fn run_merges(&mut self, now: Instant) -> Result<bool> {
        let due = self.merges.take_due();
        for &region_id in &due {
            self.merges.advance_target(region_id, &mut self.peers);

            let action =
                self.merges
                    .advance_source(region_id, &mut self.peers, &self.engine, now)?;
            self.run_merge_action(region_id, action)?;
        }

        let tasks = self.merges.take_tasks();
        let has_work = !due.is_empty() || !tasks.is_empty();
        for task in tasks {
            let region_id = task.region_id();

            // A recovery may fence a target before its source. Without the source, the target would
            // give up the rest of its log.
            if task.is_catch_up() {
                self.load_old_copy(region_id, now)?;
            }

            let action = self.merges.run_task(task, &mut self.peers, now);
            self.run_merge_action(region_id, action)?;
        }
        Ok(has_work)
    }

    fn run_merge_action(&mut self, region_id: u64, action: Action) -> Result<()> {
        match action {
            Action::None => {}
            Action::Send(messages) => self.output.messages.extend(messages),
            Action::DestroySource => self.destroy_stale_peer(region_id)?,
            Action::RemoveSource => self.announce_and_remove(region_id, Departure::Merged)?,
        }
        Ok(())
    }
}
