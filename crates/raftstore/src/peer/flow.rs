//! Flow control of a leader: bounds the unacknowledged bytes that all regions send to one store.
//!
//! raft-rs limits only the messages of one region, and reads a follower's whole backlog at once.
//!
//! 1. New entries are sent when they are proposed, while the [`SendWindow`] of the follower's store
//!    has space. Otherwise the follower falls behind.
//! 2. A follower that is behind gets entries only when the store grants them, one message at a time
//!    and in turn with the other regions. These have their own part of the window, so that neither
//!    kind starves the other. Entries that are not in memory are read by a task.
//! 3. Bytes leave the window when they are acknowledged, when raft-rs considers them lost, or after
//!    half an election timeout.
//! 4. A follower whose disk has only its reserve left gets no entries, unless the quorum needs it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kv::DiskStatus;
use kvproto::eraftpb::{Entry, Message};
use raft::{Progress, ProgressState};
use raft_log_engine::RaftLog;

use super::Peer;
use crate::members;
use crate::meta::SendWindow;
use crate::tasks::Fetch;

/// The bytes charged for an entry in addition to its data.
const ENTRY_BYTES: u64 = 128;

/// The followers to which this leader has sent entries since it last hibernated.
#[derive(Default)]
pub(super) struct Flow(Vec<Follower>);

struct Follower {
    peer_id: u64,
    store_id: u64,
    window: Arc<SendWindow>,
    /// The unacknowledged messages, in log order.
    inflight: VecDeque<Charge>,
    catch_up: CatchUp,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CatchUp {
    Idle,
    /// The follower waits in the store's queue.
    Queued,
    /// A task reads its entries, for which this many bytes of the window are reserved.
    Fetching(u64),
}

struct Charge {
    last_index: u64,
    bytes: u64,
    is_catch_up: bool,
    ticks: usize,
}

impl Charge {
    fn counter<'a>(&self, window: &'a SendWindow) -> &'a AtomicU64 {
        match self.is_catch_up {
            true => &window.catch_up,
            false => &window.new,
        }
    }
}

impl Follower {
    fn charge(&mut self, entries: &[Entry], is_catch_up: bool) {
        let charged = self.inflight.back().map_or(0, |it| it.last_index);
        let Some(last) = entries.last().filter(|last| last.index > charged) else {
            return;
        };
        let sizes = entries.iter().map(|it| it.data.len() as u64 + ENTRY_BYTES);
        let charge = Charge {
            last_index: last.index,
            bytes: sizes.sum(),
            is_catch_up,
            ticks: 0,
        };
        let counter = charge.counter(&self.window);
        counter.fetch_add(charge.bytes, Ordering::Relaxed);
        self.inflight.push_back(charge);
    }

    /// Releases the oldest charges for as long as `is_over` holds.
    fn release(&mut self, is_over: impl Fn(&Charge) -> bool) {
        while let Some(charge) = self.inflight.pop_front_if(|it| is_over(it)) {
            let counter = charge.counter(&self.window);
            counter.fetch_sub(charge.bytes, Ordering::Relaxed);
        }
    }

    fn follow(&mut self, progress: &Progress) {
        let is_reset = match progress.state {
            ProgressState::Replicate => {
                let last = self.inflight.back();
                last.is_some_and(|last| last.last_index >= progress.next_idx)
            }
            ProgressState::Probe => !progress.paused,
            ProgressState::Snapshot => true,
        };
        self.release(|charge| is_reset || charge.last_index <= progress.matched);
    }

    fn set_catch_up(&mut self, next: CatchUp) {
        let counter = &self.window.catch_up;
        if let CatchUp::Fetching(bytes) = std::mem::replace(&mut self.catch_up, next) {
            counter.fetch_sub(bytes, Ordering::Relaxed);
        }
        if let CatchUp::Fetching(bytes) = next {
            counter.fetch_add(bytes, Ordering::Relaxed);
        }
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.release(|_| true);
        self.set_catch_up(CatchUp::Idle);
    }
}

