//! The second half of a round: the effects of applied entries on the peer and on its callers.

use kv::region_error;
use kvproto::eraftpb::ConfChangeV2;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Peer;
use crate::apply::{AppliedEntry, Outcome};
use crate::command::{Done, ReadView, Rejection};
use crate::log::Position;
use crate::observer::AppliedCommand;
use crate::output::{Event, Output};

impl<L: RaftLog> Peer<L> {
    /// Ends the round after its changes are in the engine. Returns whether the peer needs another
    /// round at once.
    pub(crate) fn end_round(&mut self, now: Instant, output: &mut Output) -> bool {
        // The safe timestamp relies on an index that covers every acknowledged write.
        if self.is_changing_region() {
            self.reads.applied.revoke();
        }
        self.publish_applied_index();
        if std::mem::take(&mut self.incoming.is_restored) {
            self.region_changed(output);
        }
        for entry in std::mem::take(&mut self.unapplied.applied) {
            self.entry_applied(entry, now, output);
        }
        if !self.is_restoring()
            && let Some(what) = self.raft.mut_store().take_damage()
        {
            self.quarantine(what);
        }
        if self.apply.is_removed() {
            self.flush_outbox(output);
            self.leave(output);
            return false;
        }
        if self.is_quarantined() {
            self.announce_quarantine(output);
        } else if !self.is_restoring() {
            self.raft.advance_apply_to(self.apply.applied().index);
            if self.has_own_entry_applied() {
                self.serve_reads();
            }
            self.serve_follower_reads();
            self.continue_prepare_merge(now);
            if self
                .proposals
                .changing
                .is_some_and(|it| self.is_settled(it))
            {
                self.release_held(now);
            }
            self.update_lease_basis();
            self.notice_caught_up(output);
            self.release_acknowledged();
            self.set_election_timeout();
        }
        self.charge_backlog();
        self.flush_outbox(output);
        self.has_work()
    }

    /// Returns whether the region metadata is newer than the last `Event::RegionChanged`.
    fn is_changing_region(&self) -> bool {
        let mut applied = self.unapplied.applied.iter();
        self.incoming.is_restored || applied.any(AppliedEntry::changes_region)
    }

    pub(super) fn publish_applied_index(&mut self) {
        let is_intact = !self.is_quarantined() && !self.is_restoring() && !self.role.is_fenced;
        if is_intact && !self.apply.is_removed() {
            self.reads.applied.set(self.apply.applied().index);
        }
    }

    fn entry_applied(&mut self, entry: AppliedEntry, now: Instant, output: &mut Output) {
        let AppliedEntry {
            at,
            outcome,
            command,
        } = entry;
        let observer = self.meta().and_then(|meta| meta.observer.get());
        if let Some((observer, command)) = observer.zip(command) {
            observer.applied(&AppliedCommand {
                region: self.region(),
                index: at.index,
                term: at.term,
                command: &command,
            });
        }
        // A split or a merge has changed other regions, whatever has become of this one.
        let affects_others = matches!(outcome, Outcome::Split { .. } | Outcome::Merged { .. });
        if self.is_quarantined() && !affects_others {
            return;
        }
        let result = self.take_effect(at, outcome, now, output);
        if let Some(proposal) = self.proposals.applied(at) {
            if at.term == self.term() && self.is_leader() {
                self.lease.renew(proposal.began);
            }
            proposal.finish(&result);
        }
    }

