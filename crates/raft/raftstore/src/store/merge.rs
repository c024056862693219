//! The store's side of region merges: it connects a source with its target, which may belong to
//! another shard, and removes merged sources. `peer/merge` has the protocol.
//!
//! A rollback needs proof that `CommitMerge` will never take effect. A target with a newer epoch is
//! not enough: it may have got that from a snapshot that was taken after the merge and a later
//! split. It is proof if the version is unchanged, or if the target has got from the named version
//! to its current one through its log, while the source is still here.
//!
//! A source that is known to be merged stays for as long as the local target can take it over. It
//! is destroyed earlier only when a newer region needs its range for a snapshot.

use engine_traits::{KvEngine, Peekable};
use kvproto_messages::metapb::{Region, RegionEpoch};
use kvproto_messages::raft_cmdpb::CommitMergeRequest;
use kvproto_messages::raft_serverpb::{PeerState, RaftMessage, RegionLocalState};
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::incoming::tombstone_message;
use super::{Store, stale_peer};
use crate::command::AdminCommand;
use crate::epoch::is_older;
use crate::meta::KeyRange;
use crate::{Feature, Result, TakeLocks, members, states};

/// A source asks its target to cancel the merge after this many election timeouts. The store of the
/// target's leader may have no working replica of the source, and then never proposes the commit.
const MERGING_TIMEOUTS_MAX: usize = 4;

/// A step of a merge for the shard of another region.
#[derive(Debug)]
pub struct MergeTask {
    region_id: u64,
    step: Step,
}

#[derive(Debug)]
enum Step {
    /// For the target, which must have this epoch.
    Commit(RegionEpoch, Box<CommitMergeRequest>),
    Cancel(RegionEpoch),
    /// For the source, from this target.
    CatchUp(Box<Region>, Box<CommitMergeRequest>),
    /// For the target, from this source.
    SourceReady(u64),
    SourceLost(u64),
    /// For the source, whose data the target has taken over.
    Taken,
    /// For a region whose range another one needs.
    Overlapped {
        by: u64,
        version: u64,
        has_snapshot: bool,
    },
}

impl MergeTask {
    /// Returns the region whose shard executes the task.
    #[must_use]
    pub fn region_id(&self) -> u64 {
        self.region_id
    }
}

/// Returns the notice for the sender of `message` that its region is merged, if the local
/// `tombstone` records that and the sender was a member.
pub(super) fn merge_notice(
    message: &RaftMessage,
    tombstone: &RegionLocalState,
) -> Option<RaftMessage> {
    let is_member = members::by_id(tombstone.get_region(), message.get_from_peer().get_id());
    let is_merged = tombstone.get_state() == PeerState::Tombstone && tombstone.has_merge_state();
    is_member.filter(|_| is_merged)?;
    let mut notice = tombstone_message(message, tombstone.get_region());
    notice.set_is_tombstone(false);
    notice.set_merge_target(tombstone.get_merge_state().get_target().clone());
    Some(notice)
}

/// Returns whether the target, which is in the state `local`, can never commit a merge that has
/// named it as `named`.
fn has_moved_on(view: &impl Peekable, named: &Region, local: &Region) -> Result<bool> {
    let (before, now) = (named.get_region_epoch(), local.get_region_epoch());
    if !is_older(before, now) {
        return Ok(false);
    }
    let restored = states::restored_version(view, named.get_id())?;
    Ok(now.get_version() == before.get_version() || restored <= before.get_version())
}

