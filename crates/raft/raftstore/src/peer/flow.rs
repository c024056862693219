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
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kv::DiskStatus;
use kvproto_messages::eraftpb::{Entry, Message};
use raft::{Progress, ProgressState};

use super::{Facts, Membership};
use crate::meta::SendWindow;
use crate::tasks::Fetch;

/// The bytes charged for an entry in addition to its data.
const ENTRY_BYTES: u64 = 128;

/// The followers to which this leader has sent entries since it last hibernated.
#[derive(Default)]
pub(super) struct Flow {
    followers: Vec<Follower>,
}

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

/// The part of a window that a message is charged to.
#[derive(Clone, Copy)]
enum Traffic {
    NewEntries,
    CatchUp,
}

struct Charge {
    last_index: u64,
    bytes: u64,
    traffic: Traffic,
    ticks: usize,
}

impl Charge {
    fn counter<'a>(&self, window: &'a SendWindow) -> &'a AtomicU64 {
        match self.traffic {
            Traffic::NewEntries => &window.new,
            Traffic::CatchUp => &window.catch_up,
        }
    }
}

impl Follower {
    /// Charges a message, unless its last entry is charged already.
    fn charge(&mut self, entries: &[Entry], traffic: Traffic) {
        let charged_index = self.inflight.back().map_or(0, |charge| charge.last_index);
        let Some(last) = entries.last().filter(|last| last.index > charged_index) else {
            return;
        };

        let sizes = entries
            .iter()
            .map(|entry| entry.data.len() as u64 + ENTRY_BYTES);
        let charge = Charge {
            last_index: last.index,
            bytes: sizes.sum(),
            traffic,
            ticks: 0,
        };

        let counter = charge.counter(&self.window);
        counter.fetch_add(charge.bytes, Ordering::Relaxed);
        self.inflight.push_back(charge);
    }

    /// Releases the oldest charges for as long as `is_over` holds.
    fn release(&mut self, is_over: impl Fn(&Charge) -> bool) {
        while let Some(charge) = self.inflight.pop_front_if(|charge| is_over(charge)) {
            let counter = charge.counter(&self.window);
            counter.fetch_sub(charge.bytes, Ordering::Relaxed);
        }
    }

    /// Releases what the follower has acknowledged, or raft-rs considers lost.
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
    /// Returns a member's state, or `None` if no store runs this peer.
    fn follower(&mut self, facts: &Facts<'_>, peer_id: u64) -> Option<&mut Follower> {
        let mut followers = self.followers.iter();
        if let Some(place) = followers.position(|follower| follower.peer_id == peer_id) {
            return Some(&mut self.followers[place]);
        }

        let meta = facts.meta?;
        let store_id = facts.member(peer_id)?.get_store_id();
        self.followers.push(Follower {
            peer_id,
            store_id,
            window: meta.window(meta.shard_of(facts.region_id()), store_id),
            inflight: VecDeque::new(),
            catch_up: CatchUp::Idle,
        });
        self.followers.last_mut()
    }

    /// Returns the followers that must not be sent a new entry now.
    pub(super) fn paused_followers(
        &mut self,
        facts: &Facts<'_>,
        membership: &Membership,
    ) -> Vec<u64> {
        let Some(meta) = facts.meta.filter(|_| facts.is_leader()) else {
            return Vec::new();
        };

        let bytes_max = meta.share_of(facts.config.inflight_max_bytes);
        let is_full = |follower: &mut Follower| {
            let window = &follower.window;
            window.new.load(Ordering::Relaxed) >= bytes_max
        };

        let followers = facts.other_members().map(|member| member.get_id());
        followers
            .filter(|peer_id| {
                self.follower(facts, *peer_id).is_some_and(is_full)
                    || is_spared(facts, membership, *peer_id)
            })
            .collect()
    }

    /// Charges a `MsgAppend`, unless that was done when its entries were granted.
    pub(super) fn charge_new_entries(&mut self, facts: &Facts<'_>, message: &Message) {
        if !message.entries.is_empty()
            && facts.is_leader()
            && let Some(follower) = self.follower(facts, message.to)
        {
            follower.charge(&message.entries, Traffic::NewEntries);
        }
    }

