//! The leader lease: the time during which a leader may serve reads without contacting a quorum.
//!
//! 1. A follower that has acknowledged this leader does not vote for one election timeout after it
//!    received the leader's message. So no other leader can exist until then, counted from the time
//!    at which *the leader began the quorum round*: the responses prove nothing about later times.
//!    [`Config::lease`](crate::Config::lease) is shorter than that timeout on any clock.
//! 2. A read takes its snapshot first and then checks that the lease held at the time of the
//!    snapshot. In the opposite order, a pause in between could return data that another leader has
//!    already overwritten.
//! 3. In a leader transfer the transferee campaigns at once and the voters do not wait.
//!    `MsgTimeoutNow` may be delivered late, even after this peer has aborted the transfer. So once
//!    it is sent there is no lease for the rest of the term: reads use read index. If the transfer
//!    fails, the leader campaigns for a new term.
//! 4. Readers on other threads see the lease through [`SharedLease`]. It is revoked there before
//!    anything happens that would invalidate it.
//! 5. Between the commit of a change to the region's range and its apply on this store, another
//!    store may already lead a part of the range. So the lease is suspended for that time. A
//!    split of an earlier leader can be applied in the very round in which the lease begins, so
//!    readers also check that their region metadata is not older than the last split.
//! 6. The leader's clock may stand still while its machine is suspended, and the followers' clocks
//!    go on. The wall clock jumps afterwards. So only a renewal that began after the last jump
//!    counts, and reads use read index until there is one.
//!
//! With store liveness the lease is based on the support of other stores instead of the region's
//! quorum rounds, and needs no renewal: see `vote_guard`.
//!
//! Stores that are paused again and again cannot keep up their support. A region without a quorum
//! of other stores returns to a time-based lease:
//!
//! 7. It does so only in a new term, because a follower that is bound by support in a term sets no
//!    time-based guard in it. The leader ends its lease before it campaigns for that term.
//! 8. From then on it is a leader like one without store liveness, and points 1 to 6 apply. Its
//!    followers need not know the reason, so they may be of any release. Their stores durably
//!    record that they owe an election timeout after a restart (`vote_delay`).
//! 9. So the reports of pauses choose between two safe leases, and a wrong one costs only time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use fail::fail_point;
use kvproto_messages::eraftpb::Message;
use kvproto_messages::metapb;
use liveness::{HeartbeatResponse, Liveness, SUPPORT_DURATION_MAX, Supporter};
use parking_lot::RwLock;
use runtime::Instant;

use super::{Facts, LivenessTag, Proposals, is_from_leader, tagged_message};
use crate::output::Output;

/// The support that a lease needs from one voter set.
#[derive(Debug)]
struct SupportQuorum {
    needed: usize,
    supporters: Vec<Supporter>,
}

impl SupportQuorum {
    fn held_at(&self, time: Instant) -> bool {
        let supporters = self.supporters.iter();
        let holding = supporters.filter(|supporter| supporter.held_at(time));

        holding.count() >= self.needed
    }
}

/// A leader lease as readers on other threads see it.
#[derive(Clone, Debug, Default)]
pub struct SharedLease(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// How long a time-based lease lasts after the start of a quorum round.
    length: Duration,
    /// The end of a time-based lease, in nanoseconds. 0 if there is none.
    until: AtomicU64,
    /// The quorums of a support-based lease, one for each voter set.
    quorums: RwLock<Option<Vec<SupportQuorum>>>,
    /// The epoch version after the last split or merge.
    split_version: AtomicU64,
}

impl SharedLease {
    /// Returns whether the lease held at `time`. `last_clock_jump` is the result of
    /// [`runtime::Clock::last_jump`], which must be called after `time` was read.
    #[must_use]
    pub fn held_at(&self, time: Instant, last_clock_jump: Option<Instant>) -> bool {
        // A renewal from before the jump ends at most its length after the jump. A lease that lasts
        // beyond that time has been renewed since.
        let needed_until = |length: Duration| match last_clock_jump {
            Some(jump) => time.max(jump + length),
            None => time,
        };

        needed_until(self.0.length).as_nanos() < self.0.until.load(Ordering::SeqCst)
            || self.supported_at(needed_until(SUPPORT_DURATION_MAX))
    }

    /// Returns whether the lease covers the range that the region had at this epoch version. Must
    /// be called after [`held_at`](Self::held_at).
    #[must_use]
    pub fn covers_version(&self, version: u64) -> bool {
        version >= self.0.split_version.load(Ordering::SeqCst)
    }