/// Returns false, except in the mutant with which the simulator proves its check.
fn rolls_back_without_proof() -> bool {
    fail::fail_point!("raftstore_merge_rolled_back_without_proof", |_| true);
    false
}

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
        let state = states::region_state(&self.engine, target_id)?;
        let state = state.filter(|it| it.get_state() == PeerState::Normal);
        let target = state.map(|mut it| it.take_region());
        match self.serving(region_id) {
            Some(peer) => peer.prepare_merge(command, target, take_locks, now),
            None => {
                let error = self.missing(&command.envelope);
                command.reply.finish(Err(error));
            }
        }
        Ok(())
    }

    /// Takes a task from another shard. It is executed in the next [`run`](Store::run).
    ///
    /// # Panics
    ///
    /// Panics if the region belongs to another shard.
    pub fn add_merge_task(&mut self, task: MergeTask) {
        assert_eq!(self.meta.shard_of(task.region_id), self.shard);
        self.lifecycle.merge_tasks.push(task);
    }

    fn submit_merge_step(&mut self, region_id: u64, step: Step) {
        let tasks = match self.meta.shard_of(region_id) == self.shard {
            true => &mut self.lifecycle.merge_tasks,
            false => &mut self.pipeline.work.merge_tasks,
        };
        tasks.push(MergeTask { region_id, step });
    }

    /// Tells the regions that keep the sender's region from claiming `range`. They may be merged
    /// without knowing it.
    pub(super) fn notify_overlapped(
        &mut self,
        message: &RaftMessage,
        range: &KeyRange,
        has_snapshot: bool,
    ) {
        let (by, version) = (
            message.get_region_id(),
            message.get_region_epoch().get_version(),
        );
        for region_id in self.meta.overlapping(by, range) {
            let step = Step::Overlapped {
                by,
                version,
                has_snapshot,
            };
            self.submit_merge_step(region_id, step);
        }
    }

    pub(super) fn receive_merge_notice(&mut self, message: &RaftMessage) {
        if let Some(peer) = self.wake_receiver(message) {
            peer.set_merged_into(message.get_merge_target().clone());
        }
    }

    /// Notes what the merge of a region needs after its round.
    pub(super) fn follow_up_merge(&mut self, region_id: u64) {
        let Some(peer) = self.peers.get_mut(&region_id) else {
            return;
        };
        if peer.take_merge_due() || peer.merge_source().awaited_index().is_some() {
            self.lifecycle.merges_due.insert(region_id);
        }
        if let Some(source_id) = peer.merge_target().take_merged_source() {
            self.submit_merge_step(source_id, Step::Taken);
        }
    }

    /// Advances the merges of this shard. Returns whether there was anything to do.
    pub(super) fn run_merges(&mut self, now: Instant) -> Result<bool> {
        let due = std::mem::take(&mut self.lifecycle.merges_due);
        for region_id in &due {
            self.advance_target(*region_id);
            self.advance_source(*region_id, now)?;
        }
        let tasks = std::mem::take(&mut self.lifecycle.merge_tasks);
        let has_work = !due.is_empty() || !tasks.is_empty();
        for task in tasks {
            self.run_merge_task(task, now)?;
        }
        Ok(has_work)
    }

    fn advance_target(&mut self, region_id: u64) {
        let Some(peer) = self.peers.get_mut(&region_id) else {
            return;
        };
        peer.request_snapshot_if_source_is_lost();

        let awaited = peer.merge_target().awaited_source().cloned();
        let catch_up = awaited
            .filter(|_| !peer.is_quarantined())
            .map(|request| (Box::new(peer.region().clone()), Box::new(request)));
        if peer.has_work() {
            self.wake(region_id);
        }
        if let Some((target, request)) = catch_up {
            self.submit_merge_step(
                request.get_source().get_id(),
                Step::CatchUp(target, request),
            );
        }
    }

    fn advance_source(&mut self, region_id: u64, now: Instant) -> Result<()> {
        let Some(peer) = self.peers.get_mut(&region_id) else {
            return Ok(());
        };
        if let Some(target) = peer.merge_source().merged_into().cloned() {
            if let Some(commit) = peer.freeze_for_merge(now) {
                self.meta.offer_merge_source(region_id, commit);
                self.wake(region_id);
                self.submit_merge_step(target.get_id(), Step::SourceReady(region_id));
                return Ok(());
            }
            return self.remove_if_useless(region_id, &target);
        }
        let state = peer.merge_state().filter(|_| !peer.is_quarantined());
        let Some(named) = state.map(|it| it.get_target().clone()) else {
            return Ok(());
        };
        let view = self.engine.snapshot();
        let local = states::region_state(&view, named.get_id())?.unwrap_or_default();
        if has_moved_on(&view, &named, local.get_region())? {
            peer.request_rollback(now);
            self.wake(region_id);
        } else if peer.merging_timeouts() >= MERGING_TIMEOUTS_MAX
            && self.meta.supports(Feature::CancelMerge)
        {
            let step = Step::Cancel(named.get_region_epoch().clone());
            self.submit_merge_step(named.get_id(), step);
        } else if local.get_region().region_epoch == named.region_epoch
            && let Some(request) = peer.commit_merge_request()
        {
            if rolls_back_without_proof() {
                peer.request_rollback(now);
                self.wake(region_id);
            }
            let step = Step::Commit(named.get_region_epoch().clone(), Box::new(request));
            self.submit_merge_step(named.get_id(), step);
        }
        Ok(())
    }

    /// Removes a merged source that its target has taken over, or never will.
    fn remove_if_useless(&mut self, region_id: u64, target: &Region) -> Result<()> {
        let view = self.engine.snapshot();
        let own = states::region_state(&view, region_id)?.unwrap_or_default();
        let local = states::region_state(&view, target.get_id())?;
        let version = |region: &Region| region.get_region_epoch().get_version();
        let can_take_over = local.is_some_and(|it| {
            it.get_state() != PeerState::Tombstone && version(it.get_region()) <= version(target)
        });
        if self.peers[&region_id].merge_source().is_frozen()
            && own.get_state() == PeerState::Tombstone
        {
            // `Step::Taken` follows once the target has the source's claim.
            return Ok(());
        }
        if !can_take_over {
            self.meta.forget_merge_source(region_id);
            self.destroy_stale_peer(region_id)?;
        }
        Ok(())
    }

    fn run_merge_task(
        &mut self,
        MergeTask { region_id, step }: MergeTask,
        now: Instant,
    ) -> Result<()> {
        // A recovery may fence a target before its source. Without the source, the target would
        // give up the rest of its log.
        if let Step::CatchUp(..) = step {
            self.load_old_copy(region_id, now)?;
        }

        let peer = self.peers.get_mut(&region_id);
        match (step, peer) {
            (Step::Commit(epoch, request), Some(peer)) if peer.is_leader() => {
                peer.propose_commit_merge(&epoch, *request, now);
            }
            (Step::Cancel(epoch), Some(peer)) => peer.cancel_merge(&epoch, now),
            (Step::CatchUp(target, request), peer) => {
                let target_id = target.get_id();
                let can_catch_up =
                    peer.is_some_and(|peer| peer.catch_up_for_merge(*target, &request, now));
                if !can_catch_up && !self.meta.is_splitting(region_id) {
                    self.submit_merge_step(target_id, Step::SourceLost(region_id));
                }
            }
            (Step::SourceReady(source_id), Some(peer)) => {
                peer.merge_target().source_ready(source_id);
            }
            (Step::SourceLost(source_id), Some(peer)) => peer.merge_source_lost(source_id, now),
            (Step::Taken, Some(_)) => self.remove_merged_peer(region_id),
            (
                Step::Overlapped {
                    by,
                    version,
                    has_snapshot,
                },
                Some(peer),
            ) => {
                let is_newer = version > peer.region().get_region_epoch().get_version();
                match peer.merge_source().merged_into().map(Region::get_id) {
                    None if is_newer => self
                        .output
                        .messages
                        .extend(stale_peer::checks_for_peers(peer)),
                    Some(target_id) if is_newer && (has_snapshot || target_id == by) => {
                        self.destroy_stale_peer(region_id)?;
                    }
                    _ => {}
                }
                return Ok(());
            }
            _ => return Ok(()),
        }
        self.wake(region_id);
        Ok(())
    }
}
