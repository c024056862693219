//! The store's side of a quarantine: it reports the replica to PD, and persists the decision.

use engine_traits::{KvEngine, WriteOptions};
use kvproto_messages::raft_serverpb::PeerState;
use raft_log_engine::RaftLog;

use super::PeerTable;
use super::peer_table::is_stand_in;
use crate::peer::Peer;
use crate::tasks::unless_full;
use crate::{Result, StoreMeta, old_copy, states};

/// Handles a peer that has reported its quarantine.
pub(super) fn report(region_id: u64, peers: &mut PeerTable<impl RaftLog>, meta: &StoreMeta) {
    let Some(peer) = peers.get(region_id) else {
        return;
    };

    meta.add_quarantined(region_id);
    if !peer.is_applying() {
        meta.cancel_splits(region_id);
    }
    peers.keep_ticking(region_id);
}

/// Records in the region state that the replica must not serve after a restart either.
pub(super) fn persist(peer: &mut Peer<impl RaftLog>, engine: &impl KvEngine) -> Result<()> {
    let region_id = peer.region().get_id();
    let mut batch = engine.write_batch();

    if let Some(mut state) = states::region_state(engine, region_id)? {
        state.set_state(PeerState::Unavailable);
        states::put_region_state(&mut batch, &state)?;
    }
    if peer.has_lost_writes() && !is_stand_in(peer) {
        old_copy::mark_lost_writes(&mut batch, region_id);
    }

    // On a full disk, the peer's next round retries.
    let written = engine.write(batch, &WriteOptions::SYNCED);
    if unless_full(written.map_err(Into::into))? {
        peer.quarantine_marked();
    }
    Ok(())
}
