//! The propose path: the checks on a command, their order, and the callbacks that follow.
//!
//! A proposed write must not be rejected at apply time, because the caller may already act on the
//! `proposed` callback. So while a change of the region's range is in flight, writes are held, and
//! they are checked again after it is applied. A new leader does not know what its predecessor
//! proposed until it has applied an entry of its own term. Until then it calls no early callbacks
//! and rejects admin commands.

use fail::fail_point;
use kv::region_check::PeerState;
use kv::region_error;
use kvproto::eraftpb::{ConfChange, ConfChangeSingle, ConfChangeTransition, ConfChangeV2};
use kvproto::raft_cmdpb::{
    AdminCmdType, AdminRequest, CmdType, RaftCmdRequest, RaftRequestHeader, Request,
};
use protobuf::Message;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Peer;
use super::proposal_batch::size_of;
use super::proposals::Proposal;
use crate::apply::{changes_of, check_write_request, flags, split_region};
use crate::command::{AdminCommand, ReadCommand, Rejection, Reply, RequestContext, WriteCommand};
use crate::epoch::EpochCheck;
use crate::log::Position;
use crate::rejections;

/// Upper bound of an entry's overhead beyond keys and values: header, tags and lengths.
const ENTRY_OVERHEAD_BYTES: usize = 256;
/// Upper bound of the overhead of each request in an entry.
const REQUEST_BYTES: usize = 32;

type Checked = Result<(), Rejection>;

impl<L: RaftLog> Peer<L> {
    /// Adds a write to the batch that is proposed when the next round begins.
    pub fn write(&mut self, command: WriteCommand, now: Instant) {
        match self.proposals.changing.is_some() || self.is_preparing_merge() {
            true => self.proposals.held.push(command),
            false => self.add_to_batch(command, now),
        }
    }

    pub(super) fn add_to_batch(&mut self, mut command: WriteCommand, now: Instant) {
        if let Err(error) = self.check_write(&mut command, now) {
            command.reply.finish(Err(error));
            return;
        }
        let header = self.header(&command);
        let bytes = size_of(&command.requests) + REQUEST_BYTES * command.requests.len();
        let config = &self.context.config;
        let limit = config
            .shared_entry_max_bytes
            .min(config.entry_max_bytes - ENTRY_OVERHEAD_BYTES);
        if !self.proposals.batch.takes(&header, bytes, limit) {
            self.propose_batch(now);
        }
        self.proposals
            .batch
            .push(header, command.requests, bytes, command.reply);
    }

    /// Proposes an admin command.
    pub fn administer(&mut self, command: AdminCommand, now: Instant) {
        self.propose_batch(now);
        match self.check_admin(&command.envelope, &command.request, now) {
            Ok(()) => self.propose_admin(command.request, command.reply, now),
            Err(error) => command.reply.finish(Err(error)),
        }
    }

    /// Proposes an admin command that was checked against the current epoch.
    pub(super) fn propose_admin(
        &mut self,
        request: AdminRequest,
        reply: Box<dyn Reply>,
        now: Instant,
    ) {
        self.propose_batch(now);
        let kind = request.get_cmd_type();
        let mut command = RaftCmdRequest::default();
        let header = command.mut_header();
        header.set_region_id(self.region().get_id());
        header.set_peer(self.me.clone());
        header.set_region_epoch(self.region().get_region_epoch().clone());
        command.set_admin_request(request);
        let changes_range = EpochCheck::by(kind).version;
        let at = match kind {
            AdminCmdType::ChangePeer | AdminCmdType::ChangePeerV2 => {
                self.propose_conf_change(&command, reply, now)
            }
            _ => self.propose(&command, vec![reply], now),
        };
        if changes_range {
            self.proposals.changing = at;
            if at.is_some() {
                self.lease.suspend();
            }
            // Broadcast the commit at once instead of with the next entry or heartbeat: until the
            // followers have applied the split, the new region has no voters to elect its leader.
            self.raft.skip_bcast_commit(at.is_none());
        }
    }

