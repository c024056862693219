//! What a peer remembers about its Raft role over time: the term that it leads, how long it has
//! missed a leader, and the state of a leader transfer from it or to it.

use kvproto_messages::eraftpb::Message;

use super::Facts;
use crate::Config;

/// Ticks after which a leader transfer is aborted. The region accepts no writes during a transfer.
const TRANSFER_TICKS_MAX: usize = 2;

#[derive(Default)]
pub(super) struct Role {
    /// The term in which this peer is leader, as last reported by `Event::Role`.
    led_term: Option<u64>,
    /// Ticks since the last message from a leader.
    leaderless_ticks: usize,
    /// Ticks since the pending leader transfer began.
    transfer_ticks: usize,
    /// A `MsgTimeoutNow` that raft-rs has ignored, and the commit index at that time.
    deferred_transfer: Option<(Message, u64)>,
    /// An unsafe recovery has stopped the peer: see `recovery`.
    is_fenced: bool,
}

impl Role {
    /// Returns whether the peer is reported as the leader of an earlier term. Within one round it
    /// may have lost its leadership and won another term.
    pub(super) fn has_led_earlier_term(&self, facts: &Facts<'_>) -> bool {
        self.led_term.is_some_and(|term| term != facts.term)
    }

    /// Returns whether raft-rs has ended the leadership that was last reported.
    pub(super) fn is_deposed(&self, facts: &Facts<'_>) -> bool {
        self.led_term.is_some() && (!facts.is_leader() || self.has_led_earlier_term(facts))
    }

    /// Records the current role. Returns the term that the peer has led until now.
    pub(super) fn update(&mut self, facts: &Facts<'_>) -> Option<u64> {
        let led_term = facts.is_leader().then_some(facts.term);

        std::mem::replace(&mut self.led_term, led_term)
    }

    /// Forgets the term that the peer has led, and returns it.
    pub(super) fn take_led_term(&mut self) -> Option<u64> {
        self.led_term.take()
    }

    pub(super) fn add_leaderless_ticks(&mut self, ticks: usize) {
        self.leaderless_ticks += ticks;
    }

    /// Records a sign of a leader, which may be this peer.
    pub(super) fn leader_seen(&mut self) {
        self.leaderless_ticks = 0;
    }

    /// Returns whether a bound follower should ask its leader whether it still leads. A higher term
    /// or a long silence may indicate a fault that affects only this region.
    pub(super) fn doubts_leader(&self, facts: &Facts<'_>) -> bool {
        !facts.knows_leader() || self.leaderless_ticks > facts.config.missing_leader_ticks
    }

    /// Returns whether the peer has been without a leader long enough to send a stale peer check in
    /// this tick.
    pub(super) fn is_stale_peer_check_due(&self, config: &Config) -> bool {
        let ticks = self.leaderless_ticks;

        ticks > 0 && ticks.is_multiple_of(config.missing_leader_ticks)
    }

    /// Counts a tick of a leader. Returns whether its pending transfer has timed out.
    pub(super) fn tick_transfer(&mut self, facts: &Facts<'_>) -> bool {
        self.transfer_ticks += 1;

        let has_timed_out = facts.transferee.is_some() && self.transfer_ticks > TRANSFER_TICKS_MAX;
        if facts.transferee.is_none() || has_timed_out {
            self.transfer_ticks = 0;
        }
        has_timed_out
    }

    /// Keeps a `MsgTimeoutNow` that has started no campaign, if unapplied entries can be the cause:
    /// raft-rs does not campaign while a committed conf change is unapplied.
    pub(super) fn defer_transfer(&mut self, facts: &Facts<'_>, timeout_now: Message) {
        let is_ignored = timeout_now.term == facts.term;

        if is_ignored && facts.applied.index < facts.commit_index {
            self.deferred_transfer = Some((timeout_now, facts.commit_index));
        }
    }

    /// Returns the deferred `MsgTimeoutNow` once its entries are applied, unless its term is over.
    /// To the leader it is a message that the network has delayed.
    pub(super) fn take_deferred_transfer(&mut self, facts: &Facts<'_>) -> Option<Message> {
        let (timeout_now, _) = self
            .deferred_transfer
            .take_if(|(_, commit_index)| *commit_index <= facts.applied.index)?;

        (timeout_now.term == facts.term).then_some(timeout_now)
    }

    pub(super) fn is_fenced(&self) -> bool {
        self.is_fenced
    }

    pub(super) fn fence(&mut self) {
        self.is_fenced = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::facts::fixture::{Fixture, TERM};

    #[test]
    fn leader_of_a_later_term_was_deposed_in_between() {
        let fixture = Fixture::new();
        let mut role = Role::default();
        assert!(!role.is_deposed(&fixture.follower()));

        assert_eq!(role.update(&fixture.leader()), None);
        assert!(!role.is_deposed(&fixture.leader()));
        assert!(role.is_deposed(&fixture.follower()));

        let reelected = Facts {
            term: TERM + 2,
            ..fixture.leader()
        };
        assert!(role.is_deposed(&reelected));
        assert_eq!(role.update(&reelected), Some(TERM));
    }

    #[test]
    fn each_transfer_has_its_own_timeout() {
        let fixture = Fixture::new();
        let transferring = Facts {
            transferee: Some(2),
            ..fixture.leader()
        };
        let mut role = Role::default();

        assert!(!role.tick_transfer(&transferring));
        assert!(!role.tick_transfer(&fixture.leader()));

        let timeouts = [(); 4].map(|()| role.tick_transfer(&transferring));
        assert_eq!(timeouts, [false, false, true, false]);
    }
}