    /// Charges the entries that the store has granted to a follower that is behind.
    pub(super) fn charge_granted(&mut self, facts: &Facts<'_>, peer_id: u64, entries: &[Entry]) {
        self.release_acknowledged(facts);

        if let Some(follower) = self.follower(facts, peer_id) {
            follower.charge(entries, Traffic::CatchUp);
        }
    }

    /// Also forgets the followers that have been removed.
    pub(super) fn release_acknowledged(&mut self, facts: &Facts<'_>) {
        self.followers.retain_mut(|follower| {
            let Some(progress) = facts.progress.get(follower.peer_id) else {
                return false;
            };

            follower.follow(progress);
            true
        });
    }

    pub(super) fn tick(&mut self, facts: &Facts<'_>) {
        let ticks_max = facts.config.election_ticks / 2;

        for follower in &mut self.followers {
            for charge in &mut follower.inflight {
                charge.ticks += 1;
            }
            follower.release(|charge| charge.ticks > ticks_max);
        }
    }

    /// Passes the store id and peer id of each follower that has fallen behind to `enqueue`.
    pub(super) fn queue_followers_behind(
        &mut self,
        facts: &Facts<'_>,
        membership: &Membership,
        mut enqueue: impl FnMut(u64, u64),
    ) {
        // The order of the progress map differs between runs.
        let all = facts.progress.iter().map(|(peer_id, _)| *peer_id);
        let is_behind = |peer_id: &u64| next_index_if_behind(facts, membership, *peer_id).is_some();
        let mut behind: Vec<u64> = all.filter(is_behind).collect();
        behind.sort_unstable();

        for peer_id in behind {
            if let Some(follower) = self.follower(facts, peer_id)
                && follower.catch_up == CatchUp::Idle
            {
                follower.set_catch_up(CatchUp::Queued);
                enqueue(follower.store_id, peer_id);
            }
        }
    }

    /// Returns whether a follower waits for its turn among the regions that catch up on its store.
    pub(super) fn is_queued(&self, peer_id: u64) -> bool {
        let mut followers = self.followers.iter();

        followers.any(|follower| follower.peer_id == peer_id && follower.catch_up != CatchUp::Idle)
    }

    /// Takes a follower out of the queue. Returns `false` if it has not been waiting for its turn.
    pub(super) fn take_turn(&mut self, peer_id: u64) -> bool {
        let queued = self
            .followers
            .iter_mut()
            .find(|follower| follower.peer_id == peer_id && follower.catch_up == CatchUp::Queued);
        let Some(follower) = queued else {
            return false;
        };

        follower.set_catch_up(CatchUp::Idle);
        true
    }

    /// Returns the task that reads one message of entries, and reserves that much of the window.
    pub(super) fn begin_fetch(
        &mut self,
        facts: &Facts<'_>,
        peer_id: u64,
        indexes: Range<u64>,
    ) -> Fetch {
        let max_bytes = facts.config.message_max_bytes;
        if let Some(follower) = self.follower(facts, peer_id) {
            follower.set_catch_up(CatchUp::Fetching(max_bytes));
        }

        Fetch {
            region_id: facts.region_id(),
            follower: peer_id,
            term: facts.term,
            indexes,
            max_bytes,
        }
    }

    pub(super) fn end_fetch(&mut self, facts: &Facts<'_>, peer_id: u64) {
        if let Some(follower) = self.follower(facts, peer_id) {
            follower.set_catch_up(CatchUp::Idle);
        }
    }

    /// Adds the bytes that the followers hold in their windows to `sum`, with the store's id.
    pub(super) fn charged(&self, mut sum: impl FnMut(u64, u64)) {
        for follower in &self.followers {
            let inflight = follower.inflight.iter().map(|charge| charge.bytes);
            sum(follower.store_id, inflight.sum());

            if let CatchUp::Fetching(bytes) = follower.catch_up {
                sum(follower.store_id, bytes);
            }
        }
    }
}

/// Returns the next index of a follower to which raft-rs would send entries of the log now, if it
/// had them.
pub(super) fn next_index_if_behind(
    facts: &Facts<'_>,
    membership: &Membership,
    peer_id: u64,
) -> Option<u64> {
    let progress = facts.progress.get(peer_id)?;
    let log_indexes = facts.truncated_index + 1..=facts.appended_index;

    let is_behind = log_indexes.contains(&progress.next_idx)
        && peer_id != facts.peer_id()
        && facts.is_leader()
        && !progress.is_paused()
        && progress.pending_request_snapshot == raft::INVALID_INDEX
        && !is_spared(facts, membership, peer_id);
    is_behind.then_some(progress.next_idx)
}

