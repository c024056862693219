//! The consistency check, which finds a replica whose data differs from that of the others.
//!
//! 1. The leader proposes `ComputeHash`. Each replica hashes its data as of that entry, and sends
//!    the hash to the leader.
//! 2. If a majority of the voters agree and another replica differs, the leader proposes
//!    `VerifyHash` with the majority's hash.
//! 3. A replica that applies `VerifyHash` and has another hash quarantines itself, even the leader.
//!
//! Without a majority no replica is quarantined, because any of them may be the correct one.

use std::collections::BTreeMap;

use kv::region_error;
use kvproto_messages::metapb;
use kvproto_messages::raft_cmdpb::RaftCmdRequest;

use super::wire::commands;
use super::{Facts, Membership, Notice, Outbox};
use crate::{Rejection, rejections};

/// The leader waits for the hashes for this many election timeouts.
const TIMEOUTS_MAX: usize = 12;

/// The result of a consistency check.
#[derive(Clone, Debug, PartialEq)]
pub struct ConsistencyReport {
    /// The index at which the replicas were compared.
    pub index: u64,
    /// The hash of each replica, or `None` if it did not respond or could not be compared.
    pub hashes: Vec<(metapb::Peer, Option<u32>)>,
    /// The hash of a majority of the voters. Replicas with another hash are quarantined.
    pub majority: Option<u32>,
}

impl ConsistencyReport {
    /// Returns whether two replicas have different hashes.
    #[must_use]
    pub fn has_mismatch(&self) -> bool {
        let mut hashes = self.hashes.iter().filter_map(|(_, hash)| *hash);
        let first = hashes.next();
        hashes.any(|hash| Some(hash) != first)
    }
}

/// The callback of a consistency check.
pub type ConsistencyReply = Box<dyn FnOnce(Result<ConsistencyReport, Rejection>) + Send>;

/// A peer's part in consistency checks. Most peers never have one, and then this takes no memory.
#[derive(Default)]
pub(super) struct Consistency(Option<Box<State>>);

#[derive(Default)]
struct State {
    /// The index and context of an applied `ComputeHash`, until the store has started the task.
    requested: Option<(u64, Vec<u8>)>,
    /// The index of the last `ComputeHash` that this peer has applied since it was created.
    last_requested_index: u64,
    /// The index and the result of the last task.
    own: Option<(u64, Option<u32>)>,
    /// The index and the hash of the last `VerifyHash`.
    expected: Option<(u64, u32)>,
    check: Option<Check>,
}

/// The check that a peer runs as leader.
pub(super) struct Check {
    index: u64,
    /// The responses, by peer id.
    hashes: BTreeMap<u64, Option<u32>>,
    ticks: usize,
    reply: ConsistencyReply,
}

/// The leader's side.
impl Consistency {
    fn state(&mut self) -> &mut State {
        self.0.get_or_insert_default()
    }

    fn running_check(&mut self) -> Option<&mut Check> {
        self.0.as_mut()?.check.as_mut()
    }

    pub(super) fn is_checking(&self) -> bool {
        self.0.as_ref().is_some_and(|state| state.check.is_some())
    }

    /// Checks that this peer can start a check now.
    pub(super) fn admit(&self, facts: &Facts<'_>) -> Result<(), Rejection> {
        facts.peer_state().check_leader().map_err(rejections::of)?;

        if facts.may_have_tikv_store() {
            let reason = "not all stores support consistency checks: finish the upgrade first, \
                or retry after the next store heartbeat if it has just ended";
            return Err(facts.invalid(reason));
        }
        if self.is_checking() {
            let reason = "another consistency check of this region is in progress";
            return Err(region_error::server_is_busy(reason).into());
        }
        Ok(())
    }

    /// Starts a check whose `ComputeHash` is proposed at `index`.
    pub(super) fn begin_check(&mut self, index: u64, reply: ConsistencyReply) {
        assert!(!self.is_checking(), "a second check at index {index}");

        self.state().check = Some(Check {
            index,
            hashes: BTreeMap::new(),
            ticks: 0,
            reply,
        });
    }

    pub(super) fn record_hash(&mut self, peer_id: u64, index: u64, hash: Option<u32>) {
        if let Some(check) = self.running_check().filter(|check| check.index == index) {
            check.hashes.insert(peer_id, hash);
        }
    }

    /// Returns whether a check is running, and has nothing left to wait for.
    pub(super) fn is_complete(&self, facts: &Facts<'_>, membership: &Membership) -> bool {
        let check = self.0.as_ref().and_then(|state| state.check.as_ref());

        check.is_some_and(|check| check.awaited_peers(facts, membership).is_empty())
    }

    /// Asks again for the missing hashes.
    pub(super) fn tick(&mut self, facts: &Facts<'_>, membership: &Membership, outbox: &mut Outbox) {
        let Some(check) = self.running_check() else {
            return;
        };
        check.ticks += 1;

        for peer in check.awaited_peers(facts, membership) {
            if peer.get_id() != facts.peer_id() {
                outbox.notify(facts, peer, Notice::HashRequest(check.index));
            }
        }
    }

    pub(super) fn take_check(&mut self) -> Option<Check> {
        self.0.as_mut()?.check.take()
    }
}

/// Each replica's side.
impl Consistency {
    pub(super) fn request_hash(&mut self, index: u64, context: Vec<u8>) {
        let state = self.state();

        state.requested = Some((index, context));
        state.last_requested_index = index;
    }

    /// Returns the index and context for which the data in the engine must be hashed now.
    pub(super) fn take_hash_request(&mut self, applied: u64) -> Option<(u64, Vec<u8>)> {
        let (index, context) = self.0.as_mut()?.requested.take()?;
        assert_eq!(index, applied, "apply went past a hash");

        Some((index, context))
    }

