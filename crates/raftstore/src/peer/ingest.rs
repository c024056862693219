//! SST ingest on a peer: the proposal, and a replica that cannot apply the entry.
//!
//! The client stages a copy of each file on every replica, and the entry only names the files. A
//! replica without a copy can neither reject the entry, which the others accept, nor skip it. It
//! stops applying, steps down, and requests a snapshot. The leader had the files when it proposed,
//! so at least one replica can apply the entry.

use kv::region_error;
use kvproto::raft_cmdpb::{CmdType, RaftCmdRequest, Request};
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Peer;
use crate::apply::{IngestStall, check_sst};
use crate::command::{Done, IngestCommand, Rejection, Reply};
use crate::output::{Event, Output};
use crate::staged::Reservation;
use crate::{Feature, SstId, rejections};

/// Keeps the files reserved until the outcome is known. It calls no early callbacks, because a conf
/// change in flight can still cause a rejection.
struct IngestReply {
    reply: Box<dyn Reply>,
    reservation: Reservation,
}

impl Reply for IngestReply {
    fn finish(self: Box<Self>, outcome: Result<Done, Rejection>) {
        drop(self.reservation);
        self.reply.finish(outcome);
    }

    fn needs_outcome(&self) -> bool {
        true
    }
}

impl<L: RaftLog> Peer<L> {
    /// Proposes the ingest of staged SSTs as an entry of its own.
    pub fn ingest(&mut self, command: IngestCommand, now: Instant) {
        self.propose_batch(now);
        let reservation = match self.check_ingest(&command, now) {
            Ok(reservation) => reservation,
            Err(error) => return command.reply.finish(Err(error)),
        };
        let mut proposal = RaftCmdRequest::default();
        proposal.set_header(self.data_header());
        for sst in command.ssts {
            let mut request = Request::default();
            request.set_cmd_type(CmdType::IngestSST);
            request.mut_ingest_sst().set_sst(sst);
            proposal.mut_requests().push(request);
        }
        let reply = command.reply;
        self.propose(
            &proposal,
            vec![Box::new(IngestReply { reply, reservation })],
            now,
        );
    }

    fn check_ingest(
        &self,
        command: &IngestCommand,
        now: Instant,
    ) -> Result<Reservation, Rejection> {
        self.check_request_context(&command.envelope, now)?;
        self.check_not_merging()?;
        let (region, region_id) = (self.region(), self.region().get_id());
        if region.get_is_in_flashback() {
            let start_ts = region.get_flashback_start_ts();
            return Err(region_error::flashback_in_progress(region_id, start_ts).into());
        }
        let staged = self.meta().and_then(|it| it.staged_ssts());
        let Some(staged) = staged.filter(|_| self.supports(Feature::Ingest)) else {
            let what = "not all stores support SST ingest yet; finish the upgrade";
            return Err(rejections::invalid(region_id, what));
        };
        if command.ssts.is_empty() {
            return Err(rejections::invalid(region_id, "no SST to ingest"));
        }
        // An earlier leader may have proposed the same files.
        let is_changing = self.proposals.changing.is_some() || self.is_preparing_merge();
        if !self.has_own_entry_applied() || is_changing {
            return Err(
                region_error::server_is_busy("the region or its leader is changing").into(),
            );
        }
        let ids = command.ssts.iter().map(|sst| check_sst(region, sst));
        staged.reserve(ids.collect::<Result<_, _>>()?)
    }

    /// Handles an ingest whose apply state is synced.
    pub(super) fn ingested(&self, ids: &[SstId], output: &mut Output) {
        if let Some(staged) = self.meta().and_then(|it| it.staged_ssts()) {
            ids.iter().for_each(|id| staged.remove(id));
        }
        if self.is_leader() {
            let region_id = self.region().get_id();
            output.events.push(Event::CaughtUp { region_id });
        }
    }

    /// Stops apply before an ingest.
    pub(super) fn stall_ingest(&mut self, stall: IngestStall, now: Instant) {
        if let IngestStall::MissingSst(error) = &stall {
            let region_id = self.region().get_id();
            tracing::warn!(
                region_id,
                error,
                "failed to ingest an SST, requesting a snapshot"
            );
            self.unapplied.discard_waiting();
            self.step_down(now);
        }
        self.unapplied.ingest_stall = Some(Box::new(stall));
    }

    /// Returns whether the peer has given up on its log, because it lacks a staged SST.
    pub(super) fn lacks_sst(&self) -> bool {
        let stall = self.unapplied.ingest_stall.as_deref();
        matches!(stall, Some(IngestStall::MissingSst(_)))
    }

    /// Retries an ingest after a full disk, or the request for a snapshot.
    pub(super) fn tick_ingest(&mut self) {
        if !self.lacks_sst() {
            self.unapplied.ingest_stall = None;
        } else if self.takes_snapshot() {
            // raft-rs rejects this without a leader, or if it has asked already.
            let _ = self.raft.request_snapshot();
        }
    }
}