impl Flow {
    /// Adds the bytes that the followers hold in their windows to `sum`, with the store's id.
    pub(super) fn charged(&self, mut sum: impl FnMut(u64, u64)) {
        for follower in &self.0 {
            let inflight = follower.inflight.iter().map(|charge| charge.bytes);
            sum(follower.store_id, inflight.sum());
            if let CatchUp::Fetching(bytes) = follower.catch_up {
                sum(follower.store_id, bytes);
            }
        }
    }
}

impl<L: RaftLog> Peer<L> {
    /// Returns a member's flow control state, or `None` if no store runs this peer.
    fn follower(&mut self, peer_id: u64) -> Option<&mut Follower> {
        if let Some(place) = self.flow.0.iter().position(|it| it.peer_id == peer_id) {
            return Some(&mut self.flow.0[place]);
        }
        let (meta, region) = (self.meta()?, self.region());
        let store_id = members::by_id(region, peer_id)?.get_store_id();
        let window = meta.window(meta.shard_of(region.get_id()), store_id);
        self.flow.0.push(Follower {
            peer_id,
            store_id,
            window,
            inflight: VecDeque::new(),
            catch_up: CatchUp::Idle,
        });
        self.flow.0.last_mut()
    }

    /// Returns whether a follower waits for its turn among the regions that catch up on its store.
    pub(super) fn is_queued_for_entries(&self, peer_id: u64) -> bool {
        let mut followers = self.flow.0.iter();
        followers.any(|follower| follower.peer_id == peer_id && follower.catch_up != CatchUp::Idle)
    }

    /// Returns whether a follower gets no entries because its disk has only its reserve left.
    pub(super) fn is_spared(&self, peer_id: u64) -> bool {
        let (Some(meta), Some(peer)) = (self.meta(), members::by_id(self.region(), peer_id)) else {
            return false;
        };

        // Every proposal asks this for each follower, so the usual case must not allocate.
        let status = meta.disk_status_of(peer.get_store_id());
        if status == DiskStatus::Normal {
            return false;
        }

        // A spared follower is stuck too, but can be given entries again at any time.
        let is_stuck_with_space = |id: u64| {
            let store_id = members::by_id(self.region(), id).map(|member| member.get_store_id());
            self.is_stuck(id)
                && store_id.is_some_and(|id| meta.disk_status_of(id) == DiskStatus::Normal)
        };
        // `fullest_needed_store` knows only of stores that have failed, not of single peers.
        let has_failed = |id: u64| {
            let is_silent = self.has_missed_heartbeats(id) && !self.is_on_silent_store(id);
            is_silent || is_stuck_with_space(id)
        };
        // If the follower itself is slow to respond, the quorum needs it even less.
        let mut other_followers = members::voters(self.region())
            .into_iter()
            .flatten()
            .filter(|id| *id != self.me.get_id() && *id != peer_id);

        let needed = meta.fullest_needed_store(self.region());
        needed.is_none_or(|(_, needed_status)| needed_status < status)
            && !other_followers.any(has_failed)
    }

    /// Appends a proposal, which raft-rs sends at once to the followers that can take it.
    pub(super) fn propose_within_windows(&mut self, data: Vec<u8>) -> raft::Result<()> {
        let config = &self.context.config;
        let inflight_messages = config.inflight_messages;
        let limit = self.meta().map(|it| it.share_of(config.inflight_max_bytes));
        let mut paused = Vec::new();
        for place in 0..self.region().get_peers().len() {
            let peer_id = self.region().get_peers()[place].get_id();
            let is_full = |it: &mut Follower| Some(it.window.new.load(Ordering::Relaxed)) >= limit;
            if peer_id != self.me.get_id()
                && (self.follower(peer_id).is_some_and(is_full) || self.is_spared(peer_id))
            {
                self.raft.raft.adjust_max_inflight_msgs(peer_id, 0);
                paused.push(peer_id);
            }
        }
        let proposed = self.raft.propose(Vec::new(), data);
        for peer_id in paused {
            let raft = &mut self.raft.raft;
            raft.adjust_max_inflight_msgs(peer_id, inflight_messages);
        }
        proposed
    }

    /// Charges a `MsgAppend`, unless that was done when its entries were granted.
    pub(super) fn charge_new_entries(&mut self, message: &Message) {
        if !message.entries.is_empty()
            && self.is_leader()
            && let Some(follower) = self.follower(message.to)
        {
            follower.charge(&message.entries, false);
        }
    }

