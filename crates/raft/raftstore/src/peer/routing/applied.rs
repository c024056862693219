//! Routes the second half of a round: the effects of applied entries on the peer and its callers.

use kvproto_messages::eraftpb::ConfChangeV2;
use raft_log_engine::RaftLog;
use runtime::Instant;

use crate::apply::{AppliedEntry, Outcome};
use crate::command::{Done, Rejection};
use crate::log::Position;
use crate::output::{Event, Output};
use crate::peer::outbox::Awaited;
use crate::peer::{Peer, ingest, transfer};

impl<L: RaftLog> Peer<L> {
    /// Ends the round after its changes are in the engine. Returns whether the peer needs another
    /// round at once.
    pub(crate) fn end_round(&mut self, now: Instant, output: &mut Output) -> bool {
        self.handle_applied(now, output);

        if !self.is_restoring()
            && let Some(what) = self.group.take_log_damage()
        {
            self.quarantine(what);
        }

        if self.group.apply().is_removed() {
            self.flush_outbox(output);
            self.fail_pending_requests();
            self.release_followers(output);

            let region_id = self.region().get_id();
            output.events.push(Event::Removed { region_id });
            return false;
        }

        if self.is_quarantined() {
            self.report_quarantine(output);
        } else if !self.is_restoring() {
            self.continue_waiting_work(now, output);
        }

        self.charge_backlog();
        self.flush_outbox(output);
        self.has_work()
    }

    fn handle_applied(&mut self, now: Instant, output: &mut Output) {
        let is_restored = self.incoming_snapshot.take_restored();
        let applied = self.unapplied.take_applied();

        // The index is published before any write is acknowledged: the safe timestamp relies on
        // that.
        if is_restored || applied.iter().any(AppliedEntry::changes_region) {
            self.group.revoke_applied_index();
        }
        let is_intact = !self.is_quarantined() && !self.is_restoring() && !self.role.is_fenced();
        if is_intact && !self.group.apply().is_removed() {
            self.group.publish_applied_index();
        }

        if is_restored {
            self.region_changed(output);
        }
        for entry in applied {
            self.entry_applied(entry, now, output);
        }
    }

    fn entry_applied(&mut self, entry: AppliedEntry, now: Instant, output: &mut Output) {
        self.group.apply().notify_observer(&entry);

        // A split or a merge has changed other regions, whatever has become of this one.
        let affects_others = matches!(
            entry.outcome,
            Outcome::Split { .. } | Outcome::Merged { .. }
        );
        if self.is_quarantined() && !affects_others {
            return;
        }

        let result = self.take_effect(entry.at, entry.outcome, now, output);
        if let Some(proposal) = self.proposals.applied(entry.at) {
            if entry.at.term == self.term() && self.is_leader() {
                self.lease.renew(proposal.began());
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
        let changes_region = outcome.changes_region();

        match outcome {
            Outcome::Done => {}
            Outcome::RangesDeleted(ranges) => {
                if let Some(meta) = self.group.facts().meta {
                    meta.reclaim_deleted(ranges);
                }
            }
            Outcome::Rejected(error) => return Err(error),
            Outcome::ConfChange { change, removed } => {
                self.outbox.notify_removed(&self.group.facts(), removed);
                self.conf_changed(&change, output);
            }
            Outcome::Split { parts, created } => {
                self.range_changed(output);
                output.events.push(Event::Split {
                    region_id,
                    parts: parts.clone(),
                    created,
                    lead: self.is_leader(),
                });
                return Ok(Done::Regions(parts));
            }
            Outcome::MergeStateChanged => {
                self.merge_source.merge_state_changed();
                self.range_changed(output);
            }
            Outcome::AwaitsMergeSource(request) => self.merge_target.await_source(request),
            Outcome::Merged { source_id } => self.merged(source_id, output),
            Outcome::Ingested(ids) => {
                ingest::remove_staged(&self.group.facts(), &ids);
                if self.is_leader() {
                    output.events.push(Event::CaughtUp { region_id });
                }
            }
            Outcome::IngestStalled(stall) => {
                self.unapplied.stall_ingest(&self.group.facts(), stall);
                if self.unapplied.lacks_sst() {
                    self.step_down(now);
                }
            }
            Outcome::Flashback => self.region_changed(output),
            Outcome::Compacted(to) => self.log_compacted(to, output),
            Outcome::Transferee => {
                if let Some(response) = transfer::response_to_command(&self.group.facts(), at.term)
                {
                    self.group.send(response);
                }
            }
            Outcome::ComputeHash(context) => self.consistency.request_hash(at.index, context),
            Outcome::VerifyHash(index, hash) => {
                self.consistency.expect_hash(index, hash);
                self.quarantine_if_diverged();
            }
        }

        match changes_region {
            true => Ok(Done::Regions(vec![self.region().clone()])),
            false => Ok(Done::Written),
        }
    }

    fn conf_changed(&mut self, change: &ConfChangeV2, output: &mut Output) {
        self.group.apply_conf_change(change);
        self.region_changed(output);

        if self.group.step_down_if_demoted() {
            self.end_lease_if_deposed();
        }

        // A Raft heartbeat makes the other store create a new peer, and the next regular one is
        // seconds away.
        if self.membership.has_pending_peers() {
            self.group.broadcast_heartbeat();
        }
    }

    pub(super) fn range_changed(&mut self, output: &mut Output) {
        self.lease.range_changed(self.region());
        self.region_changed(output);
    }

    fn region_changed(&mut self, output: &mut Output) {
        self.group.update_own_role();
        self.membership.count_pending_peers(&self.group.facts());
        self.lease.members_changed();

        let region = Box::new(self.region().clone());
        output.events.push(Event::RegionChanged(region));
    }

    /// Continues everything that has waited for the applied index or for an acknowledgement.
    fn continue_waiting_work(&mut self, now: Instant, output: &mut Output) {
        self.group.advance_apply();
        self.resume_transfer();

        let responses = self.leader_reads.serve(&self.group.facts());
        self.send(responses);

        // The entry at a read index may have arrived after the response.
        for read_index in self.follower_reads.serve(&self.group.facts()) {
            self.learn_commit(read_index.index, read_index.term);
        }

        self.continue_prepare_merge(now);
        if self.proposals.is_range_change_settled(&self.group.facts()) {
            self.end_range_change(now);
        }

        let facts = self.group.facts();
        self.lease.update_quorums(&facts);
        self.flow.release_acknowledged(&facts);
        self.report_followers(output);
    }

    pub(super) fn report_followers(&mut self, output: &mut Output) {
        if self.membership.take_report(&self.group.facts()) {
            let region_id = self.region().get_id();
            output.events.push(Event::CaughtUp { region_id });
        }
    }

    fn flush_outbox(&mut self, output: &mut Output) {
        let facts = self.group.facts();
        let awaited = Awaited::of(&facts, &self.proposals, self.consistency.is_checking());
        let releases_commit = self.outbox.release_withheld_commit(&facts, awaited);
        let snapshots = self.outbox.flush(&facts, awaited, &mut output.messages);

        if releases_commit {
            self.group.broadcast_heartbeat();
        }
        for message in snapshots {
            self.send_snapshot(message, output);
        }
    }
}
