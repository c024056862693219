//! Forces a new cluster: turns what is left of a PD, possibly nothing, into a standalone PD.
//!
//! A member's metadata is copied to the standalone key space, and its whole Raft log is applied to
//! the copy: any entry may have been acknowledged. One synced write then makes the copy valid,
//! marks all former members as removed, and raises the ids and the TSO (`pd_core::recovery`). Until
//! then the member is unchanged. A former member continues with the metadata that it has
//! [set aside](crate::lost_writes).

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
use crate::{directory, from_raft_error, lost_writes, member_dir};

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

    let is_member = has_replica(engine)?;
    let keeps_lost_writes = lost_writes::is_kept(engine)?;
    let has_metadata = is_member || keeps_lost_writes;

    // A bootstrapped standalone copy is the metadata that an earlier request has just recovered.
    let is_metadata_lost = !has_metadata && !pd_core::recovery::is_bootstrapped(&standalone)?;

    if is_member {
        directory::remove_standalone_copy(engine)?;
        directory::copy(engine, OUTER, b"")?;
        apply_log(engine, dir, data_files, b"")?;
    } else if keeps_lost_writes {
        directory::remove_standalone_copy(engine)?;
        directory::copy(engine, lost_writes::KEPT, b"")?;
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
    if keeps_lost_writes {
        lost_writes::delete_copy(&mut batch);
    }
    engine.write(batch, &WriteOptions::SYNCED)?;
    tracing::warn!(
        cluster_id,
        has_metadata,
        "forced a new PD cluster with this server as its only member"
    );
    member_dir::clear(dir)
}

/// Applies the entries after the applied index to the copy of the metadata behind `prefix`.
pub(crate) fn apply_log(
    engine: &impl KvEngine,
    dir: &Path,
    data_files: &DataFiles,
    prefix: &[u8],
) -> Result<()> {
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
            match request.get_cmd_type() {
                CmdType::Put => {
                    let put = request.get_put();
                    let key = [prefix, put.get_key()].concat();
                    batch.put(Cf::Default, &key, put.get_value());
                }
                CmdType::Delete => {
                    let key = [prefix, request.get_delete().get_key()].concat();
                    batch.delete(Cf::Default, &key);
                }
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