    /// Takes the hash of this replica. Returns `false` if a snapshot or a new peer has replaced the
    /// data that was hashed.
    pub(super) fn set_own_hash(&mut self, index: u64, hash: Option<u32>) -> bool {
        let Some(state) = &mut self.0 else {
            return false;
        };

        state.own = Some((index, hash));
        true
    }

    /// Sends this replica's hash to the leader, or records it for the check of this peer.
    pub(super) fn report_own_hash(&mut self, facts: &Facts<'_>, outbox: &mut Outbox) {
        let (index, hash) = self.state().own.expect("the replica has a hash");

        match facts.leader() {
            Some(leader) if !facts.is_leader() => {
                outbox.notify(facts, leader, Notice::Hash(index, hash));
            }
            _ => self.record_hash(facts.peer_id(), index, hash),
        }
    }

    /// Returns the response to a request for this replica's hash at `index`, or `None` if the hash
    /// is yet to come.
    pub(super) fn hash_notice(&self, facts: &Facts<'_>, index: u64) -> Option<Notice> {
        let state = self.0.as_ref();

        match state.filter(|state| state.last_requested_index == index) {
            Some(state) => {
                let (hashed_index, hash) = state.own?;

                (hashed_index == index).then_some(Notice::Hash(index, hash))
            }
            // A snapshot or a restart has taken the replica past the entry. Without a response,
            // the leader would wait until its time limit.
            None if facts.applied.index >= index => Some(Notice::Hash(index, None)),
            None => None,
        }
    }

    pub(super) fn expect_hash(&mut self, index: u64, hash: u32) {
        self.state().expected = Some((index, hash));
    }

    /// Describes how this replica differs from the majority, if it does.
    pub(super) fn divergence(&self) -> Option<String> {
        let state = self.0.as_ref()?;
        let (index, own) = state.own?;
        let own = own?;
        let (expected_index, expected) = state.expected?;

        (index == expected_index && own != expected).then(|| {
            format!(
                "its data at index {index} has hash {own:08x}, but a majority has {expected:08x}"
            )
        })
    }
}

impl Check {
    /// Returns the peers that can still respond in time.
    fn awaited_peers<'a>(
        &self,
        facts: &Facts<'a>,
        membership: &Membership,
    ) -> Vec<&'a metapb::Peer> {
        if self.ticks > TIMEOUTS_MAX * facts.config.election_ticks {
            return Vec::new();
        }

        let members = facts.region.get_peers().iter();
        members
            .filter(|member| !self.hashes.contains_key(&member.get_id()))
            .filter(|member| !membership.is_down(facts, member.get_id()))
            .collect()
    }

    pub(super) fn abort(self, error: &Rejection) {
        (self.reply)(Err(error.clone()));
    }

    /// Replies with the report. Returns the `VerifyHash` to propose, if a replica differs from a
    /// majority.
    pub(super) fn finish(self, facts: &Facts<'_>) -> Option<RaftCmdRequest> {
        let hash_of = |peer_id: u64| self.hashes.get(&peer_id).copied().flatten();
        let has_majority = |hash: &u32| facts.is_quorum(|voter| hash_of(voter) == Some(*hash));

        let members = facts.region.get_peers().iter();
        let hashes = members.map(|member| (member.clone(), hash_of(member.get_id())));
        let report = ConsistencyReport {
            index: self.index,
            hashes: hashes.collect(),
            majority: self.hashes.values().flatten().copied().find(has_majority),
        };

        let mut verification = None;
        if report.has_mismatch() {
            tracing::error!(
                region_id = facts.region_id(),
                ?report,
                "consistency check found diverged replicas"
            );
            verification = report
                .majority
                .map(|hash| commands::verify_hash(facts, self.index, hash));
        }

        (self.reply)(Ok(report));
        verification
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;
    use crate::peer::facts::fixture::Fixture;

    #[test_case([Some(1), Some(1), Some(1)] => None; "all agree")]
    #[test_case([Some(2), Some(1), Some(1)] => Some((50, 1)); "the leader differs")]
    #[test_case([Some(1), Some(2), None] => None; "no majority")]
    fn hash_to_verify(hashes: [Option<u32>; 3]) -> Option<(u64, u32)> {
        let fixture = Fixture::new();
        let facts = fixture.leader();
        let membership = Membership::default();

        let mut consistency = Consistency::default();
        consistency.begin_check(50, Box::new(|report| assert!(report.is_ok())));
        assert!(consistency.admit(&facts).is_err());

        for (peer_id, hash) in (1..).zip(hashes) {
            consistency.record_hash(peer_id, 49, hash);
            assert!(!consistency.is_complete(&facts, &membership));

            consistency.record_hash(peer_id, 50, hash);
            assert_eq!(consistency.is_complete(&facts, &membership), peer_id == 3);
        }

        let command = consistency.take_check().unwrap().finish(&facts)?;
        let verify = command.get_admin_request().get_verify_hash();
        let hash = u32::from_be_bytes(verify.get_hash().try_into().unwrap());
        Some((verify.get_index(), hash))
    }

    #[test]
    fn replica_diverges_only_from_a_hash_of_the_same_index() {
        let mut consistency = Consistency::default();
        assert!(!consistency.set_own_hash(50, Some(1)), "none was requested");

        consistency.expect_hash(40, 2);
        assert!(consistency.set_own_hash(50, Some(1)));
        assert_eq!(consistency.divergence(), None);

        consistency.expect_hash(50, 2);
        assert!(consistency.divergence().is_some());
    }
}
