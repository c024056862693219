//! How far a peer can compact its region's log.
//!
//! Entries that all peers have are no longer needed. The leader does not wait indefinitely for a
//! lagging follower: a snapshot is cheaper than a log that keeps growing.

use kvproto::eraftpb::Entry;
use kvproto::raft_cmdpb::{AdminCmdType, AdminRequest};
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Peer;
use crate::Feature;
use crate::log::Position;

/// The log of an idle region is compacted if it has this many bytes, however few its entries are.
const IDLE_BYTES_MAX: u64 = 64 << 10;

#[derive(Default)]
pub(super) struct LogSize {
    /// The approximate size in bytes. Entries that existed at start-up are not counted.
    bytes: u64,
    /// Entries were appended since the last log GC.
    has_grown: bool,
}

impl LogSize {
    pub(super) fn add(&mut self, entries: &[Entry]) {
        self.bytes += entries.iter().map(|it| it.data.len() as u64).sum::<u64>();
        self.has_grown |= !entries.is_empty();
    }
}

impl<L: RaftLog> Peer<L> {
    /// Proposes `CompactLog` if it would remove at least `least` entries, or much of an idle log.
    pub(crate) fn propose_compaction(&mut self, least: u64, now: Instant) -> bool {
        let is_idle = !std::mem::take(&mut self.log_size.has_grown);
        let to = self.compactable(least, is_idle && self.log_size.bytes >= IDLE_BYTES_MAX);
        let Some(to) = to.and_then(|index| self.position_of(index)) else {
            return false;
        };
        let mut request = AdminRequest::default();
        request.set_cmd_type(AdminCmdType::CompactLog);
        request.mut_compact_log().set_compact_index(to.index);
        request.mut_compact_log().set_compact_term(to.term);
        self.propose_own(request, now).is_some()
    }

    /// Returns whether a later log GC may find work here without a further write.
    pub(crate) fn may_need_compaction(&self) -> bool {
        let (first, last) = self.log_span();
        let is_long = last.saturating_sub(first) > self.context.config.log_min_removed;
        self.is_leader() && (is_long || self.log_size.bytes >= IDLE_BYTES_MAX)
    }

    /// Compacts at least half of the applied entries, because the store's logs are too large. A
    /// replica can do that on its own, and needs neither a leader nor a quorum.
    pub(crate) fn force_compaction(&mut self) {
        let (truncated, applied) = (self.raft.store().truncated().index, self.applied().0);
        if applied <= truncated
            || self.is_in_merge()
            // Such a peer would never apply the compaction, and its snapshot would wait for that.
            || self.has_given_up_log()
            || self.is_paused()
            || self.raft.snap().is_some()
        {
            return;
        }
        let half = truncated + (applied - truncated).div_ceil(2);
        let matched = self.raft.raft.prs().iter().map(|(_, of)| of.matched);
        let needed = matched.filter(|matched| *matched >= half).min();
        let to = match needed.filter(|_| self.is_leader()) {
            Some(needed) => needed.min(applied),
            None => half,
        };
        if let Some(to) = self.position_of(to) {
            self.unapplied.compact_to(to);
        }
    }

    fn position_of(&self, index: u64) -> Option<Position> {
        let term = raft::Storage::term(self.raft.store(), index).ok()?;
        Some(Position { index, term })
    }

    /// Hides the entries up to `to` from raft-rs.
    pub(super) fn log_compacted(&mut self, to: Position) {
        let log = self.raft.mut_store();
        let (before, last) = (log.truncated().index, log.last().index);
        log.truncate(to);
        // The estimate assumes that all entries have the same size. A single one that is left is
        // the `CompactLog` itself.
        let (left, all) = (last - to.index, (last - before).max(1));
        let left = if left > 1 { left } else { 0 };
        let bytes = u128::from(self.log_size.bytes) * u128::from(left) / u128::from(all);
        self.log_size.bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
    }

    /// Returns the index of the last entry that can be compacted.
    fn compactable(&self, least: u64, is_large_and_idle: bool) -> Option<u64> {
        if !self.has_own_entry_applied() || self.is_merging() {
            return None;
        }
        let config = &self.context.config;
        let first = self.raft.store().truncated().index + 1;
        let applied = self.apply.applied().index;
        // A follower with a full disk cannot take these entries, but it can take a snapshot that is
        // smaller than its data.
        let is_left_behind = |peer_id: u64| {
            is_large_and_idle && self.supports(Feature::SnapshotPrecheck) && self.is_spared(peer_id)
        };
        let progress = self.raft.raft.prs().iter();
        let progress = progress.filter(|(id, _)| !is_left_behind(**id));
        let replicated = progress.map(|(_, of)| of.matched).min()?.min(applied);
        if is_large_and_idle && replicated >= first {
            return Some(replicated);
        }
        let entries = applied.saturating_sub(first);
        let is_long =
            entries >= config.log_max_entries || self.log_size.bytes >= config.log_max_bytes;
        let to = match is_long {
            true => replicated.max(first + entries / 2),
            false => replicated,
        };
        let last = to.checked_sub(1)?;
        (last >= first + least).then_some(last)
    }
}
