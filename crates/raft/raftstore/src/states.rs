//! The region state and the apply state, which a store persists in the `raft` column family.
//!
//! The encoding is TiKV's. All replicas of a region write the same region state, byte for byte.

use engine_traits::{Cf, EngineIterator, IterOptions, KvEngine, Peekable, WriteBatch};
use kvproto_messages::metapb;
use kvproto_messages::raft_serverpb::{
    PeerState, RaftApplyState, RaftLocalState, RaftTruncatedState, RegionLocalState,
};
use protobuf::Message;

use crate::{Error, Result};

/// The term at which the log of a new region starts. Earlier data came from bootstrap or a split.
pub const INIT_LOG_TERM: u64 = 5;
/// The index at which the log of a new region starts, in term [`INIT_LOG_TERM`].
pub const INIT_LOG_INDEX: u64 = 5;

/// Returns the apply state of a region whose log is empty.
#[must_use]
pub(crate) fn initial_apply_state() -> RaftApplyState {
    let mut state = RaftApplyState::default();
    state.set_applied_index(INIT_LOG_INDEX);
    state.set_truncated_state(truncated_at(INIT_LOG_INDEX, INIT_LOG_TERM));
    state
}

/// Returns the Raft state of a region whose log is empty.
#[must_use]
pub(crate) fn initial_raft_state() -> RaftLocalState {
    let mut state = RaftLocalState::default();
    state.mut_hard_state().term = INIT_LOG_TERM;
    state.mut_hard_state().commit = INIT_LOG_INDEX;
    state.set_last_index(INIT_LOG_INDEX);
    state
}

/// Returns the Raft state of a region whose log is empty, keeping any vote that the peer cast while
/// uninitialized.
pub(crate) fn first_raft_state(persisted: Option<RaftLocalState>) -> RaftLocalState {
    let mut state = initial_raft_state();
    if let Some(persisted) = persisted.filter(|it| it.get_hard_state().term > INIT_LOG_TERM) {
        state.mut_hard_state().term = persisted.get_hard_state().term;
        state.mut_hard_state().vote = persisted.get_hard_state().vote;
    }
    state
}

pub(crate) fn truncated_at(index: u64, term: u64) -> RaftTruncatedState {
    let mut truncated = RaftTruncatedState::default();
    truncated.set_index(index);
    truncated.set_term(term);
    truncated
}

/// Adds the states of a new region with an empty log to `batch`.
pub fn put_new_region(batch: &mut impl WriteBatch, region: &metapb::Region) -> Result<()> {
    let mut state = RegionLocalState::default();
    state.set_state(PeerState::Normal);
    state.set_region(region.clone());
    put_region_state(batch, &state)?;
    put_apply_state(batch, region.get_id(), &initial_apply_state())
}

pub(crate) fn put_region_state(
    batch: &mut impl WriteBatch,
    state: &RegionLocalState,
) -> Result<()> {
    let region_id = state.get_region().get_id();
    let bytes = to_bytes(region_id, state)?;
    batch.put(Cf::Raft, &keys::region_state_key(region_id), &bytes);
    Ok(())
}

pub(crate) fn put_apply_state(
    batch: &mut impl WriteBatch,
    region_id: u64,
    state: &RaftApplyState,
) -> Result<()> {
    let bytes = to_bytes(region_id, state)?;
    batch.put(Cf::Raft, &keys::apply_state_key(region_id), &bytes);
    Ok(())
}

/// Adds the deletion of the region state and the apply state to `batch`.
pub(crate) fn delete_region(batch: &mut impl WriteBatch, region_id: u64) {
    batch.delete(Cf::Raft, &keys::region_state_key(region_id));
    delete_apply_state(batch, region_id);
}

/// Adds the deletion of the apply state and the term history to `batch`.
pub(crate) fn delete_apply_state(batch: &mut impl WriteBatch, region_id: u64) {
    batch.delete(Cf::Raft, &keys::apply_state_key(region_id));
    batch.delete(Cf::Raft, &keys::term_history_key(region_id));
}

/// Returns the region state, if this store has or had a peer of the region.
pub fn region_state(engine: &impl Peekable, region_id: u64) -> Result<Option<RegionLocalState>> {
    read(engine, region_id, &keys::region_state_key(region_id))
}

pub(crate) fn put_restored_version(batch: &mut impl WriteBatch, region: &metapb::Region) {
    let version = region.get_region_epoch().get_version().to_be_bytes();
    batch.put(
        Cf::Raft,
        &keys::restored_version_key(region.get_id()),
        &version,
    );
}

/// Returns the epoch version of the last snapshot that a region has restored on this store, or 0.
pub(crate) fn restored_version(engine: &impl Peekable, region_id: u64) -> Result<u64> {
    let Some(found) = engine.get(Cf::Raft, &keys::restored_version_key(region_id))? else {
        return Ok(0);
    };
    // An unreadable value proves nothing.
    Ok(found[..].try_into().map_or(u64::MAX, u64::from_be_bytes))
}

/// Returns the apply state of a region.
pub fn apply_state(engine: &impl Peekable, region_id: u64) -> Result<Option<RaftApplyState>> {
    read(engine, region_id, &keys::apply_state_key(region_id))
}

/// Returns the states of all regions that the store has or had, ordered by id.
pub fn region_states(engine: &impl KvEngine) -> Result<Vec<RegionLocalState>> {
    let within = IterOptions::between(keys::REGION_META_MIN_KEY, keys::REGION_META_MAX_KEY);
    let mut iter = engine.iter(Cf::Raft, within)?;
    let mut states = Vec::new();
    let mut more = iter.seek_to_first()?;
    while more {
        let (region_id, _) = keys::decode_region_meta_key(iter.key())
            .map_err(|error| Error::corrupt(0, format!("invalid region state key: {error}")))?;
        states.push(parse(region_id, iter.value())?);
        more = iter.next()?;
    }
    Ok(states)
}

fn read<M: Message>(engine: &impl Peekable, region_id: u64, key: &[u8]) -> Result<Option<M>> {
    let found = engine.get(Cf::Raft, key)?;
    found.map(|bytes| parse(region_id, &bytes)).transpose()
}

pub(crate) fn parse<M: Message>(region_id: u64, bytes: &[u8]) -> Result<M> {
    M::parse_from_bytes(bytes).map_err(|error| Error::corrupt(region_id, error))
}

pub(crate) fn to_bytes(region_id: u64, message: &impl Message) -> Result<Vec<u8>> {
    let bytes = message.write_to_bytes();
    bytes.map_err(|error| Error::corrupt(region_id, error))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn new_region_states_match_the_tikv_encoding() {
        let apply = initial_apply_state().write_to_bytes().unwrap();
        assert_eq!(hex(&apply), "0805120408051005");
        let raft = initial_raft_state().write_to_bytes().unwrap();
        assert_eq!(hex(&raft), "0a04080518051005");
        let mut region = metapb::Region::default();
        region.set_id(2);
        region.mut_region_epoch().set_conf_ver(1);
        region.mut_region_epoch().set_version(1);
        let mut peer = metapb::Peer::default();
        peer.set_id(3);
        peer.set_store_id(1);
        region.mut_peers().push(peer);
        let mut state = RegionLocalState::default();
        state.set_region(region);
        let state = state.write_to_bytes().unwrap();
        assert_eq!(hex(&state), "120e08022204080110012a0408031001");
    }
}
