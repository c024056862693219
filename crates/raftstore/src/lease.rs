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
//!
//! With store liveness the lease is based on the support of other stores instead of the region's
//! quorum rounds, and needs no renewal: see `peer/vote_guard.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use fail::fail_point;
use liveness::Supporter;
use parking_lot::RwLock;
use runtime::Instant;

/// The support on which a lease is based. For each voter set: the number of supporters required,
/// and the supporters.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaseBasis(pub(crate) Vec<(usize, Vec<Supporter>)>);

impl LeaseBasis {
    fn held_at(&self, time: Instant) -> bool {
        self.0.iter().all(|(needed, supporters)| {
            let held = supporters.iter().filter(|it| it.held_at(time));
            held.count() >= *needed
        })
    }
}

/// A leader lease as readers on other threads see it.
#[derive(Clone, Debug, Default)]
pub struct SharedLease(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    until: AtomicU64,
    basis: RwLock<Option<LeaseBasis>>,
    /// The epoch version after the last split.
    split_version: AtomicU64,
}

impl SharedLease {
    /// Returns whether the lease held at `time`.
    #[must_use]
    pub fn held_at(&self, time: Instant) -> bool {
        time.as_nanos() < self.0.until.load(Ordering::SeqCst) || self.supported_at(time)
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
        time.as_nanos() >= self.0.until.load(Ordering::SeqCst) && self.0.basis.read().is_none()
    }

    fn supported_at(&self, time: Instant) -> bool {
        let basis = self.0.basis.read();
        basis.as_ref().is_some_and(|it| it.held_at(time))
    }
}

/// The lease of a peer. It does not hold until the peer is leader and a quorum has acknowledged it.
#[derive(Debug)]
pub(crate) struct Lease {
    length: Duration,
    shared: SharedLease,
    until: u64,
    /// Whether a lease is allowed in this term.
    possible: bool,
    /// Whether the lease is based only on liveness support in this term.
    uses_support: bool,
    /// A change of the region's range is in flight.
    suspended: bool,
}

impl Lease {
    pub(crate) fn new(length: Duration) -> Self {
        Lease {
            length,
            shared: SharedLease::default(),
            until: 0,
            possible: false,
            uses_support: false,
            suspended: false,
        }
    }

    pub(crate) fn shared(&self) -> SharedLease {
        self.shared.clone()
    }

    /// Resets the lease when this peer becomes leader in a new term.
    pub(crate) fn begin_term(&mut self, uses_support: bool) {
        self.set(0);
        self.possible = true;
        self.uses_support = uses_support;
        self.suspended = false;
        fail_point!("raftstore_lease_from_election", |_| self.set(u64::MAX));
    }

    /// Ends the lease for this term: the peer has stepped down or sent `MsgTimeoutNow`.
    pub(crate) fn end(&mut self) {
        fail_point!("raftstore_lease_goes_on", |_| ());
        self.set(0);
        self.possible = false;
    }

    /// Extends the lease after a quorum has acknowledged a round that started at `began`. Never
    /// shortens it.
    pub(crate) fn renew(&mut self, began: Instant) {
        fail_point!("raftstore_lease_without_end", self.possible, |_| self
            .set(u64::MAX));
        let until = (began + self.length).as_nanos();
        if self.possible && !self.uses_support && !self.suspended && until > self.until {
            self.set(until);
        }
    }

    /// Bases the lease on liveness support from now on, and discards the time-based lease.
    pub(crate) fn switch_to_support(&mut self) {
        self.set(0);
        self.uses_support = true;
    }

    /// Returns whether no lease is possible before the next term.
    pub(crate) fn has_ended(&self) -> bool {
        !self.possible
    }

    pub(crate) fn uses_support(&self) -> bool {
        self.uses_support
    }

    /// Replaces the support on which the lease is based.
    pub(crate) fn set_basis(&mut self, basis: LeaseBasis) {
        let holds = self.possible && self.uses_support && !self.suspended;
        *self.shared.0.basis.write() = holds.then_some(basis);
    }

    /// Suspends the lease before the region's range changes.
    pub(crate) fn suspend(&mut self) {
        fail_point!("raftstore_lease_while_splitting", |_| ());
        self.suspended = true;
        self.set(0);
    }

    /// Records that a split has given the region this epoch version.
    pub(crate) fn split(&self, version: u64) {
        self.shared.0.split_version.store(version, Ordering::SeqCst);
    }

    /// Allows the lease again after the range change was applied or dropped.
    pub(crate) fn resume(&mut self) {
        self.suspended = false;
    }

    pub(crate) fn holds(&self, now: Instant) -> bool {
        self.shared.held_at(now)
    }

    /// Returns whether a time-based lease is allowed and will have expired by `time`.
    pub(crate) fn ends_before(&self, time: Instant) -> bool {
        self.possible && !self.uses_support && time.as_nanos() >= self.until
    }

    /// Sets the expiry. 0 also clears the lease basis.
    fn set(&mut self, until: u64) {
        self.until = until;
        self.shared.0.until.store(until, Ordering::SeqCst);
        if until == 0 {
            *self.shared.0.basis.write() = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn lease_counts_from_the_start_of_the_round_and_only_grows() {
        let now = runtime::VirtualClock::new().now();
        let mut lease = Lease::new(8 * SECOND);
        lease.renew(now);
        assert!(!lease.holds(now), "a follower has no lease");
        lease.begin_term(false);
        assert!(!lease.holds(now));
        lease.renew(now + SECOND);
        lease.renew(now);
        let shared = lease.shared();
        for (after, holds) in [(0, true), (8, true), (9, false)] {
            let then = now + SECOND * after;
            assert_eq!(lease.holds(then), holds, "after {after} s");
            assert_eq!(shared.held_at(then), holds, "after {after} s");
        }
    }

    #[test]
    fn leader_transfer_ends_the_lease_for_the_term() {
        let now = runtime::VirtualClock::new().now();
        let mut lease = Lease::new(8 * SECOND);
        lease.begin_term(false);
        lease.renew(now);
        let shared = lease.shared();
        lease.end();
        assert!(!shared.held_at(now));
        lease.renew(now + SECOND);
        assert!(!lease.holds(now + SECOND));
        lease.begin_term(false);
        lease.renew(now + SECOND);
        assert!(shared.held_at(now + SECOND));
    }
}
