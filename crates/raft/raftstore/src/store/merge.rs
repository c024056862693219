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

use std::collections::BTreeSet;

use engine_traits::{KvEngine, Peekable};
use kvproto_messages::metapb::{Region, RegionEpoch};
use kvproto_messages::raft_cmdpb::CommitMergeRequest;
use kvproto_messages::raft_serverpb::{PeerState, RaftMessage, RegionLocalState};
use raft_log_engine::RaftLog;
use runtime::Instant;
use txn_types::KeyRange;

use super::stale_peer::{self, tombstone_message};
use super::{PeerTable, Shard};
use crate::epoch::is_older;
use crate::peer::Peer;
use crate::{Result, members, states};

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
    Overlapped(Overlap),
}

/// A region that cannot claim its range on this store.
#[derive(Clone, Copy, Debug)]
struct Overlap {
    region_id: u64,
    version: u64,
    need: Need,
}

/// What a region needs a range for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    /// An uninitialized peer, which would wait for a snapshot.
    NewPeer,
    Snapshot,
}

/// What the store must do for a region after a step of a merge.
pub(super) enum Action {
    None,
    /// Sends these stale peer checks: the region may be merged without knowing it.
    Send(Vec<RaftMessage>),
    /// Destroys the peer with its data, which no local target will take over.
    DestroySource,
    /// Removes the peer, whose data belongs to its target now.
    RemoveSource,
}

impl MergeTask {
    /// Returns the region whose shard executes the task.
    #[must_use]
    pub fn region_id(&self) -> u64 {
        self.region_id
    }

