//! The state of one region on this store.

use std::num::NonZeroU64;
use std::sync::Arc;

use engine_mem::MemSnapshot;
use kv::in_memory_locks::{LockTableQuota, RegionLocks, RegionStamp};
use kv::region_check::PeerState;
use kv::{LocalRegion, RegionBounds, RegionSnapshot, Result};
use kvproto_core::kvrpcpb::Context;
use kvproto_core::metapb;

use crate::Behaviour;
use crate::write::{Proposal, Request};

/// The term of a region's first leader.
const FIRST_TERM: u64 = 6;

pub(crate) struct RegionPeer {
    /// Also records whether the region is in a flashback.
    pub(crate) region: metapb::Region,
    pub(crate) peer: metapb::Peer,
    /// The leader that this peer knows of.
    pub(crate) leader: Option<metapb::Peer>,
    pub(crate) term: u64,
    pub(crate) behaviour: Behaviour,
    /// The in-memory pessimistic locks.
    pub(crate) locks: RegionLocks,
    /// The highest start timestamp of a finished flashback.
    pub(crate) flashback_ended: u64,
    /// The writes that arrived during [`Writes::Stuck`](crate::Writes::Stuck).
    pub(crate) stuck: Vec<Request>,
    /// The writes that are committed but not applied, in commit order.
    pub(crate) committed: Vec<Proposal>,
}

impl RegionPeer {
    pub(crate) fn new(local: LocalRegion, quota: &LockTableQuota) -> Self {
        let stamp = RegionStamp {
            term: FIRST_TERM,
            version: local.region.get_region_epoch().get_version(),
        };
        RegionPeer {
            leader: Some(local.peer.clone()),
            peer: local.peer,
            region: local.region,
            term: FIRST_TERM,
            behaviour: Behaviour::default(),
            locks: RegionLocks::new(stamp, quota.clone()),
            flashback_ended: 0,
            stuck: Vec::new(),
            committed: Vec::new(),
        }
    }

    pub(crate) fn stamp(&self) -> RegionStamp {
        RegionStamp {
            term: self.term,
            version: self.region.get_region_epoch().get_version(),
        }
    }

    fn state(&self) -> PeerState<'_> {
        PeerState {
            region: &self.region,
            store_id: self.peer.get_store_id(),
            peer_id: self.peer.get_id(),
            leader: self.leader.as_ref(),
            term: self.term,
        }
    }

    pub(crate) fn check_context(&self, ctx: &Context) -> Result<()> {
        self.state().check_context(ctx)
    }

    pub(crate) fn check_leader(&self) -> Result<()> {
        self.state().check_leader()
    }

    /// Replica reads and stale reads do not need the leader.
    pub(crate) fn check_read(&self, ctx: &Context) -> Result<()> {
        if !ctx.get_replica_read() && !ctx.get_stale_read() {
            return self.check_context(ctx);
        }
        self.state().check_peer(ctx)?;
        self.state().check_state(ctx)
    }

    pub(crate) fn view(&self, data: MemSnapshot) -> RegionSnapshot<MemSnapshot> {
        let bounds = Arc::new(RegionBounds::new(self.region.clone()));
        let (term, locks) = (NonZeroU64::new(self.term), self.locks.at(self.stamp()));
        RegionSnapshot::new(data, bounds, term, locks)
            .with_max_ts_synced(self.behaviour.max_ts_synced)
    }

    /// Ends the event streams of the committed writes without a result.
    pub(crate) fn lose_results(&mut self) {
        for proposal in &mut self.committed {
            proposal.events = None;
        }
    }

    /// Returns an up-to-date request context for the region.
    pub(crate) fn context(&self) -> Context {
        let local = LocalRegion {
            region: self.region.clone(),
            store_id: self.peer.get_store_id(),
            peer: self.peer.clone(),
        };
        local.context()
    }
}
