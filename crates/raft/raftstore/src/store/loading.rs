//! Loads peers from their persisted state, and completes what a restart has interrupted.

use std::collections::BTreeSet;

use engine_traits::KvEngine;
use kvproto_messages::raft_serverpb::{PeerState, RegionLocalState};
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::peer_table::is_stand_in;
use crate::meta::range_of;
use crate::output::Event;
use crate::peer::{Peer, StoreContext};
use crate::tasks::{Destroy, destroy_all};
use crate::{Error, Result, StoreMeta, members, old_copy, states};

/// What the persisted state of a region has yielded.
pub(super) enum Loaded<L: RaftLog> {
    /// The peer, or a quarantined stand-in if the state is corrupt.
    Peer(Box<Peer<L>>),
    /// The state is corrupt, and does not even name the peer. The event reports that.
    Corrupt(Event),
}

impl<L: RaftLog> Loaded<L> {
    fn corrupt(region_id: u64, what: String) -> Self {
        tracing::error!(
            region_id,
            error = what,
            "region is corrupt and does not serve"
        );
        Loaded::Corrupt(Event::Corrupt {
            region_id,
            what,
            has_lost_writes: false,
        })
    }
}

/// Claims the range of each region of a store, and passes the region with its id to `add`.
pub(super) fn load_all<L: RaftLog>(
    context: &StoreContext<L>,
    engine: &impl KvEngine,
    meta: &StoreMeta,
    mut add: impl FnMut(u64, Loaded<L>),
) -> Result<()> {
    let mut logs_without_state: BTreeSet<u64> = context.log.regions().into_iter().collect();
    let mut unfinished_removals = Vec::new();

    for mut state in states::region_states(engine)? {
        let region_id = state.get_region().get_id();
        let has_log = logs_without_state.remove(&region_id);

        if state.get_state() != PeerState::Tombstone {
            meta.set_claim(region_id, Some(range_of(state.get_region())));
            add(region_id, load(context, engine, state)?);
        } else if has_log && has_entries(&context.log, region_id)? {
            // The data of a merged region belongs to its target.
            unfinished_removals.push(if state.has_merge_state() {
                Destroy::log_of(region_id)
            } else {
                Destroy::of(state.take_region())
            });
        }
    }

    if !unfinished_removals.is_empty() {
        destroy_all(&unfinished_removals, engine, &context.log)?;
    }

    for region_id in logs_without_state {
        if has_entries(&context.log, region_id)? {
            let what = "the Raft log has entries, but the region state is missing";
            add(region_id, Loaded::corrupt(region_id, what.to_owned()));
        }
    }
    Ok(())
}

/// A log without entries is the vote of an uninitialized peer.
fn has_entries(log: &impl RaftLog, region_id: u64) -> Result<bool> {
    let state = log.raft_state(region_id)?;

    Ok(state.is_none_or(|state| state.get_last_index() != 0))
}

pub(super) fn load<L: RaftLog>(
    context: &StoreContext<L>,
    engine: &impl KvEngine,
    state: RegionLocalState,
) -> Result<Loaded<L>> {
    let what = match Peer::load(context.clone(), engine, state.clone()) {
        Err(Error::Corrupt { what, .. }) => what,
        loaded => return Ok(Loaded::Peer(Box::new(loaded?))),
    };

    let me = members::on_store(state.get_region(), context.store_id);
    let Some(me) = me.filter(|me| me.get_id() != 0).cloned() else {
        return Ok(Loaded::corrupt(state.get_region().get_id(), what));
    };

    let stand_in = Peer::stand_in(context.clone(), state, me, what)?;
    Ok(Loaded::Peer(Box::new(stand_in)))
}

/// Loads the peer that takes over from `previous`, whose snapshot was rejected before anything
/// changed on disk.
pub(super) fn reload<L: RaftLog>(
    context: &StoreContext<L>,
    engine: &impl KvEngine,
    previous: &Peer<L>,
) -> Result<Loaded<L>> {
    let region_id = previous.region().get_id();
    let has_data = |state: &RegionLocalState| {
        matches!(state.get_state(), PeerState::Normal | PeerState::Merging)
    };

    let mut loaded = match states::region_state(engine, region_id)?.filter(has_data) {
        Some(state) => load(context, engine, state)?,
        None => {
            let me = previous.me().clone();
            let epoch = previous.region().get_region_epoch().clone();
            let peer = Peer::uninitialized(context.clone(), region_id, me, epoch)?;
            Loaded::Peer(Box::new(peer))
        }
    };

    if let Loaded::Peer(peer) = &mut loaded {
        peer.inherit_vote_guard(previous);
    }
    Ok(loaded)
}

/// Returns the fenced replica itself, if `stand_in` stands in for a replica of an old copy.
///
/// Such a replica must not vote, but its log is as valid as that of a lagging follower. After a
/// crash, only the log has the writes that the engine had not flushed.
pub(super) fn load_old_copy<L: RaftLog>(
    context: &StoreContext<L>,
    engine: &impl KvEngine,
    stand_in: &Peer<L>,
    now: Instant,
) -> Result<Option<Box<Peer<L>>>> {
    if !is_stand_in(stand_in)
        || !stand_in.is_initialized()
        || !old_copy::is_distrusted(engine, stand_in.me().get_id())?
    {
        return Ok(None);
    }

    let region_id = stand_in.region().get_id();
    let Some(state) = states::region_state(engine, region_id)? else {
        return Ok(None);
    };

    match Peer::load_fenced(context.clone(), engine, state, now) {
        Ok(peer) => Ok(Some(Box::new(peer))),
        Err(Error::Corrupt { what, .. }) => {
            tracing::warn!(region_id, error = what, "log of an old copy is not applied");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}