/// Returns whether a follower gets no entries because its disk has only its reserve left.
pub(super) fn is_spared(facts: &Facts<'_>, membership: &Membership, peer_id: u64) -> bool {
    let Some(meta) = facts.meta else {
        return false;
    };
    let disk_status_of = |peer_id| {
        let member = facts.member(peer_id)?;
        Some(meta.disk_status_of(member.get_store_id()))
    };

    // Every proposal asks this for each follower, so the usual case must not allocate.
    let Some(status) = disk_status_of(peer_id).filter(|status| *status != DiskStatus::Normal)
    else {
        return false;
    };

    // `fullest_needed_store` knows only of stores that have failed, not of single peers. A spared
    // follower is stuck too, but can be given entries again at any time.
    let has_failed = |voter: u64| {
        let is_silent =
            membership.has_missed_heartbeats(facts, voter) && !facts.is_on_silent_store(voter);
        let has_space = disk_status_of(voter) == Some(DiskStatus::Normal);

        is_silent || (has_space && membership.is_stuck(facts, voter))
    };

    // If the follower itself is slow to respond, the quorum needs it even less.
    let voters = facts.voter_sets().into_iter().flatten();
    let mut other_followers = voters.filter(|voter| *voter != facts.peer_id() && *voter != peer_id);

    let needed = meta.fullest_needed_store(facts.region);
    needed.is_none_or(|(_, needed_status)| needed_status < status)
        && !other_followers.any(has_failed)
}

#[cfg(test)]
mod tests {
    use kvproto_messages::disk_usage::DiskUsage;

    use super::*;
    use crate::peer::facts::fixture::{Fixture, LAST_INDEX};

    #[test]
    fn full_window_pauses_its_follower_until_the_entries_are_acknowledged() {
        let mut fixture = Fixture::new();
        let membership = Membership::default();
        let mut flow = Flow::default();

        let mut entry = Entry::default();
        entry.index = LAST_INDEX + 1;
        entry.data = vec![0; fixture.leader().config.inflight_max_bytes as usize].into();
        let mut append = Message::default();
        append.to = 2;
        append.entries.push(entry);

        fixture.progress_mut(2).next_idx = LAST_INDEX + 2;
        flow.charge_new_entries(&fixture.leader(), &append);
        flow.release_acknowledged(&fixture.leader());
        assert_eq!(flow.paused_followers(&fixture.leader(), &membership), [2]);

        fixture.set_match_index(2, LAST_INDEX + 1);
        flow.release_acknowledged(&fixture.leader());
        let paused = flow.paused_followers(&fixture.leader(), &membership);
        assert!(paused.is_empty());
    }

    #[test]
    fn follower_that_is_behind_is_queued_once_for_each_turn() {
        let mut fixture = Fixture::new();
        fixture.set_match_index(3, LAST_INDEX - 5);

        let queue = |flow: &mut Flow| {
            let mut queued = Vec::new();
            let enqueue = |_, peer_id| queued.push(peer_id);
            flow.queue_followers_behind(&fixture.leader(), &Membership::default(), enqueue);
            queued
        };

        let mut flow = Flow::default();
        assert_eq!(queue(&mut flow), [3]);
        assert!(queue(&mut flow).is_empty());

        assert!(flow.take_turn(3));
        assert!(!flow.take_turn(3));
        assert_eq!(queue(&mut flow), [3]);
    }

    #[test]
    fn follower_with_a_full_disk_is_spared_unless_the_other_one_has_failed() {
        let fixture = Fixture::new();
        let facts = fixture.leader();
        let meta = facts.meta.unwrap();
        meta.record_disk_usage(3, DiskUsage::AlreadyFull);

        let mut membership = Membership::default();
        assert!(is_spared(&facts, &membership, 3));
        assert!(!is_spared(&facts, &membership, 2));

        membership.mark_down(&facts, 2);
        assert!(!is_spared(&facts, &membership, 3));
    }
}