    pub(super) fn release_acknowledged(&mut self) {
        let progress = self.raft.raft.prs();
        self.flow.0.retain_mut(|follower| {
            let progress = progress.get(follower.peer_id);
            progress.inspect(|it| follower.follow(it)).is_some()
        });
    }

    pub(super) fn tick_flow(&mut self) {
        let ticks_max = self.context.config.election_ticks / 2;
        for follower in &mut self.flow.0 {
            follower.inflight.iter_mut().for_each(|it| it.ticks += 1);
            follower.release(|charge| charge.ticks > ticks_max);
        }
    }

    /// Returns whether raft-rs would send entries of the log to a follower now, if it had them.
    fn is_behind(&self, peer_id: u64, progress: &Progress) -> bool {
        let log = self.raft.store();
        (log.truncated().index + 1..=log.last().index).contains(&progress.next_idx)
            && peer_id != self.me.get_id()
            && self.is_leader()
            && !progress.is_paused()
            && progress.pending_request_snapshot == raft::INVALID_INDEX
            && !self.is_paused()
            && !self.is_spared(peer_id)
    }

    /// Returns the next index of a follower that is behind.
    fn next_index_if_behind(&self, peer_id: u64) -> Option<u64> {
        let progress = self.raft.raft.prs().get(peer_id)?;
        self.is_behind(peer_id, progress)
            .then_some(progress.next_idx)
    }

    /// Passes the store id and peer id of each follower that has fallen behind to `enqueue`.
    pub(crate) fn queue_followers_behind(&mut self, mut enqueue: impl FnMut(u64, u64)) {
        if !self.is_leader() {
            return;
        }
        let all = self.raft.raft.prs().iter();
        let behind = all.filter(|(id, progress)| self.is_behind(**id, progress));
        let mut behind: Vec<u64> = behind.map(|(id, _)| *id).collect();
        behind.sort_unstable();
        for peer_id in behind {
            let follower = self.follower(peer_id);
            if let Some(follower) = follower.filter(|it| it.catch_up == CatchUp::Idle) {
                follower.set_catch_up(CatchUp::Queued);
                enqueue(follower.store_id, peer_id);
            }
        }
    }

    /// Sends one message to a queued follower, or returns the task that reads its entries.
    pub(crate) fn catch_up(&mut self, peer_id: u64) -> Option<Fetch> {
        let mut followers = self.flow.0.iter_mut();
        let queued = followers.find(|it| it.peer_id == peer_id && it.catch_up == CatchUp::Queued);
        queued?.set_catch_up(CatchUp::Idle);
        let low = self.next_index_if_behind(peer_id)?;
        let max_bytes = self.context.config.message_max_bytes;
        if let Some(entries) = self.raft.store().entries_in_memory(low, max_bytes) {
            self.send_granted(peer_id, entries);
            return None;
        }
        let follower = self.follower(peer_id)?;
        follower.set_catch_up(CatchUp::Fetching(max_bytes));
        Some(Fetch {
            region_id: self.region().get_id(),
            follower: peer_id,
            term: self.term(),
            indexes: low..self.raft.store().first_unpersisted(),
            max_bytes,
        })
    }

    /// Takes the result of a fetch. Meanwhile the log may have been compacted or overwritten.
    pub(crate) fn fetched(&mut self, fetch: &Fetch, entries: raft_log_engine::Result<Vec<Entry>>) {
        if !self.is_leader() || self.term() != fetch.term {
            return;
        }
        if let Some(follower) = self.follower(fetch.follower) {
            follower.set_catch_up(CatchUp::Idle);
        }
        if self.next_index_if_behind(fetch.follower) == Some(fetch.indexes.start) {
            match entries {
                Ok(entries) => self.send_granted(fetch.follower, entries),
                Err(error) => self.quarantine(error.to_string()),
            }
        }
    }

    fn send_granted(&mut self, peer_id: u64, entries: Vec<Entry>) {
        self.release_acknowledged();
        if let Some(follower) = self.follower(peer_id) {
            follower.charge(&entries, true);
        }
        self.raft.mut_store().grant(entries);
        self.raft.raft.send_append(peer_id);
        self.raft.mut_store().grant(Vec::new());
    }
}
