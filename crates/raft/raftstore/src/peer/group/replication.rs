//! The operations of a Raft group on its log: proposals, `Ready`s, commits, snapshots, compaction.

use kvproto_messages::eraftpb::{
    ConfChange, ConfChangeSingle, ConfChangeTransition, ConfChangeV2, Entry, Message,
};
use kvproto_messages::raft_cmdpb::{AdminCmdType, CommitMergeRequest, RaftCmdRequest};
use protobuf::Message as _;
use raft::{GetEntriesContext, Ready, SnapshotStatus, Storage as _};
use raft_log_engine::RaftLog;

use super::RaftGroup;
use crate::apply::{Apply, changes_of};
use crate::log::{Position, RegionLog};
use crate::peer::recovery::removes_peer;
use crate::snapshot::Restore;

/// When a leader sends a new commit index to its followers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::peer) enum CommitBroadcast {
    AtOnce,
    /// With the next entry or Raft heartbeat.
    Deferred,
}

impl<L: RaftLog> RaftGroup<L> {
    pub(in crate::peer) fn log(&self) -> &RegionLog<L> {
        self.node.store()
    }

    /// Appends a command, which raft-rs sends at once to all followers except the `paused` ones.
    /// Fails with the reason why the command was dropped.
    pub(in crate::peer) fn propose(
        &mut self,
        command: &RaftCmdRequest,
        paused: &[u64],
    ) -> Result<(), String> {
        let data = command
            .write_to_bytes()
            .map_err(|error| error.to_string())?;

        let kind = command.get_admin_request().get_cmd_type();
        if matches!(kind, AdminCmdType::ChangePeer | AdminCmdType::ChangePeerV2) {
            let proposed = self.propose_conf_change(command, data);
            return proposed.map_err(|error| error.to_string());
        }

        if data.len() > self.context.config.entry_max_bytes {
            return Err(format!("an entry of {} bytes is too large", data.len()));
        }

        // The peer may have stepped down since the command was checked. raft-rs would forward the
        // proposal, and the last local entry, which is the new leader's, would be mistaken for it.
        if !self.is_leader() {
            return Err("the peer is no longer leader".to_owned());
        }

        self.limit_inflight_messages(paused, 0);
        let proposed = self.node.propose(Vec::new(), data);
        self.limit_inflight_messages(paused, self.context.config.inflight_messages);

        proposed.map_err(|error| error.to_string())
    }

    fn limit_inflight_messages(&mut self, followers: &[u64], limit: usize) {
        for follower in followers {
            self.node.raft.adjust_max_inflight_msgs(*follower, limit);
        }
    }

    fn propose_conf_change(&mut self, command: &RaftCmdRequest, data: Vec<u8>) -> raft::Result<()> {
        let changes = changes_of(command);

        if command.get_admin_request().has_change_peer() {
            let mut change = ConfChange::default();
            change.set_change_type(changes[0].get_change_type());
            change.node_id = changes[0].get_peer().get_id();
            change.context = data.into();
            return self.node.propose_conf_change(Vec::new(), change);
        }

        let mut change = ConfChangeV2::default();
        if changes.len() > 1 {
            change.set_transition(ConfChangeTransition::Explicit);
        }
        for requested in changes.iter() {
            let mut single = ConfChangeSingle::default();
            single.set_change_type(requested.get_change_type());
            single.node_id = requested.get_peer().get_id();
            change.changes.push(single);
        }
        change.context = data.into();
        self.node.propose_conf_change(Vec::new(), change)
    }

    /// Passes an applied conf change to raft-rs.
    pub(in crate::peer) fn apply_conf_change(&mut self, change: &ConfChangeV2) {
        // A pending snapshot has replaced the configuration in raft-rs with a later one.
        if self.apply.is_removed() || self.has_pending_snapshot() {
            return;
        }

        // Apply has checked the change against the same peers by the same rules.
        if let Err(error) = self.node.apply_conf_change(change) {
            let region_id = self.apply.region().get_id();
            panic!("region {region_id}: raft-rs rejects conf change {change:?}: {error}");
        }
    }