    /// Serves a linearizable read: at once under the lease, otherwise through read index.
    pub fn read(&mut self, read: ReadCommand, now: Instant) {
        let mut checked = self.check_request_context(&read.envelope, now);
        if checked.is_ok() {
            checked = self.check_read(&read);
        }
        if let Err(error) = checked {
            (read.reply)(Err(error));
            return;
        }
        if self.has_own_entry_applied() && self.lease.holds(now) {
            let view = self.view();
            (read.reply)(Ok(view));
        } else {
            self.reads.enqueue(read);
        }
    }

    /// Requests a renewal of the lease if it expires before `time`. Readers call this when the
    /// lease is about to expire.
    pub fn renew_lease(&mut self, time: Instant) {
        if self.is_leader() && self.lease.ends_before(time) {
            self.reads.renew_lease();
        }
    }

    /// Resubmits the writes held for a range change, which has been applied or never will be.
    pub(super) fn release_held(&mut self, now: Instant) {
        if self.proposals.changing.take().is_some() {
            self.lease.resume();
            self.supporters_changed();
            self.raft.skip_bcast_commit(true);
            self.resubmit_held(now);
        }
    }

    pub(super) fn resubmit_held(&mut self, now: Instant) {
        for command in std::mem::take(&mut self.proposals.held) {
            self.write(command, now);
        }
    }

    pub(super) fn propose_batch(&mut self, now: Instant) {
        if !self.proposals.batch.is_empty() {
            let (command, replies) = self.proposals.batch.take();
            self.propose(&command, replies, now);
        }
    }

    /// Returns the header of a command that changes data.
    pub(super) fn data_header(&self) -> RaftRequestHeader {
        let mut header = RaftRequestHeader::default();
        header.set_region_id(self.region().get_id());
        header.set_peer(self.me.clone());
        header.set_region_epoch(self.region().get_region_epoch().clone());
        header.set_term(self.term());
        header
    }

    fn header(&self, command: &WriteCommand) -> RaftRequestHeader {
        let mut header = self.data_header();
        let mut header_flags = 0;
        if command.one_pc {
            header_flags |= flags::ONE_PC;
        }
        if command.envelope.flashback {
            header_flags |= flags::FLASHBACK;
        }
        header.set_flags(header_flags);
        header
    }

    /// Proposes an admin command of the store itself, which is valid in any epoch.
    pub(super) fn propose_own(&mut self, request: AdminRequest, now: Instant) -> Option<Position> {
        let mut command = RaftCmdRequest::default();
        command.mut_header().set_region_id(self.region().get_id());
        command.mut_header().set_peer(self.me.clone());
        command.set_admin_request(request);
        self.propose(&command, Vec::new(), now)
    }

    pub(super) fn propose(
        &mut self,
        command: &RaftCmdRequest,
        replies: Vec<Box<dyn Reply>>,
        now: Instant,
    ) -> Option<Position> {
        let bytes = command.write_to_bytes();
        let proposed = bytes.map_err(|error| error.to_string()).and_then(|data| {
            match data.len() > self.context.config.entry_max_bytes {
                true => Err(format!("an entry of {} bytes is too large", data.len())),
                // The peer may have stepped down since the command was checked. raft-rs would
                // forward the proposal, and the last local entry, which is the new leader's, would
                // be mistaken for it.
                false if !self.is_leader() => Err("the peer is no longer leader".to_owned()),
                false => self
                    .propose_within_windows(data)
                    .map_err(|error| error.to_string()),
            }
        });
        self.proposed(proposed, replies, now)
    }