    /// Returns whether a target needs the region, its source, to catch up.
    pub(super) fn is_catch_up(&self) -> bool {
        matches!(self.step, Step::CatchUp(..))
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

/// Returns the local replica of a merge target, if it can take part in a merge.
pub(super) fn local_target(engine: &impl KvEngine, target_id: u64) -> Result<Option<Region>> {
    let state = states::region_state(engine, target_id)?;
    let normal = state.filter(|state| state.get_state() == PeerState::Normal);

    Ok(normal.map(|mut state| state.take_region()))
}

fn version_of(region: &Region) -> u64 {
    region.get_region_epoch().get_version()
}

pub(super) struct Merges {
    shard: Shard,
    /// The regions whose merges may be able to advance.
    due: BTreeSet<u64>,
    tasks: Vec<MergeTask>,
    for_other_shards: Vec<MergeTask>,
}

impl Merges {
    pub(super) fn new(shard: &Shard) -> Self {
        Merges {
            shard: shard.clone(),
            due: BTreeSet::new(),
            tasks: Vec::new(),
            for_other_shards: Vec::new(),
        }
    }

    fn submit(&mut self, region_id: u64, step: Step) {
        let task = MergeTask { region_id, step };

        if self.shard.owns(region_id) {
            self.tasks.push(task);
        } else {
            self.for_other_shards.push(task);
        }
    }

    /// Queues a task that another shard has passed on.
    pub(super) fn receive(&mut self, task: MergeTask) {
        assert!(self.shard.owns(task.region_id), "task of another shard");
        self.tasks.push(task);
    }

    pub(super) fn take_due(&mut self) -> BTreeSet<u64> {
        std::mem::take(&mut self.due)
    }

    pub(super) fn take_tasks(&mut self) -> Vec<MergeTask> {
        std::mem::take(&mut self.tasks)
    }

    pub(super) fn take_for_other_shards(&mut self) -> Vec<MergeTask> {
        std::mem::take(&mut self.for_other_shards)
    }

    /// Tells the regions that keep the region of `message` from claiming `range`. They may be
    /// merged without knowing it.
    pub(super) fn notify_overlapped(
        &mut self,
        message: &RaftMessage,
        range: &KeyRange,
        need: Need,
    ) {
        let overlap = Overlap {
            region_id: message.get_region_id(),
            version: message.get_region_epoch().get_version(),
            need,
        };

        for region_id in self.shard.meta().overlapping(overlap.region_id, range) {
            self.submit(region_id, Step::Overlapped(overlap));
        }
    }

    /// Notes what the merge of a region needs after its round.
    pub(super) fn follow_up(&mut self, peer: &mut Peer<impl RaftLog>) {
        if peer.take_merge_due() || peer.merge_source().awaited_index().is_some() {
            self.due.insert(peer.region().get_id());
        }

        if let Some(source_id) = peer.merge_target().take_merged_source() {
            self.submit(source_id, Step::Taken);
        }
    }

    /// Advances a region as the target of a merge.
    pub(super) fn advance_target(&mut self, region_id: u64, peers: &mut PeerTable<impl RaftLog>) {
        let Some(peer) = peers.get_mut(region_id) else {
            return;
        };
        peer.request_snapshot_if_source_is_lost();

        if !peer.is_quarantined()
            && let Some(request) = peer.merge_target().awaited_source().cloned()
        {
            let source_id = request.get_source().get_id();
            let target = Box::new(peer.region().clone());
            self.submit(source_id, Step::CatchUp(target, Box::new(request)));
        }

        if peer.has_work() {
            peers.wake(region_id);
        }
    }

    /// Advances a region as the source of a merge.
    pub(super) fn advance_source(
        &mut self,
        region_id: u64,
        peers: &mut PeerTable<impl RaftLog>,
        engine: &impl KvEngine,
        now: Instant,
    ) -> Result<Action> {
        let Some(peer) = peers.get_mut(region_id) else {
            return Ok(Action::None);
        };

        let Some(target) = peer.merge_source().merged_into().cloned() else {
            if self.advance_prepared(peer, engine, now)? {
                peers.wake(region_id);
            }
            return Ok(Action::None);
        };

        let Some(commit) = peer.freeze_for_merge(now) else {
            return self.destroy_if_useless(peer, &target, engine);
        };

        self.shard.meta().offer_merge_source(region_id, commit);
        self.submit(target.get_id(), Step::SourceReady(region_id));
        peers.wake(region_id);
        Ok(Action::None)
    }

    /// Asks the local target to commit or to cancel a prepared merge. Returns `true` if `source`
    /// has requested the rollback instead.
    fn advance_prepared(
        &mut self,
        source: &mut Peer<impl RaftLog>,
        engine: &impl KvEngine,
        now: Instant,
    ) -> Result<bool> {
        let merge = source.merge_state().filter(|_| !source.is_quarantined());
        let Some(named) = merge.map(|merge| merge.get_target().clone()) else {
            return Ok(false);
        };

        let view = engine.snapshot();
        let local = states::region_state(&view, named.get_id())?.unwrap_or_default();
        if has_moved_on(&view, &named, local.get_region())? {
            source.request_rollback(now);
            return Ok(true);
        }

        let epoch = named.get_region_epoch().clone();
        if source.merging_timeouts() >= MERGING_TIMEOUTS_MAX
            && !self.shard.meta().may_have_tikv_store()
        {
            self.submit(named.get_id(), Step::Cancel(epoch));
        } else if local.get_region().region_epoch == named.region_epoch
            && let Some(request) = source.commit_merge_request()
        {
            self.submit(named.get_id(), Step::Commit(epoch, Box::new(request)));

            if rolls_back_without_proof() {
                source.request_rollback(now);
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Decides on a merged source that cannot be offered: it goes if its target will never take it.
    fn destroy_if_useless(
        &self,
        source: &Peer<impl RaftLog>,
        target: &Region,
        engine: &impl KvEngine,
    ) -> Result<Action> {
        let source_id = source.region().get_id();

        let view = engine.snapshot();
        let source_state = states::region_state(&view, source_id)?.unwrap_or_default();
        let target_state = states::region_state(&view, target.get_id())?;

        // `Step::Taken` follows once the target has the source's claim.
        let is_taken =
            source.merge_source().is_frozen() && source_state.get_state() == PeerState::Tombstone;
        let can_be_taken = target_state.is_some_and(|state| {
            state.get_state() != PeerState::Tombstone
                && version_of(state.get_region()) <= version_of(target)
        });
        if is_taken || can_be_taken {
            return Ok(Action::None);
        }

        self.shard.meta().forget_merge_source(source_id);
        Ok(Action::DestroySource)
    }

    pub(super) fn run_task(
        &mut self,
        task: MergeTask,
        peers: &mut PeerTable<impl RaftLog>,
        now: Instant,
    ) -> Action {
        let MergeTask { region_id, step } = task;

        match (step, peers.get_mut(region_id)) {
            (Step::Commit(epoch, request), Some(target)) if target.is_leader() => {
                target.propose_commit_merge(&epoch, *request, now);
            }
            (Step::Cancel(epoch), Some(target)) => target.cancel_merge(&epoch, now),
            (Step::CatchUp(target, request), source) => {
                let target_id = target.get_id();
                let can_catch_up =
                    source.is_some_and(|source| source.catch_up_for_merge(*target, &request, now));

                if !can_catch_up && !self.shard.meta().is_splitting(region_id) {
                    self.submit(target_id, Step::SourceLost(region_id));
                }
            }
            (Step::SourceReady(source_id), Some(target)) => {
                target.merge_target().source_ready(source_id);
            }
            (Step::SourceLost(source_id), Some(target)) => target.merge_source_lost(source_id, now),
            (Step::Taken, Some(_)) => return Action::RemoveSource,
            (Step::Overlapped(overlap), Some(peer)) => return make_way(peer, overlap),
            _ => return Action::None,
        }

        peers.wake(region_id);
        Action::None
    }
}

/// Decides what `peer` does about a region that needs its range.
fn make_way(peer: &Peer<impl RaftLog>, overlap: Overlap) -> Action {
    if overlap.version <= version_of(peer.region()) {
        return Action::None;
    }

    match peer.merge_source().merged_into() {
        None => Action::Send(stale_peer::checks_for_peers(peer)),
        Some(target) if overlap.need == Need::Snapshot || target.get_id() == overlap.region_id => {
            Action::DestroySource
        }
        Some(_) => Action::None,
    }
}