    /// Returns whether the lease will have expired by `time` unless the region renews it.
    #[must_use]
    pub fn needs_renewal_by(&self, time: Instant) -> bool {
        time.as_nanos() >= self.0.until.load(Ordering::SeqCst) && self.0.quorums.read().is_none()
    }

    fn supported_at(&self, time: Instant) -> bool {
        match &*self.0.quorums.read() {
            Some(quorums) => quorums.iter().all(|quorum| quorum.held_at(time)),
            None => false,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The lease holds whenever a quorum backs it.
    Active,
    /// A change of the region's range is in flight.
    Suspended,
    /// No lease is possible before this peer leads a new term.
    Ended,
}

/// What the lease of a term is based on. It can change from time to support, but never back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Basis {
    Time,
    Support,
}

/// The lease of a peer. It does not hold until the peer is leader and a quorum has acknowledged it.
#[derive(Debug)]
pub(super) struct Lease {
    shared: SharedLease,
    state: State,
    /// That of the last term in which this peer was leader.
    basis: Basis,
    /// The support that binds each follower in this term, by peer id.
    supporters: BTreeMap<u64, Supporter>,
    /// The shared quorums do not reflect the current members and supporters.
    are_quorums_stale: bool,
}

impl Lease {
    pub(super) fn new(length: Duration) -> Self {
        let shared = Shared {
            length,
            ..Shared::default()
        };

        Lease {
            shared: SharedLease(Arc::new(shared)),
            state: State::Ended,
            basis: Basis::Time,
            supporters: BTreeMap::new(),
            are_quorums_stale: false,
        }
    }

    pub(super) fn shared(&self) -> SharedLease {
        self.shared.clone()
    }

    /// Returns whether the leader may serve a read without contacting a quorum.
    pub(super) fn allows_read(&self, facts: &Facts<'_>, now: Instant) -> bool {
        let hook = facts
            .meta
            .and_then(|meta| meta.hooks.last_clock_jump.as_ref());
        let last_clock_jump = hook.and_then(|last_jump| last_jump());

        self.shared.held_at(now, last_clock_jump)
    }

    /// Returns whether the lease holds if the clock has never stood still.
    fn holds(&self, now: Instant) -> bool {
        self.shared.held_at(now, None)
    }

    /// Returns whether no lease is possible before the next term.
    pub(super) fn has_ended(&self) -> bool {
        self.state == State::Ended
    }

    pub(super) fn uses_support(&self) -> bool {
        self.basis == Basis::Support
    }

    /// Returns whether this term's lease needs the support of stores that cannot give any.
    pub(super) fn lacks_supporting_stores(&self, facts: &Facts<'_>) -> bool {
        self.uses_support() && !has_quorum_with_liveness(facts)
    }

    /// Returns whether this term's lease needs the support of stores that are too slow to give it.
    pub(super) fn has_slow_supporters(&self, facts: &Facts<'_>) -> bool {
        self.uses_support() && !can_use_support(facts)
    }

    /// Returns whether a time-based lease is allowed and will have expired by `time`.
    pub(super) fn ends_before(&self, time: Instant) -> bool {
        !self.has_ended() && self.basis == Basis::Time && time.as_nanos() >= self.expiry()
    }

    /// Resets the lease when this peer becomes leader in a new term.
    pub(super) fn begin_term(&mut self, facts: &Facts<'_>) {
        assert!(facts.is_leader(), "only a leader begins a lease");
        self.revoke();

        self.state = State::Active;
        self.basis = match can_use_support(facts) {
            true => Basis::Support,
            false => Basis::Time,
        };
        self.supporters.clear();
        self.are_quorums_stale = true;

        fail_point!("raftstore_lease_from_election", |_| self
            .set_expiry(u64::MAX));
    }

    /// Ends the lease for this term: the peer has stepped down or sent `MsgTimeoutNow`.
    pub(super) fn end(&mut self) {
        fail_point!("raftstore_lease_kept_after_step_down", |_| ());

        self.revoke();
        self.state = State::Ended;
    }

    /// Extends the lease after a quorum has acknowledged a round that started at `began`. Never
    /// shortens it.
    pub(super) fn renew(&mut self, began: Instant) {
        fail_point!("raftstore_lease_without_end", !self.has_ended(), |_| self
            .set_expiry(u64::MAX));

        let expiry = (began + self.shared.0.length).as_nanos();
        if self.state == State::Active && self.basis == Basis::Time && expiry > self.expiry() {
            self.set_expiry(expiry);
        }
    }

    /// Renews the lease of a single-voter region. No other peer can lead it, so it can serve reads
    /// even when it cannot commit.
    pub(super) fn renew_if_singleton(&mut self, facts: &Facts<'_>, now: Instant) {
        if facts.is_singleton() && facts.has_own_entry_applied() {
            self.renew(now);
        }
    }