    fn take_effect(
        &mut self,
        at: Position,
        outcome: Outcome,
        now: Instant,
        output: &mut Output,
    ) -> Result<Done, Rejection> {
        let region_id = self.region().get_id();
        match outcome {
            Outcome::Done => {}
            Outcome::Rejected(error) => return Err(error),
            Outcome::ConfChange { change, removed } => {
                self.notify_removed_peers(removed);
                self.conf_changed(&change, output);
                return Ok(Done::Regions(vec![self.region().clone()]));
            }
            Outcome::Split { parts, created } => {
                self.lease
                    .split(self.region().get_region_epoch().get_version());
                self.region_changed(output);
                output.events.push(Event::Split {
                    region_id,
                    parts: parts.clone(),
                    created,
                    lead: self.is_leader(),
                });
                return Ok(Done::Regions(parts));
            }
            Outcome::MergeStateChanged => {
                self.merge_state_changed(output);
                return Ok(Done::Regions(vec![self.region().clone()]));
            }
            Outcome::AwaitsMergeSource(request) => self.await_merge_source(*request),
            Outcome::Merged { source_id } => {
                self.merged(source_id, output);
                return Ok(Done::Regions(vec![self.region().clone()]));
            }
            Outcome::Ingested(ids) => self.ingested(&ids, output),
            Outcome::IngestStalled(stall) => self.stall_ingest(stall, now),
            Outcome::Flashback => {
                self.region_changed(output);
                return Ok(Done::Regions(vec![self.region().clone()]));
            }
            Outcome::Compacted(to) => {
                self.notice_caught_up(output);
                self.log_compacted(to);
                self.membership.waiting = self.pending_peers().count();
                let first = to.index + 1;
                output.events.push(Event::LogCompacted { region_id, first });
            }
            Outcome::Transferee => self.respond_to_transfer_command(at.term),
            Outcome::ComputeHash(context) => self.request_hash(at.index, context),
            Outcome::VerifyHash(index, hash) => self.expect_hash(index, hash),
        }
        Ok(Done::Written)
    }

    fn conf_changed(&mut self, change: &ConfChangeV2, output: &mut Output) {
        // A pending snapshot has replaced the configuration in raft-rs with a later one.
        if !self.apply.is_removed()
            && self.raft.snap().is_none()
            && let Err(error) = self.raft.apply_conf_change(change)
        {
            // Apply checked the change against the same peers by the same rules.
            let region_id = self.region().get_id();
            panic!("region {region_id}: raft-rs rejects conf change {change:?}: {error}");
        }
        self.region_changed(output);
        self.step_down_if_demoted();
        if self.membership.waiting > 0 && self.is_leader() {
            // A Raft heartbeat makes the other store create the new peer, and the next regular one
            // is seconds away.
            self.raft.ping();
        }
    }

    /// Returns whether a proposal of this peer is applied or can no longer be applied.
    fn is_settled(&self, proposal: Position) -> bool {
        self.apply.applied().index >= proposal.index || self.term() != proposal.term
    }

    pub(super) fn view(&self) -> ReadView {
        ReadView {
            region: self.region().clone(),
            term: self.term(),
            applied: self.apply.applied().index,
        }
    }

    fn serve_reads(&mut self) {
        let (reads, remote) = self.reads.served(self.apply.applied().index);
        remote
            .iter()
            .for_each(|it| self.respond_with_read_index(it));
        for read in reads {
            let view = self.view();
            let checked = self.check_read(&read);
            (read.reply)(checked.map(|()| view));
        }
    }

    /// Rejects the reads that wait for a quorum, which a store with a full disk cannot reach.
    pub(crate) fn reject_pending_reads(&mut self) {
        if !self.reads.on_follower.is_empty() {
            let error = self.not_ready("the disk is full");
            self.reads.on_follower.reject_all(&error);
        }
        if !self.reads.is_empty() && !self.raft.raft.prs().is_singleton() {
            let error = region_error::not_leader(self.region().get_id(), None).into();
            self.reads.reject_all(&error);
        }
    }

    /// Fails or abandons all requests that wait for this peer.
    pub(crate) fn fail_pending_requests(&mut self) {
        self.lease.end();
        let error: Rejection = region_error::region_not_found(self.region().get_id()).into();
        self.reads.applied.revoke();
        self.reads.reject_all(&error);
        self.reads.on_follower.reject_all(&error);
        self.abort_prepare_merge(&error);
        self.abort_consistency_check(&error);
        self.proposals.abandon();
        for command in std::mem::take(&mut self.proposals.held) {
            command.reply.finish(Err(error.clone()));
        }
        let (_, replies) = self.proposals.batch.take();
        for reply in replies {
            reply.finish(Err(error.clone()));
        }
    }

    /// Shuts the peer down after it was removed from the region.
    fn leave(&mut self, output: &mut Output) {
        self.fail_pending_requests();
        if let Some(led) = self.role.led {
            self.release_followers(led, output);
        }
        output.events.push(Event::Removed {
            region_id: self.region().get_id(),
        });
    }
}
