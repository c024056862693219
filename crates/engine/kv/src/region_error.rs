//! Constructors of region errors, with every field that clients act on and messages like TiKV's.
//!
//! Each error sets exactly one sub-message: clients choose their reaction by it, and display only
//! the text.

use kvproto_core::{errorpb, metapb};

/// The default backoff: a write group completes in about this time.
const BUSY_BACKOFF_MS: u64 = 100;

/// Returns `StoreNotMatch`: the request addresses another store.
pub fn store_not_match(request_store_id: u64, actual_store_id: u64) -> errorpb::Error {
    let mut error = with_message(format!(
        "to store id {request_store_id}, mine {actual_store_id}"
    ));
    let detail = error.mut_store_not_match();
    detail.set_request_store_id(request_store_id);
    detail.set_actual_store_id(actual_store_id);
    error
}

/// Returns `RegionNotFound`: this store has no peer of the region.
pub fn region_not_found(region_id: u64) -> errorpb::Error {
    let mut error = with_message(format!("region {region_id} is not found"));
    error.mut_region_not_found().set_region_id(region_id);
    error
}

/// Returns `MismatchPeerId`: the request addresses another peer than the one on this store.
pub(crate) fn mismatch_peer_id(request_peer_id: u64, store_peer_id: u64) -> errorpb::Error {
    let mut error = with_message(format!(
        "mismatch peer id: request has {request_peer_id}, the store has {store_peer_id}"
    ));
    let detail = error.mut_mismatch_peer_id();
    detail.set_request_peer_id(request_peer_id);
    detail.set_store_peer_id(store_peer_id);
    error
}

/// Returns `NotLeader`. Clients retry on `leader`, or search for the leader if it is unknown.
pub fn not_leader(region_id: u64, leader: Option<&metapb::Peer>) -> errorpb::Error {
    let mut error = with_message(match leader {
        Some(leader) => format!(
            "region {region_id} is led by peer {} on store {}",
            leader.get_id(),
            leader.get_store_id()
        ),
        None => format!("region {region_id} has no leader that this peer knows"),
    });
    let detail = error.mut_not_leader();
    detail.set_region_id(region_id);
    if let Some(leader) = leader {
        detail.set_leader(leader.clone());
    }
    error
}

/// Returns `StaleCommand`: the request is based on an earlier term.
pub fn stale_command() -> errorpb::Error {
    let mut error = with_message("stale command".into());
    error.mut_stale_command();
    error
}

/// Returns `EpochNotMatch`: the region has changed since the client looked it up. `current` lists
/// the regions that now cover its old range, with their peers and epochs.
pub fn epoch_not_match(
    sent: Option<&metapb::RegionEpoch>,
    current: Vec<metapb::Region>,
) -> errorpb::Error {
    let mut error = with_message(match (sent, current.first()) {
        (Some(sent), Some(region)) => format!(
            "epoch not match: current epoch of region {} is {:?}, but you sent {:?}",
            region.get_id(),
            region.get_region_epoch(),
            sent
        ),
        _ => "epoch not match: the request has no epoch".into(),
    });
    error
        .mut_epoch_not_match()
        .set_current_regions(current.into());
    error
}

/// Returns `KeyNotInRegion` for an encoded key outside the region.
pub fn key_not_in_region(key: &[u8], region: &metapb::Region) -> errorpb::Error {
    let mut error = with_message(format!("key is not in region {}", region.get_id()));
    let detail = error.mut_key_not_in_region();
    detail.set_key(key.to_vec());
    detail.set_region_id(region.get_id());
    detail.set_start_key(region.get_start_key().to_vec());
    detail.set_end_key(region.get_end_key().to_vec());
    error
}

/// Returns `ServerIsBusy`: too much work is pending. Use it sparingly, because some clients pass it
/// on to the application.
pub fn server_is_busy(reason: &str) -> errorpb::Error {
    let mut error = with_message(format!("server is busy: {reason}"));
    let busy = error.mut_server_is_busy();
    busy.set_reason(reason.into());
    busy.set_backoff_ms(BUSY_BACKOFF_MS);
    error
}

/// Returns `DiskFull`. Clients back off for a long time before they retry.
pub fn disk_full(store_id: u64, reason: &str) -> errorpb::Error {
    let mut error = with_message(format!("disk full on store {store_id}: {reason}"));
    let detail = error.mut_disk_full();
    detail.mut_store_id().push(store_id);
    detail.set_reason(reason.into());
    error
}