    pub(in crate::peer) fn set_commit_broadcast(&mut self, broadcast: CommitBroadcast) {
        self.node
            .skip_bcast_commit(broadcast == CommitBroadcast::Deferred);
    }

    /// Broadcasts a Raft heartbeat if this peer is the leader.
    pub(in crate::peer) fn broadcast_heartbeat(&mut self) {
        self.node.ping();
    }

    /// Adds a message that raft-rs has not built to the next `Ready`.
    pub(in crate::peer) fn send(&mut self, message: Message) {
        self.node.raft.msgs.push(message);
    }

    /// Sends entries that flow control has granted to a follower that is behind.
    pub(in crate::peer) fn send_granted(&mut self, peer_id: u64, entries: Vec<Entry>) {
        self.node.mut_store().grant(entries);
        self.node.raft.send_append(peer_id);
        self.node.mut_store().grant(Vec::new());
    }

    pub(in crate::peer) fn report_unreachable(&mut self, peer_id: u64) {
        self.node.report_unreachable(peer_id);
    }

    pub(in crate::peer) fn read_index(&mut self, request_id: Vec<u8>) {
        self.node.read_index(request_id);
    }

    pub(in crate::peer) fn has_ready(&self) -> bool {
        self.node.has_ready()
    }

    /// Takes the `Ready`, with at most `committed_bytes_max` of committed entries.
    pub(in crate::peer) fn ready(&mut self, committed_bytes_max: u64) -> Ready {
        let raft = &mut self.node.raft;
        raft.set_max_committed_size_per_ready(committed_bytes_max);

        self.node.ready()
    }

    /// Returns a `Ready` to raft-rs. Its `entries` stay in memory until [`Self::persisted`].
    pub(in crate::peer) fn append(&mut self, ready: Ready, entries: &[Entry]) {
        self.node.mut_store().append(ready.number(), entries);
        self.node.advance_append_async(ready);
    }

    /// Records that the log engine has all `Ready`s up to this one.
    pub(in crate::peer) fn persisted(&mut self, ready_number: u64) {
        self.node.mut_store().persisted(ready_number);
        self.node.on_persist_ready(ready_number);
    }

    /// Tells raft-rs the applied index.
    pub(in crate::peer) fn advance_apply(&mut self) {
        self.node.advance_apply_to(self.apply.applied().index);
    }

    /// Returns the size of the entries that no `Ready` has had yet.
    pub(in crate::peer) fn unstable_bytes(&self) -> usize {
        self.node.raft.raft_log.unstable.entries_size
    }

    /// Returns the error of a log read that has failed since the last call.
    pub(in crate::peer) fn take_log_damage(&mut self) -> Option<String> {
        self.node.mut_store().take_damage()
    }

    pub(in crate::peer) fn position_of(&self, index: u64) -> Option<Position> {
        let term = self.log().term(index).ok()?;

        Some(Position { index, term })
    }

    /// Like `position_of`, but also finds an entry that no `Ready` has had yet.
    pub(in crate::peer) fn find_entry(&self, index: u64) -> Option<Position> {
        // raft-rs returns term 0 for an index outside the log.
        let term = self.node.raft.raft_log.term(index).ok()?;

        (term != 0).then_some(Position { index, term })
    }

    /// Hides the entries up to `to` from raft-rs.
    pub(in crate::peer) fn truncate_log(&mut self, to: Position) {
        self.node.mut_store().truncate(to);
    }

    /// Commits the log up to `entry`, if this peer has that entry.
    pub(in crate::peer) fn commit_if_present(&mut self, entry: Position) {
        let log = &mut self.node.raft.raft_log;
        log.maybe_commit(entry.index, entry.term);
    }

