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
use kvproto::metapb;
use kvproto::raft_cmdpb::{AdminCmdType, AdminRequest};
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::{Notice, Peer};
use crate::apply::HASH_CONTEXT_PREFIX;
use crate::{Feature, Rejection, members, rejections};

/// The leader waits for the hashes for this many election timeouts.
const TIMEOUTS_MAX: usize = 12;

/// The result of a consistency check.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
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

#[derive(Default)]
pub(super) struct Consistency {
    /// The index and context of an applied `ComputeHash`, until the store has started the task.
    requested: Option<(u64, Vec<u8>)>,
    /// The index and the result of the last task.
    own: Option<(u64, Option<u32>)>,
    /// The index and the hash of the last `VerifyHash`.
    expected: Option<(u64, u32)>,
    /// The check that this peer runs as leader.
    check: Option<Check>,
}

struct Check {
    index: u64,
    /// The responses, by peer id.
    hashes: BTreeMap<u64, Option<u32>>,
    ticks: usize,
    reply: ConsistencyReply,
}

impl<L: RaftLog> Peer<L> {
    fn consistency(&mut self) -> &mut Consistency {
        self.consistency.get_or_insert_default()
    }

    fn running_check(&mut self) -> Option<&mut Check> {
        self.consistency.as_mut()?.check.as_mut()
    }

    pub(super) fn is_checking_consistency(&self) -> bool {
        self.consistency
            .as_ref()
            .is_some_and(|it| it.check.is_some())
    }

    /// Starts a check. Every replica passes `context` to its hasher.
    pub(crate) fn check_consistency(
        &mut self,
        context: &[u8],
        reply: ConsistencyReply,
        now: Instant,
    ) {
        let region_id = self.region().get_id();
        if let Err(error) = self.state().check_leader() {
            return reply(Err(rejections::of(error)));
        }
        if !self.supports(Feature::ConsistencyCheck) {
            let what = "not all stores support consistency checks: finish the upgrade first";
            return reply(Err(rejections::invalid(region_id, what)));
        }
        if self.is_checking_consistency() {
            let what = "another consistency check of this region is in progress";
            return reply(Err(region_error::server_is_busy(what).into()));
        }
        let mut request = AdminRequest::default();
        request.set_cmd_type(AdminCmdType::ComputeHash);
        let context = [HASH_CONTEXT_PREFIX, context].concat();
        request.mut_compute_hash().set_context(context);
        let Some(at) = self.propose_own(request, now) else {
            return reply(Err(region_error::not_leader(region_id, None).into()));
        };
        // The followers should apply the entry now, not after the next write.
        self.raft.skip_bcast_commit(false);
        self.consistency().check = Some(Check {
            index: at.index,
            hashes: BTreeMap::new(),
            ticks: 0,
            reply,
        });
    }

    pub(super) fn abort_consistency_check(&mut self, error: &Rejection) {
        if let Some(check) = self.take_check() {
            (check.reply)(Err(error.clone()));
        }
    }

    fn take_check(&mut self) -> Option<Check> {
        let check = self.consistency.as_mut()?.check.take()?;
        self.raft
            .skip_bcast_commit(self.proposals.changing.is_none());
        Some(check)
    }

    pub(super) fn request_hash(&mut self, index: u64, context: Vec<u8>) {
        self.consistency().requested = Some((index, context));
    }

    /// Returns the index and context for which the data in the engine must be hashed now.
    pub(crate) fn take_hash_request(&mut self) -> Option<(u64, Vec<u8>)> {
        let (index, context) = self.consistency.as_mut()?.requested.take()?;
        assert_eq!(index, self.apply.applied().index, "apply went past a hash");
        Some((index, context))
    }

    /// Takes the hash of this replica.
    pub(crate) fn hashed(&mut self, index: u64, hash: Option<u32>, now: Instant) {
        // A snapshot or a new peer has replaced the data that was hashed.
        if self.consistency.is_none() || self.is_restoring() {
            return;
        }
        self.consistency().own = Some((index, hash));
        match self.leader().cloned() {
            Some(leader) if !self.is_leader() => self.send_hash(&leader, index),
            _ => self.record_hash(self.me.get_id(), index, hash, now),
        }
        self.verify_hash();
    }

