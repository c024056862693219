//! Forces a new cluster: turns what is left of a PD, possibly nothing, into a standalone PD.
//!
//! A member's metadata is copied to the standalone key space, and its whole Raft log is applied to
//! the copy: any entry may have been acknowledged. One synced write then makes the copy valid,
//! marks all former members as removed, and raises the ids and the TSO (`pd_core::recovery`). Until
//! then the member is unchanged.

use std::collections::BTreeSet;
use std::path::Path;

use cluster_control::Floors;
use data_files::DataFiles;
use engine_traits::{Cf, KvEngine, WriteBatch as _, WriteOptions};
use kvproto::eraftpb::EntryType;
use kvproto::metapb::PeerRole;
use kvproto::raft_cmdpb::{CmdType, RaftCmdRequest};
use kvproto::raft_serverpb::PeerState;
use pd::{Error, Result};
use pd_etcd::meta_store::{EngineMetaStore, MetaStore as _, PREFIX, PREFIX_END};
use protobuf::Message as _;
use raft_log_engine::{DiskLog, RaftLog as _};
use raftstore::states;
use runtime::Runtime;

use crate::metadata::REGION;
use crate::records::{self, OUTER};
use crate::{directory, from_raft_error, member_dir};

/// Returns whether the engine has a member's complete copy of the metadata.
pub(crate) fn has_replica(engine: &impl KvEngine) -> Result<bool> {
    let state = states::region_state(engine, REGION).map_err(from_raft_error)?;
    Ok(state.is_some_and(|it| it.get_state() == PeerState::Normal))
}

/// Returns the voters according to the engine's copy of the metadata, if it has one.
pub(crate) fn voters(engine: &impl KvEngine) -> Result<Vec<u64>> {
    let state = states::region_state(engine, REGION)
        .map_err(from_raft_error)?
        .unwrap_or_default();
    let peers = state.get_region().get_peers().iter();
    Ok(peers
        .filter(|it| it.get_role() != PeerRole::Learner)
        .map(|it| it.get_id())
        .collect())
}

/// Makes `engine` that of the standalone PD of `cluster_id`. No member may be running on it.
/// `store_ids` are the stores that a PD without metadata is to admit.
pub(crate) fn new_cluster(
    engine: &impl KvEngine,
    dir: &Path,
    data_files: &DataFiles,
    (cluster_id, floors): (u64, Floors),
    store_ids: Option<BTreeSet<u64>>,
    runtime: &Runtime,
) -> Result<()> {
    let standalone = EngineMetaStore::new(engine.clone());

    let has_metadata = has_replica(engine)?;

    // A bootstrapped standalone copy is the metadata that an earlier request has just recovered.
    let is_metadata_lost = !has_metadata && !pd_core::recovery::is_bootstrapped(&standalone)?;

    if has_metadata {
        directory::remove_standalone_copy(engine)?;
        directory::copy(engine, OUTER, b"")?;
        apply_log(engine, dir, data_files)?;
    } else if is_metadata_lost {
        directory::wipe(engine)?;
    }

    let mut last =
        pd_core::recovery::plan(&standalone, cluster_id, floors, runtime.clock.unix_millis())?;
    if is_metadata_lost {
        pd::lost_metadata::add_safeguards(&mut last, cluster_id, floors, store_ids)?;
    }

    for (key, value) in standalone.scan(records::MEMBER)? {
        records::leave(&mut last, records::parse(&key, &value)?.get_member_id());
    }
    last.put(
        directory::CLUSTER_ID.to_vec(),
        cluster_id.to_be_bytes().to_vec(),
    );
    // PD draws a new id.
    last.delete(b"member_id".to_vec());
    let mut batch = engine.write_batch();
    for (key, value) in last.entries() {
        match value {
            Some(value) => batch.put(Cf::Default, &key, &value),
            None => batch.delete(Cf::Default, &key),
        }
    }
    batch.delete_range(
        Cf::Default,
        &[OUTER, PREFIX].concat(),
        &[OUTER, PREFIX_END].concat(),
    );
    batch.delete_range(Cf::Raft, &[0], &[u8::MAX]);
    engine.write(batch, &WriteOptions::SYNCED)?;
    tracing::warn!(
        cluster_id,
        has_metadata,
        "forced a new PD cluster with this server as its only member"
    );
    member_dir::clear(dir)
}

/// Applies the entries after the applied index to the standalone copy.
fn apply_log(engine: &impl KvEngine, dir: &Path, data_files: &DataFiles) -> Result<()> {
    let failed = |error: &dyn std::fmt::Display| Error::Refused(format!("PD Raft log: {error}"));
    let config = raft_log_engine::Config {
        dir: dir.join(member_dir::LOG),
        ..raft_log_engine::Config::default()
    };
    let log = DiskLog::open(&config, data_files).map_err(|error| failed(&error))?;
    let applied = states::apply_state(engine, REGION).map_err(from_raft_error)?;
    let state = log.raft_state(REGION).map_err(|error| failed(&error))?;
    for index in applied.unwrap_or_default().get_applied_index() + 1
        ..=state.unwrap_or_default().get_last_index()
    {
        let entry = log.entry(REGION, index).map_err(|error| failed(&error))?;
        let entry = entry.ok_or_else(|| failed(&format!("entry {index} is missing")))?;
        if entry.get_entry_type() != EntryType::EntryNormal {
            continue;
        }
        let command =
            RaftCmdRequest::parse_from_bytes(&entry.data).map_err(|error| failed(&error))?;
        let mut batch = engine.write_batch();
        for request in command.get_requests() {
            let put = request.get_put();
            match request.get_cmd_type() {
                CmdType::Put => batch.put(Cf::Default, put.get_key(), put.get_value()),
                CmdType::Delete => batch.delete(Cf::Default, request.get_delete().get_key()),
                other => {
                    return Err(failed(&format!(
                        "entry {index} has a request of type {other:?}"
                    )));
                }
            }
        }
        engine.write(batch, &WriteOptions::default())?;
    }
    Ok(())
}
