//! The peers that splits and recoveries have created in the engine, until their shards load them.
//!
//! A new peer waits for the log writes that an earlier peer of its region has in flight, because it
//! must find that peer's vote in the log.

use std::collections::BTreeMap;

use engine_traits::{KvEngine, WriteOptions};
use kvproto_messages::metapb::{self, Region};
use kvproto_messages::raft_serverpb::RaftMessage;
use raft_log_engine::RaftLog;

use super::loading::{self, Loaded};
use super::{PeerTable, Shard};
use crate::peer::{Peer, StoreContext};
use crate::{Error, Result, members, old_copy, snapshot, states};

/// Maximum number of initial messages that are kept for regions which a pending split will create.
const INITIAL_MESSAGES_MAX: usize = 10_000;

/// The peer of a region that a split has created. Its state is in the engine.
#[derive(Debug)]
pub struct NewPeer {
    region: Region,
    /// This store leads the parent region, so the peer campaigns at once.
    campaigns: bool,
}

impl NewPeer {
    /// Returns the region's id.
    #[must_use]
    pub fn region_id(&self) -> u64 {
        self.region.get_id()
    }

    pub(super) fn campaigns(&self) -> bool {
        self.campaigns
    }
}

pub(super) struct NewPeers {
    shard: Shard,
    waiting: Vec<NewPeer>,
    for_other_shards: Vec<NewPeer>,
    /// The initial messages for regions that cannot have a peer yet, by region.
    initial_messages: BTreeMap<u64, RaftMessage>,
}

impl NewPeers {
    pub(super) fn new(shard: &Shard) -> Self {
        NewPeers {
            shard: shard.clone(),
            waiting: Vec::new(),
            for_other_shards: Vec::new(),
            initial_messages: BTreeMap::new(),
        }
    }

    /// Hands the ranges of a split over to the regions that it has `created`, and queues those.
    pub(super) fn split(
        &mut self,
        parent_id: u64,
        parts: &[Region],
        created: &[Region],
        lead: bool,
    ) {
        let parent = parts.iter().find(|part| part.get_id() == parent_id);
        let parent = parent.expect("a split keeps its region");

        self.shard.meta().split(parent, created);
        self.queue(created, lead);
    }

    /// Queues regions whose states are in the engine, each for its shard.
    pub(super) fn queue(&mut self, created: &[Region], campaigns: bool) {
        for region in created {
            let new = NewPeer {
                region: region.clone(),
                campaigns,
            };

            if self.shard.owns(new.region_id()) {
                self.waiting.push(new);
            } else {
                self.for_other_shards.push(new);
            }
        }
    }

    /// Queues a peer that another shard has passed on.
    pub(super) fn receive(&mut self, new: NewPeer) {
        assert!(self.shard.owns(new.region_id()), "peer of another shard");
        self.waiting.push(new);
    }

    pub(super) fn take_for_other_shards(&mut self) -> Vec<NewPeer> {
        std::mem::take(&mut self.for_other_shards)
    }

    /// Returns the peers that need not wait any longer.
    pub(super) fn take_ready(&mut self, peers: &PeerTable<impl RaftLog>) -> Vec<NewPeer> {
        let is_ready = |new: &mut NewPeer| {
            let previous = peers.get(new.region_id());
            previous.is_none_or(|peer| peer.pending_log_changes() == 0)
        };

        self.waiting.extract_if(.., is_ready).collect()
    }

    /// Loads a new peer, which replaces `previous`, and ends the reservation of its region's id.
    /// Returns `None` if `previous` stays, and gets the data from a snapshot instead.
    pub(super) fn load<L: RaftLog>(
        &self,
        new: &NewPeer,
        previous: Option<&Peer<L>>,
        context: &StoreContext<L>,
        engine: &impl KvEngine,
    ) -> Result<Option<Loaded<L>>> {
        let meta = self.shard.meta();
        let region_id = new.region_id();

        if self.is_superseded(new, previous, engine)? {
            let mut batch = engine.write_batch();
            snapshot::clear(&new.region, &mut batch);
            states::delete_region(&mut batch, region_id);
            engine.write(batch, &WriteOptions::SYNCED)?;

            meta.end_split(region_id);
            meta.set_claim(region_id, None);
            return Ok(None);
        }

        let state = states::region_state(engine, region_id)?
            .ok_or_else(|| Error::corrupt(region_id, "region state is missing after split"))?;
        let mut loaded = loading::load(context, engine, state)?;
        meta.end_split(region_id);

        if let Loaded::Peer(peer) = &mut loaded {
            if let Some(previous) = previous {
                peer.inherit_vote_guard(previous);
            }
            if new.campaigns {
                peer.campaign();
            }
        }
        Ok(Some(loaded))
    }

    /// Returns whether the peer was removed and added again before the split was applied here, or
    /// has lost an earlier state.
    fn is_superseded<L: RaftLog>(
        &self,
        new: &NewPeer,
        previous: Option<&Peer<L>>,
        engine: &impl KvEngine,
    ) -> Result<bool> {
        let member = members::on_store(&new.region, self.shard.store_id());
        let peer_id = member.map(metapb::Peer::get_id);

        // Only an unsafe recovery applies a split of an old copy, and it needs the data.
        let is_old_copy = old_copy::is_distrusted(engine, peer_id.unwrap_or(u64::MAX))?;
        let has_lost_state = previous.is_some_and(Peer::is_quarantined) && !is_old_copy;
        let has_successor = previous.is_some_and(|peer| Some(peer.me().get_id()) > peer_id);

        Ok(has_successor || has_lost_state)
    }

    /// Keeps the message until its region has a peer, unless too many are kept.
    pub(super) fn keep_initial_message(&mut self, message: RaftMessage) {
        if self.initial_messages.len() < INITIAL_MESSAGES_MAX {
            self.initial_messages
                .insert(message.get_region_id(), message);
        }
    }

    pub(super) fn take_initial_message(&mut self, region_id: u64) -> Option<RaftMessage> {
        self.initial_messages.remove(&region_id)
    }
}