    fn propose_conf_change(
        &mut self,
        command: &RaftCmdRequest,
        reply: Box<dyn Reply>,
        now: Instant,
    ) -> Option<Position> {
        let changes = changes_of(command);
        let context = match command.write_to_bytes() {
            Ok(bytes) => bytes,
            Err(error) => return self.proposed(Err(error.to_string()), vec![reply], now),
        };
        let proposed = if command.get_admin_request().has_change_peer() {
            let mut change = ConfChange::default();
            change.set_change_type(changes[0].get_change_type());
            change.node_id = changes[0].get_peer().get_id();
            change.context = context.into();
            self.raft.propose_conf_change(Vec::new(), change)
        } else {
            let mut change = ConfChangeV2::default();
            if changes.len() > 1 {
                change.set_transition(ConfChangeTransition::Explicit);
            }
            let singles = changes.iter().map(|wanted| {
                let mut single = ConfChangeSingle::default();
                single.set_change_type(wanted.get_change_type());
                single.node_id = wanted.get_peer().get_id();
                single
            });
            change.set_changes(singles.collect());
            change.context = context.into();
            self.raft.propose_conf_change(Vec::new(), change)
        };
        self.proposed(
            proposed.map_err(|error| error.to_string()),
            vec![reply],
            now,
        )
    }

    fn proposed(
        &mut self,
        proposed: Result<(), String>,
        mut replies: Vec<Box<dyn Reply>>,
        began: Instant,
    ) -> Option<Position> {
        if let Err(what) = proposed {
            // raft-rs drops proposals during a leader transfer. The client retries with the next
            // leader.
            let region_id = self.region().get_id();
            tracing::debug!(region_id, error = what, "proposal dropped");
            let error: Rejection = region_error::not_leader(region_id, None).into();
            for reply in replies {
                reply.finish(Err(error.clone()));
            }
            return None;
        }
        fail_point!("raftstore_answered_when_proposed", |_| {
            let pending = replies.drain(..);
            pending.for_each(|reply| reply.finish(Ok(crate::command::Done::Written)));
            None
        });
        assert!(self.is_leader(), "only a leader's proposal has a log index");
        let at = Position {
            index: self.raft.raft.raft_log.last_index(),
            term: self.term(),
        };
        let certain = self.has_own_entry_applied();
        if certain {
            replies.iter_mut().for_each(|reply| reply.proposed());
        }
        self.proposals.push(Proposal {
            at,
            began,
            certain,
            replies,
        });
        Some(at)
    }