    /// Suspends the lease before the region's range changes.
    pub(super) fn suspend(&mut self) {
        fail_point!("raftstore_lease_while_splitting", |_| ());

        if self.state == State::Active {
            self.state = State::Suspended;
        }
        self.revoke();
    }

    /// Allows the lease again after the range change was applied or dropped.
    pub(super) fn resume(&mut self) {
        if self.state == State::Suspended {
            self.state = State::Active;
        }
        self.are_quorums_stale = true;
    }

    /// Stops lease reads with region metadata from before an applied split or merge.
    pub(super) fn range_changed(&self, region: &metapb::Region) {
        let version = region.get_region_epoch().get_version();

        self.shared.0.split_version.store(version, Ordering::SeqCst);
    }

    pub(super) fn members_changed(&mut self) {
        self.are_quorums_stale = true;
    }

    /// Switches a leader from a time-based to a support-based lease if that has become possible.
    pub(super) fn try_switch_to_support(&mut self, facts: &Facts<'_>) {
        if facts.is_leader() && self.basis == Basis::Time && can_use_support(facts) {
            self.revoke();
            self.basis = Basis::Support;
            self.are_quorums_stale = true;
        }
    }

    /// Records the support that a follower reports as binding it in this term.
    pub(super) fn record_supporter(
        &mut self,
        facts: &Facts<'_>,
        follower: &metapb::Peer,
        support: HeartbeatResponse,
    ) {
        if let Some(liveness) = facts.liveness
            && let Some(supporter) = liveness.supporter(follower.get_store_id(), support)
        {
            self.supporters.insert(follower.get_id(), supporter);
            self.are_quorums_stale = true;
        }
    }

    /// Returns whether a follower is bound by support, as far as this leader knows.
    pub(super) fn is_supported_by(&self, peer_id: u64) -> bool {
        let supporter = self.supporters.get(&peer_id);

        supporter.is_some_and(|supporter| !supporter.is_over())
    }

    /// Publishes the current supporters to the readers.
    pub(super) fn update_quorums(&mut self, facts: &Facts<'_>) {
        if !self.are_quorums_stale || !self.uses_support() || !facts.has_own_entry_applied() {
            return;
        }
        self.are_quorums_stale = false;

        let quorums = facts.voter_sets().into_iter().map(|voters| {
            let majority = voters.len() / 2 + 1;
            let own_vote = usize::from(voters.contains(&facts.peer_id()));
            let supporters = voters.iter().filter_map(|voter| self.supporters.get(voter));

            SupportQuorum {
                needed: majority - own_vote,
                supporters: supporters.cloned().collect(),
            }
        });
        *self.shared.0.quorums.write() = (self.state == State::Active).then(|| quorums.collect());
    }

    /// Returns the tag with which a leader declares a support-based lease in a message.
    pub(super) fn tag_for(&self, facts: &Facts<'_>, message: &Message) -> Option<LivenessTag> {
        if !self.uses_support() || !is_from_leader(message) {
            return None;
        }

        let incarnation = facts.liveness?.incarnation();
        match self.is_supported_by(message.to) {
            true => Some(LivenessTag::UsesSupport(incarnation)),
            false => Some(LivenessTag::RequestsBinding(incarnation)),
        }
    }

    /// Frees the followers after this peer has stopped leading `term`. All of them get the message:
    /// some may be bound without having reported it yet.
    pub(super) fn release_followers(&mut self, facts: &Facts<'_>, term: u64, output: &mut Output) {
        self.supporters.clear();
        if !self.uses_support() {
            return;
        }

        let tag = LivenessTag::Released(term);
        for member in facts.other_members() {
            let release = tagged_message(facts.region, facts.me, member, tag);
            output.messages.push(release);
        }
    }

    pub(super) fn check_invariants(&self, facts: &Facts<'_>, proposals: &Proposals, now: Instant) {
        let region_id = facts.region_id();

        assert!(
            facts.is_leader() || !self.holds(now),
            "region {region_id} has a lease without being leader"
        );
        assert!(
            !proposals.is_changing_range() || !self.holds(now),
            "region {region_id} has a lease while its range changes"
        );
    }

    fn expiry(&self) -> u64 {
        self.shared.0.until.load(Ordering::SeqCst)
    }

    fn set_expiry(&self, nanos: u64) {
        self.shared.0.until.store(nanos, Ordering::SeqCst);
    }