    pub(super) fn send_hash(&mut self, to: &metapb::Peer, index: u64) {
        let own = self.consistency.as_ref().and_then(|it| it.own);
        if let Some((_, hash)) = own.filter(|(at, _)| *at == index) {
            self.send_notice(to, Notice::Hash(index, hash));
        }
    }

    pub(super) fn record_hash(
        &mut self,
        peer_id: u64,
        index: u64,
        hash: Option<u32>,
        now: Instant,
    ) {
        if let Some(check) = self.running_check().filter(|it| it.index == index) {
            check.hashes.insert(peer_id, hash);
            if self.awaited_peers().is_empty() {
                self.finish_consistency_check(now);
            }
        }
    }

    /// Returns the peers that can still respond to the running check.
    fn awaited_peers(&self) -> Vec<metapb::Peer> {
        let Some(check) = self.consistency.as_ref().and_then(|it| it.check.as_ref()) else {
            return Vec::new();
        };
        let is_down =
            |id| id != self.me.get_id() && (self.is_silent(id) || self.is_on_silent_store(id));
        let peers = self.region().get_peers().iter();
        let awaited =
            peers.filter(|it| !check.hashes.contains_key(&it.get_id()) && !is_down(it.get_id()));
        awaited.cloned().collect()
    }

    /// Asks again for the missing hashes, or ends the check.
    pub(super) fn tick_consistency_check(&mut self, now: Instant) {
        let ticks_max = TIMEOUTS_MAX * self.context.config.election_ticks;
        let Some(check) = self.running_check() else {
            return;
        };
        check.ticks += 1;
        let (index, ticks) = (check.index, check.ticks);
        let awaited = self.awaited_peers();
        if awaited.is_empty() || ticks > ticks_max {
            return self.finish_consistency_check(now);
        }
        let own = self.me.get_id();
        for peer in awaited.iter().filter(|it| it.get_id() != own) {
            self.send_notice(peer, Notice::HashRequest(index));
        }
    }

    fn finish_consistency_check(&mut self, now: Instant) {
        let Some(check) = self.take_check() else {
            return;
        };
        let hash_of = |peer_id: u64| check.hashes.get(&peer_id).copied().flatten();
        let has_majority = |hash: &u32| {
            members::voters(self.region()).iter().all(|set| {
                set.iter().filter(|id| hash_of(**id) == Some(*hash)).count() * 2 > set.len()
            })
        };
        let peers = self.region().get_peers().iter();
        let report = ConsistencyReport {
            index: check.index,
            hashes: peers.map(|it| (it.clone(), hash_of(it.get_id()))).collect(),
            majority: check.hashes.values().flatten().copied().find(has_majority),
        };
        if report.has_mismatch() {
            let region_id = self.region().get_id();
            tracing::error!(
                region_id,
                ?report,
                "consistency check found diverged replicas"
            );
        }
        if let Some(hash) = report.majority.filter(|_| report.has_mismatch()) {
            let mut request = AdminRequest::default();
            request.set_cmd_type(AdminCmdType::VerifyHash);
            let verify = request.mut_verify_hash();
            verify.set_index(check.index);
            verify.set_hash(hash.to_be_bytes().to_vec());
            verify.set_context(HASH_CONTEXT_PREFIX.to_vec());
            self.propose_own(request, now);
        }
        (check.reply)(Ok(report));
    }

    pub(super) fn expect_hash(&mut self, index: u64, hash: u32) {
        self.consistency().expected = Some((index, hash));
        self.verify_hash();
    }

    fn verify_hash(&mut self) {
        let Consistency { own, expected, .. } = *self.consistency();
        if let (Some((index, Some(own))), Some((at, expected))) = (own, expected)
            && index == at
            && own != expected
        {
            self.quarantine_diverged(format!(
                "its data at index {index} has hash {own:08x}, but a majority has {expected:08x}"
            ));
        }
    }
}
