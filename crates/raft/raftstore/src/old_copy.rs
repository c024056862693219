//! What a store records when a data directory, its own or another, was restored from an old copy.
//!
//! *On the restored store*, any peer may have forgotten votes and acknowledged entries. That
//! includes peers that were created after the copy, of which the store has no state at all. PD
//! allocates peer ids in ascending order, so one bound covers both: the store quarantines every
//! peer with a lower id, and the peers that replace them have higher ones. If a region has no
//! quorum to replace them, an unsafe recovery fences them and applies their logs.
//!
//! *On another store*, a replica may find that its leader lacks committed entries, because an
//! undetected copy has voted. That replica may have the last copy of acknowledged writes. It is
//! quarantined, and only an operator removes its data.

use engine_traits::{Cf, EngineIterator as _, IterOptions, KvEngine, WriteBatch, WriteOptions};
use kvproto_messages::raft_serverpb::PeerState;

use crate::{Error, Result, states};

/// Makes the store quarantine all peers with an id below `new_id`, which PD has just allocated.
/// The store must not be open.
pub fn distrust_peers_below(engine: &impl KvEngine, new_id: u64) -> engine_traits::Result<()> {
    let mut batch = engine.write_batch();
    batch.put(
        Cf::Raft,
        keys::TRUSTED_PEER_ID_MIN_KEY,
        &new_id.to_be_bytes(),
    );
    engine.write(batch, &WriteOptions::SYNCED)
}

/// The reason for the quarantine of a peer for which [`is_distrusted`] holds.
pub(crate) const DISTRUSTED: &str = "the data directory was restored from an old copy";

/// Returns whether a peer may have run on this store before the store was restored.
pub(crate) fn is_distrusted(engine: &impl KvEngine, peer_id: u64) -> Result<bool> {
    let Some(bound) = engine.get(Cf::Raft, keys::TRUSTED_PEER_ID_MIN_KEY)? else {
        return Ok(false);
    };
    Ok(peer_id < decode_id(&bound)?)
}

/// Begins the reason for the quarantine of a replica whose leader lacks its committed entries.
pub(crate) const LOST_WRITES: &str = "data loss";

/// Records that the replica of a region has committed entries that its leader lacks.
pub(crate) fn mark_lost_writes(batch: &mut impl WriteBatch, region_id: u64) {
    batch.put(Cf::Raft, &lost_writes_key(region_id), &[]);
}

/// Returns whether the store still has the replica that [`mark_lost_writes`] has marked.
pub(crate) fn has_lost_writes(engine: &impl KvEngine, region_id: u64) -> Result<bool> {
    if engine.get(Cf::Raft, &lost_writes_key(region_id))?.is_none() {
        return Ok(false);
    }

    // An unsafe recovery leaves the mark, and makes the replica a tombstone.
    let state = states::region_state(engine, region_id)?;
    Ok(state.is_some_and(|state| state.get_state() == PeerState::Unavailable))
}

/// Returns the regions that have lost writes which this store still has.
pub fn regions_with_lost_writes(engine: &impl KvEngine) -> Result<Vec<u64>> {
    let marks = IterOptions::between(lost_writes_key(0), lost_writes_key(u64::MAX));
    let mut iter = engine.iter(Cf::Raft, marks)?;

    let mut region_ids = Vec::new();
    let mut is_valid = iter.seek_to_first()?;
    while is_valid {
        let region_id = decode_id(&iter.key()[keys::LOST_WRITES_PREFIX.len()..])?;
        if has_lost_writes(engine, region_id)? {
            region_ids.push(region_id);
        }
        is_valid = iter.next()?;
    }
    Ok(region_ids)
}

fn lost_writes_key(region_id: u64) -> Vec<u8> {
    [keys::LOST_WRITES_PREFIX, &region_id.to_be_bytes()].concat()
}

fn decode_id(bytes: &[u8]) -> Result<u64> {
    let bytes = bytes
        .try_into()
        .map_err(|_| Error::corrupt(0, "a stored id does not have 8 bytes"))?;
    Ok(u64::from_be_bytes(bytes))
}