    /// Asks the leader for a snapshot. raft-rs ignores this without a leader, or if it has asked
    /// already.
    pub(in crate::peer) fn request_snapshot(&mut self) {
        let _ = self.node.request_snapshot();
    }

    pub(in crate::peer) fn report_snapshot(&mut self, peer_id: u64, has_arrived: bool) {
        let status = match has_arrived {
            true => SnapshotStatus::Finish,
            false => SnapshotStatus::Failure,
        };

        self.node.report_snapshot(peer_id, status);
    }

    /// Replaces the applied state and the log by those of a snapshot, which is restored at `at`.
    pub(in crate::peer) fn restart_after_snapshot(&mut self, at: Position, restore: Restore) {
        let meta = self.apply.meta.take();
        let store_id = self.context.store_id;
        self.apply = Apply::new(store_id, restore.state, restore.progress, at.term);
        self.apply.meta = meta;

        self.node.mut_store().restart_after(at);
    }

    /// Returns the `CommitMerge` for the target of this region's prepared merge, unless the entries
    /// that it carries are compacted.
    pub(in crate::peer) fn commit_merge_request(&self) -> Option<CommitMergeRequest> {
        let state = self.apply.merge_state()?;
        let first_index = state.get_min_index();
        let commit = state.get_commit();

        let mut request = CommitMergeRequest::default();
        request.set_source(self.apply.region().clone());
        request.set_commit(commit);

        if first_index <= commit {
            let context = GetEntriesContext::empty(false);
            let entries = self.log().entries(first_index, commit + 1, None, context);
            request.set_entries(entries.ok()?.into());
        }
        Some(request)
    }

    /// Appends committed `entries` that have not come from a leader, and commits the log up to
    /// `commit`. Returns `false` if the log does not have `previous`, the entry before them.
    pub(in crate::peer) fn append_committed(
        &mut self,
        previous: Position,
        entries: &[Entry],
        commit: u64,
    ) -> bool {
        assert!(!self.is_leader(), "a leader takes no entries from outside");

        if let Some(last) = entries.last()
            && last.term > self.node.raft.term
        {
            self.become_follower(last.term, raft::INVALID_ID);
        }

        let log = &mut self.node.raft.raft_log;
        let appended = log.maybe_append(previous.index, previous.term, commit, entries);
        appended.is_some()
    }

    /// Commits the recoverable entries without a quorum, as far as they are persisted.
    pub(in crate::peer) fn commit_recoverable(&mut self) {
        let index = self.last_recoverable_index();

        let log = &mut self.node.raft.raft_log;
        log.commit_to(index.min(log.persisted));
    }

    /// Returns whether a committed entry that is not applied yet removes this peer.
    pub(in crate::peer) fn has_committed_own_removal(&self) -> bool {
        let mut unapplied = self.apply.applied().index + 1..=self.node.raft.raft_log.committed;

        // The log reports an unreadable entry when the apply gets there, after the earlier ones.
        let region_id = self.apply.region().get_id();
        unapplied.any(|index| {
            let entry = self.context.log.entry(region_id, index).ok().flatten();
            entry.is_some_and(|entry| removes_peer(&entry, self.me.get_id()))
        })
    }

    /// Returns the index up to which an unsafe recovery applies the log. It stops before an
    /// unreadable entry, and before the removal of this peer, which would delete the data.
    pub(in crate::peer) fn last_recoverable_index(&self) -> u64 {
        let mut index = self.node.raft.raft_log.committed;
        fail::fail_point!("raftstore_recovery_drops_log_tail", |_| index);

        while index < self.log().last().index {
            let context = GetEntriesContext::empty(false);
            let next = self.log().entries(index + 1, index + 2, None, context);
            match next.as_deref() {
                Ok([entry]) if !removes_peer(entry, self.me.get_id()) => index += 1,
                _ => break,
            }
        }
        index
    }
}