    /// Makes the lease invalid for all readers.
    fn revoke(&self) {
        self.set_expiry(0);
        *self.shared.0.quorums.write() = None;
    }
}

/// Returns whether a quorum is on stores that can keep up their support, as far as is known.
///
/// One slow store among healthy ones must not get a time-based lease: that would keep its followers
/// from replacing it.
fn can_use_support(facts: &Facts<'_>) -> bool {
    has_quorum_on(facts, |liveness, store_id| {
        !liveness.lacks_liveness(store_id) && !liveness.has_recurring_pauses(store_id)
    })
}

/// Returns whether a quorum is on stores that are not known to lack store liveness.
fn has_quorum_with_liveness(facts: &Facts<'_>) -> bool {
    has_quorum_on(facts, |liveness, store_id| {
        !liveness.lacks_liveness(store_id)
    })
}

/// Returns whether this store uses store liveness, and a quorum is on stores that `qualify`.
fn has_quorum_on(facts: &Facts<'_>, qualify: impl Fn(&Liveness, u64) -> bool) -> bool {
    let Some(liveness) = facts.liveness else {
        return false;
    };

    facts.is_quorum(|voter| {
        let member = facts.member(voter);
        member.is_some_and(|member| qualify(liveness, member.get_store_id()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::facts::fixture::{Fixture, TERM, grant_support, liveness, peer, second};

    const LENGTH: Duration = Duration::from_secs(8);

    fn held_lease(fixture: &Fixture) -> Lease {
        let mut lease = Lease::new(LENGTH);
        lease.begin_term(&fixture.leader());
        lease.renew(second(0));
        lease
    }

    #[test]
    fn lease_counts_from_the_start_of_the_round_and_only_grows() {
        let mut lease = Lease::new(LENGTH);
        lease.renew(second(0));
        assert!(!lease.holds(second(0)), "a follower has no lease");

        lease.begin_term(&Fixture::new().leader());
        assert!(!lease.holds(second(0)));

        lease.renew(second(1));
        lease.renew(second(0));
        let shared = lease.shared();
        for (after, holds) in [(0, true), (8, true), (9, false)] {
            assert_eq!(lease.holds(second(after)), holds, "after {after} s");
            assert_eq!(
                shared.held_at(second(after), None),
                holds,
                "after {after} s"
            );
        }
    }

    #[test]
    fn lease_needs_a_renewal_that_began_after_the_last_clock_jump() {
        let mut lease = held_lease(&Fixture::new());
        let shared = lease.shared();
        let jump = Some(second(2));

        // The responses to this round were waiting in a socket when the machine was suspended.
        lease.renew(second(2));
        assert!(!shared.held_at(second(3), jump));

        lease.renew(second(3));
        assert!(shared.held_at(second(3), jump));
        assert!(!shared.held_at(second(11), jump));
    }

    #[test]
    fn leader_transfer_ends_the_lease_for_the_term() {
        let fixture = Fixture::new();
        let mut lease = held_lease(&fixture);
        let shared = lease.shared();

        lease.end();
        assert!(!shared.held_at(second(0), None));

        // The end of a range change does not bring it back either.
        lease.suspend();
        lease.resume();
        lease.renew(second(1));
        assert!(!lease.holds(second(1)));

        lease.begin_term(&fixture.leader());
        lease.renew(second(1));
        assert!(shared.held_at(second(1), None));
    }

    #[test]
    fn suspended_lease_needs_a_renewal_after_it_is_resumed() {
        let mut lease = held_lease(&Fixture::new());

        lease.suspend();
        lease.renew(second(1));
        lease.resume();
        assert!(!lease.holds(second(1)));

        lease.renew(second(1));
        assert!(lease.holds(second(1)));
    }

    #[test]
    fn support_based_lease_needs_a_bound_quorum_and_ignores_quorum_rounds() {
        let fixture = Fixture::new();
        let own_store = liveness(1);
        let facts = Facts {
            liveness: Some(&own_store),
            ..fixture.leader()
        };

        let mut lease = held_lease(&fixture);
        lease.try_switch_to_support(&facts);
        lease.renew(second(0));
        lease.update_quorums(&facts);
        assert!(!lease.holds(second(0)));

        own_store.request_support_from(&[2]);
        let support = grant_support(&liveness(2), &own_store, second(0));
        lease.record_supporter(&facts, &peer(2), support);
        lease.update_quorums(&facts);
        assert!(lease.holds(second(0)));
        assert!(!lease.holds(second(5)), "the support has expired");

        // Follower 3 has reported no binding, but may have one.
        let mut output = Output::default();
        lease.release_followers(&facts, TERM, &mut output);
        assert_eq!(output.messages.len(), 2);
    }
}