    /// Returns the local region state against which requests are checked.
    pub(super) fn state(&self) -> PeerState<'_> {
        PeerState {
            region: self.region(),
            store_id: self.context.store_id,
            peer_id: self.me.get_id(),
            leader: self.leader(),
            term: self.term(),
        }
    }

    /// Runs the checks that reads and writes have in common.
    pub(super) fn check_request_context(&self, context: &RequestContext, now: Instant) -> Checked {
        check_deadline(context, now)?;
        let state = self.state();
        state.check_context(&context.ctx).map_err(rejections::of)?;
        let is_stale = |term| term != self.term() || self.proposals.undetermined_in(term).is_some();
        if context.decided_in.is_some_and(|term| is_stale(term.get())) {
            return Err(region_error::stale_command().into());
        }
        Ok(())
    }

    fn check_write(&self, command: &mut WriteCommand, now: Instant) -> Checked {
        self.check_request_context(&command.envelope, now)?;
        self.check_not_merging()?;
        let region = self.region();
        let region_id = region.get_id();
        match (command.envelope.flashback, region.get_is_in_flashback()) {
            (false, true) => {
                let start_ts = region.get_flashback_start_ts();
                return Err(region_error::flashback_in_progress(region_id, start_ts).into());
            }
            (true, false) => return Err(region_error::flashback_not_prepared(region_id).into()),
            (true, true) | (false, false) => {}
        }
        for request in &mut command.requests {
            self.check_request(request)?;
        }
        let bytes = size_of(&command.requests)
            + REQUEST_BYTES * command.requests.len()
            + ENTRY_OVERHEAD_BYTES;
        if bytes > self.context.config.entry_max_bytes {
            return Err(region_error::raft_entry_too_large(region_id, bytes as u64).into());
        }
        Ok(())
    }

    /// Checks that the keys are in the region. An unbounded range is clamped to the region's end
    /// key.
    fn check_request(&self, request: &mut Request) -> Checked {
        let region = self.region();
        if request.get_cmd_type() == CmdType::DeleteRange
            && request.get_delete_range().get_end_key().is_empty()
        {
            let end = region.get_end_key().to_vec();
            request.mut_delete_range().set_end_key(end);
        }
        check_write_request(region, request)
    }

    /// During a flashback, admits only the flashback's own reads and reads at older timestamps. The
    /// prepare phase reads before the flashback begins.
    pub(super) fn check_read(&self, read: &ReadCommand) -> Checked {
        let region = self.region();
        // The region may have been split while the read waited.
        self.state()
            .check_state(&read.envelope.ctx)
            .map_err(rejections::of)?;
        self.check_not_merging()?;
        let flashback = region.get_flashback_start_ts();
        let older = read.start_ts != 0 && read.start_ts < flashback;
        if region.get_is_in_flashback() && !read.envelope.flashback && !older {
            let region_id = region.get_id();
            return Err(region_error::flashback_in_progress(region_id, flashback).into());
        }
        Ok(())
    }

    /// The source of a merge serves nothing: its target may already own the range elsewhere.
    pub(super) fn check_not_merging(&self) -> Checked {
        match self.is_merging() {
            true => Err(region_error::proposal_in_merging_mode(self.region().get_id()).into()),
            false => Ok(()),
        }
    }

    /// Runs the checks that all admin commands have in common.
    pub(super) fn check_admin_context(
        &self,
        context: &RequestContext,
        kind: AdminCmdType,
        now: Instant,
    ) -> Checked {
        check_deadline(context, now)?;
        let state = self.state();
        let checked = state.check_peer(&context.ctx);
        checked
            .and_then(|()| state.check_leader())
            .map_err(rejections::of)?;
        let region = self.region();
        let epoch = context.ctx.get_region_epoch();
        if !EpochCheck::by(kind).holds(epoch, region) {
            let current = vec![region.clone()];
            return Err(region_error::epoch_not_match(Some(epoch), current).into());
        }
        let reject = |what: &str| Err(rejections::invalid(region.get_id(), what));
        if !self.has_own_entry_applied() {
            return reject("the leader has not applied an entry of its term yet");
        }
        let is_changing = self.proposals.changing.is_some() || self.is_preparing_merge();
        if is_changing && EpochCheck::by(kind) != EpochCheck::by(AdminCmdType::CompactLog) {
            return reject("a split, merge or flashback command is in flight");
        }
        match self.is_merging() && kind != AdminCmdType::RollbackMerge {
            true => Err(region_error::proposal_in_merging_mode(region.get_id()).into()),
            false => Ok(()),
        }
    }

    fn check_admin(
        &self,
        context: &RequestContext,
        request: &AdminRequest,
        now: Instant,
    ) -> Checked {
        let (kind, region) = (request.get_cmd_type(), self.region());
        self.check_admin_context(context, kind, now)?;
        let impossible = match kind {
            AdminCmdType::CompactLog
            | AdminCmdType::PrepareFlashback
            | AdminCmdType::FinishFlashback => None,
            _ if region.get_is_in_flashback() => {
                let start_ts = region.get_flashback_start_ts();
                let error = region_error::flashback_in_progress(region.get_id(), start_ts);
                return Err(error.into());
            }
            AdminCmdType::BatchSplit => split_region(region, request.get_splits()).err(),
            AdminCmdType::ChangePeer => {
                self.check_conf_change(std::slice::from_ref(request.get_change_peer()))
            }
            AdminCmdType::ChangePeerV2 => {
                self.check_conf_change(request.get_change_peer_v2().get_changes())
            }
            other => Some(format!("{other:?} is not supported")),
        };
        match impossible {
            Some(what) => Err(rejections::invalid(region.get_id(), what)),
            None => Ok(()),
        }
    }
}

fn check_deadline(context: &RequestContext, now: Instant) -> Checked {
    match context.deadline {
        Some(deadline) if deadline <= now => {
            Err(region_error::server_is_busy("deadline is exceeded").into())
        }
        _ => Ok(()),
    }
}
