//! The first step of a merge, on the source's leader.
//!
//! New writes are held until every replica has the whole log and the leader has applied it. Only
//! then are the in-memory locks written, so that they overwrite no write that was in flight, and
//! the wait repeats. So `PrepareMerge` is the only entry that a replica can lack.

use fail::fail_point;
use kv::region_error;
use kvproto::metapb::Region;
use kvproto::raft_cmdpb::{AdminCmdType, Request};
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::{Peer, Repeated};
use crate::apply::precedes;
use crate::command::{AdminCommand, Rejection, WriteCommand};
use crate::{Feature, members, rejections};

/// A merge does not start while a replica lacks more entries than this.
const LOG_GAP_MAX: u64 = 64;
/// The merge is given up at this tick, and the held writes continue.
const TICKS_MAX: usize = 2;

/// Stops new in-memory locks of a region, and returns the writes that persist the existing ones.
pub type TakeLocks = Box<dyn FnOnce() -> Vec<Request> + Send>;

pub(super) struct Preparing {
    command: AdminCommand,
    take_locks: Option<TakeLocks>,
    term: u64,
    ticks: usize,
}

impl Preparing {
    pub(super) fn tick(&mut self) {
        self.ticks += 1;
    }
}

/// Returns why `source` cannot be merged into `target`, judging by their metadata.
fn mismatch(source: &Region, target: &Region) -> Option<&'static str> {
    let has_twin = |peer: &kvproto::metapb::Peer| {
        let twin = members::on_store(target, peer.get_store_id());
        twin.is_some_and(|twin| twin.get_role() == peer.get_role())
    };
    let peers = source.get_peers();
    if !precedes(source, target) && !precedes(target, source) {
        Some("the regions are not adjacent")
    } else if members::is_joint(source) || members::is_joint(target) {
        Some("a region is in a joint state")
    } else if peers.len() != target.get_peers().len() || !peers.iter().all(has_twin) {
        Some("the regions are not on the same stores with the same roles")
    } else if source.get_is_in_flashback() || target.get_is_in_flashback() {
        Some("a region is in flashback")
    } else {
        None
    }
}

impl<L: RaftLog> Peer<L> {
    /// Starts a merge. `target` is this store's state of the target, if it can take part.
    pub(crate) fn prepare_merge(
        &mut self,
        mut command: AdminCommand,
        (target, take_locks): (Option<Region>, TakeLocks),
        now: Instant,
    ) {
        self.propose_batch(now);
        let checked = self.check_admin_context(&command.envelope, AdminCmdType::PrepareMerge, now);
        let wanted = command.request.mut_prepare_merge().mut_target();
        match checked.and_then(|()| self.check_merge(wanted, target)) {
            Ok(target) => *wanted = target,
            Err(error) => return command.reply.finish(Err(error)),
        }
        self.merge_mut().preparing = Some(Preparing {
            command,
            take_locks: Some(take_locks),
            term: self.term(),
            ticks: 0,
        });
    }

    fn check_merge(&self, wanted: &Region, local: Option<Region>) -> Result<Region, Rejection> {
        let reject = |what: &str| {
            let what = format!("cannot merge into region {}: {what}", wanted.get_id());
            Err(rejections::invalid(self.region().get_id(), what))
        };
        if !self.supports(Feature::Merge) {
            return reject("not all stores support merges: finish the upgrade first");
        }
        if let Some(what) = mismatch(self.region(), wanted) {
            return reject(what);
        }
        let Some(target) = local.filter(|it| it.region_epoch == wanted.region_epoch) else {
            return reject("this store has the target in another state");
        };
        if let Some(what) = mismatch(self.region(), &target) {
            return reject(what);
        }
        let (raft, truncated) = (&self.raft.raft, self.raft.store().truncated().index);
        if raft.has_pending_conf() || raft.lead_transferee.is_some() {
            return reject("a conf change or a leader transfer is pending");
        }
        let least = truncated.max(raft.raft_log.last_index().saturating_sub(LOG_GAP_MAX));
        let is_down =
            |id: u64| id != raft.id && (self.is_silent(id) || self.is_on_silent_store(id));
        match raft
            .prs()
            .iter()
            .any(|(id, it)| it.matched < least || is_down(*id))
        {
            true => reject("a replica is down or lags behind"),
            false => Ok(target),
        }
    }

    pub(in crate::peer) fn is_preparing_merge(&self) -> bool {
        self.merge.as_ref().is_some_and(|it| it.preparing.is_some())
    }

    pub(in crate::peer) fn abort_prepare_merge(&mut self, error: &Rejection) {
        if let Some(preparing) = self.merge.as_mut().and_then(|it| it.preparing.take()) {
            preparing.command.reply.finish(Err(error.clone()));
        }
    }

    /// Takes the next step after a round, if there is one.
    pub(in crate::peer) fn continue_prepare_merge(&mut self, now: Instant) {
        let Some(mut preparing) = self.merge.as_mut().and_then(|it| it.preparing.take()) else {
            return;
        };
        let region_id = self.region().get_id();
        if !self.is_leader() || self.term() != preparing.term {
            let error = region_error::not_leader(region_id, self.leader());
            preparing.command.reply.finish(Err(error.into()));
        } else if preparing.ticks >= TICKS_MAX {
            let error = rejections::invalid(region_id, "cannot merge: a replica lags behind");
            preparing.command.reply.finish(Err(error));
        } else if !self.is_log_everywhere() || self.write_locks(&mut preparing, now) {
            self.merge_mut().preparing = Some(preparing);
            return;
        } else {
            let AdminCommand {
                mut request, reply, ..
            } = preparing.command;
            let index = self.raft.raft.raft_log.last_index() + 1;
            request.mut_prepare_merge().set_min_index(index);
            self.propose_admin(request, reply, now);
        }
        self.resubmit_held(now);
    }

    fn is_log_everywhere(&self) -> bool {
        let raft = &self.raft.raft;
        let last = raft.raft_log.last_index();
        let is_applied = self.apply.applied().index == last && self.proposals.batch.is_empty();
        fail_point!("raftstore_merge_without_learners", |_| {
            let mut voters = raft
                .prs()
                .iter()
                .filter(|(id, _)| raft.prs().conf().voters().contains(**id));
            is_applied && voters.all(|(_, it)| it.matched == last)
        });
        is_applied && raft.prs().iter().all(|(_, it)| it.matched == last)
    }

    /// Proposes the in-memory locks, unless that was done. Returns whether there were any.
    fn write_locks(&mut self, preparing: &mut Preparing, now: Instant) -> bool {
        let requests = preparing.take_locks.take().map_or_else(Vec::new, |it| it());
        if requests.is_empty() {
            return false;
        }
        let command = WriteCommand {
            envelope: preparing.command.envelope.clone(),
            requests,
            one_pc: false,
            // A lost lock fails its transaction's prewrite, and corrupts nothing.
            reply: Box::new(Repeated),
        };
        self.add_to_batch(command, now);
        true
    }
}