/// Returns `RaftEntryTooLarge`: the write exceeds the size limit.
pub fn raft_entry_too_large(region_id: u64, entry_size: u64) -> errorpb::Error {
    let mut error = with_message(format!(
        "raft entry is too large, region_id: {region_id}, len: {entry_size}"
    ));
    let detail = error.mut_raft_entry_too_large();
    detail.set_region_id(region_id);
    detail.set_entry_size(entry_size);
    error
}

/// Returns `UndeterminedResult`: it is unknown whether the write took effect.
pub fn undetermined_result(reason: &str) -> errorpb::Error {
    let mut error = with_message(format!("the result of the write is undetermined: {reason}"));
    error.mut_undetermined_result().set_message(reason.into());
    error
}

const UNDETERMINED_LOCALLY: &str =
    "this replica is partitioned from the others, or was overtaken by them";

/// Returns `UndeterminedResult` for a write whose outcome is unknown on this store, but known to
/// the region's next leader.
pub fn undetermined_locally() -> errorpb::Error {
    undetermined_result(UNDETERMINED_LOCALLY)
}

const DISK_FULL: &str = "no space left on the disk";

/// Returns `UndeterminedResult` for a write that is applied once the disk has space. Until then,
/// the engine rejects writes that are based on a snapshot without it.
pub fn undetermined_while_disk_full() -> errorpb::Error {
    undetermined_result(DISK_FULL)
}

/// Returns whether `error` came from [`undetermined_while_disk_full`].
pub fn is_undetermined_while_disk_full(error: &errorpb::Error) -> bool {
    error.get_undetermined_result().get_message() == DISK_FULL
}

/// Returns whether `error` came from [`undetermined_locally`].
pub fn is_undetermined_locally(error: &errorpb::Error) -> bool {
    error.get_undetermined_result().get_message() == UNDETERMINED_LOCALLY
}

/// Builds the error for a stale read above the safe timestamp of the replica.
#[must_use]
pub fn data_is_not_ready(region_id: u64, peer_id: u64, safe_ts: u64) -> errorpb::Error {
    let mut error = errorpb::Error::default();
    error.set_message(format!(
        "data is not ready: peer {peer_id} of region {region_id} has the safe timestamp {safe_ts}"
    ));
    let detail = error.mut_data_is_not_ready();
    detail.set_region_id(region_id);
    detail.set_peer_id(peer_id);
    detail.set_safe_ts(safe_ts);
    error
}

/// Builds the error for a follower read that has no read index, or cannot reach it.
#[must_use]
pub fn read_index_not_ready(region_id: u64, reason: &str) -> errorpb::Error {
    let mut error = errorpb::Error::default();
    error.set_message(format!(
        "region {region_id}: read index is not ready: {reason}"
    ));
    let detail = error.mut_read_index_not_ready();
    detail.set_region_id(region_id);
    detail.set_reason(reason.to_owned());
    error
}

/// Builds the error for a request to a region that is being merged into another.
#[must_use]
pub fn proposal_in_merging_mode(region_id: u64) -> errorpb::Error {
    let mut error = errorpb::Error::default();
    error.set_message(format!("region {region_id} is being merged"));
    error
        .mut_proposal_in_merging_mode()
        .set_region_id(region_id);
    error
}

/// Returns `FlashbackInProgress`. Clients fail the request.
pub fn flashback_in_progress(region_id: u64, flashback_start_ts: u64) -> errorpb::Error {
    let mut error = with_message(format!(
        "region {region_id} is in flashback progress, flashback start ts: {flashback_start_ts}"
    ));
    let detail = error.mut_FlashbackInProgress();
    detail.set_region_id(region_id);
    detail.set_flashback_start_ts(flashback_start_ts);
    error
}

/// Returns `FlashbackNotPrepared` for a flashback step on an unprepared region. Clients prepare it
/// again.
pub fn flashback_not_prepared(region_id: u64) -> errorpb::Error {
    let mut error = with_message(format!(
        "region {region_id} is not prepared for the flashback"
    ));
    error.mut_FlashbackNotPrepared().set_region_id(region_id);
    error
}

fn with_message(message: String) -> errorpb::Error {
    let mut error = errorpb::Error::default();
    error.set_message(message);
    error
}
