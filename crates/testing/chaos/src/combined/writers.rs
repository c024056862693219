//! Every RPC and background job of a store that writes or deletes, with an operation that exercises
//! it. A new writer needs a row here, and an operation if none reaches it.

use std::collections::BTreeSet;

use super::operations::Operation;

/// The RPCs that change the data, the locks, the staged files or the regions of a store.
const WRITING_RPCS: &[(&str, Operation)] = &[
    ("KvPrewrite", Operation::TwoPhaseCommit),
    ("KvCommit", Operation::TwoPhaseCommit),
    ("KvCleanup", Operation::TwoPhaseCommit),
    ("KvBatchRollback", Operation::TwoPhaseCommit),
    ("KvCheckTxnStatus", Operation::TwoPhaseCommit),
    ("KvCheckSecondaryLocks", Operation::AsyncCommit),
    ("KvPessimisticLock", Operation::Pessimistic),
    ("KVPessimisticRollback", Operation::Pessimistic),
    ("KvTxnHeartBeat", Operation::Pessimistic),
    ("KvFlush", Operation::Pipelined),
    ("KvResolveLock", Operation::Pipelined),
    ("RawPut", Operation::RawWrite),
    ("RawBatchPut", Operation::RawWrite),
    ("RawDelete", Operation::RawWrite),
    ("RawBatchDelete", Operation::RawWrite),
    ("RawCompareAndSwap", Operation::RawWrite),
    ("KvDeleteRange", Operation::DeleteRange),
    ("RawDeleteRange", Operation::DeleteRange),
    ("UnsafeDestroyRange", Operation::DestroyRange),
    ("KvPrepareFlashbackToVersion", Operation::Flashback),
    ("KvFlashbackToVersion", Operation::Flashback),
    ("Write", Operation::Ingest),
    ("RawWrite", Operation::Ingest),
    ("Ingest", Operation::Ingest),
    ("MultiIngest", Operation::Ingest),
    ("Apply", Operation::Ingest),
    ("backup", Operation::Restore),
    ("Download", Operation::Restore),
    ("Push", Operation::Restore),
    ("Upload", Operation::Restore),
    ("Compact", Operation::Compaction),
    ("SplitRegion", Operation::Split),
];

/// The writers that no client calls.
const BACKGROUND_JOBS: &[(&str, Operation)] = &[
    ("replication and apply", Operation::RawWrite),
    ("the restore of a snapshot", Operation::MoveReplica),
    ("the removal of a replica", Operation::MoveReplica),
    ("the commit or rollback of a merge", Operation::Merge),
    ("the transfer of in-memory locks", Operation::TransferLeader),
    ("PD's lock resolver", Operation::Gc),
    ("GC passes", Operation::Gc),
    ("the GC compaction filter", Operation::Compaction),
    ("the deletion of a corrupt SST", Operation::Compaction),
    (
        "the TTL checker and its compaction filter",
        Operation::RawWriteWithTtl,
    ),
    ("the compaction of deleted ranges", Operation::DeleteRange),
    ("the deletion of staged SSTs", Operation::Ingest),
    ("the recording of a log backup", Operation::LogBackup),
    ("Raft log GC, purge and rewrite", Operation::LogPurge),
    ("the steps of an unsafe recovery", Operation::Recovery),
    ("the migration of a data directory", Operation::Upgrade),
    ("the fence and the import of PD", Operation::PdMove),
];

/// Returns the writing RPCs that no store has served, and the background jobs whose operation has
/// never taken effect.
pub(super) fn unexercised(
    served: &BTreeSet<&str>,
    has_run: impl Fn(Operation) -> bool,
) -> Vec<String> {
    let rpcs = WRITING_RPCS
        .iter()
        .filter(|(name, _)| !served.contains(name));
    let jobs = BACKGROUND_JOBS
        .iter()
        .filter(|(_, operation)| !has_run(*operation));

    let describe = |(name, operation): &(&str, Operation)| format!("{name} ({operation:?})");
    rpcs.chain(jobs).map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Generated from the servers' own tables of RPCs.
    const COVERAGE: &str = include_str!("../../../../../docs/reference/rpc-coverage.md");

    /// The RPCs that carry other requests or Raft messages, which have rows of their own.
    const CARRIERS: &[&str] = &["BatchCommands", "Raft", "BatchRaft", "Snapshot"];

    /// The RPCs that store nothing.
    const READING_RPCS: &[&str] = &[
        "KvGet",
        "KvScan",
        "KvBatchGet",
        "KvBufferBatchGet",
        "KvScanLock",
        "RawGet",
        "RawBatchGet",
        "RawScan",
        "RawBatchScan",
        "RawGetKeyTTL",
        "RawChecksum",
        "Coprocessor",
        "CoprocessorStream",
        "MvccGetByKey",
        "MvccGetByStartTs",
        "ReadIndex",
        "CheckLeader",
        "GetStoreSafeTS",
        "GetLockWaitInfo",
        "GetHealthFeedback",
        "BroadcastTxnStatus",
        "DuplicateDetect",
        "SwitchMode",
        "SuspendImportRPC",
        "AddForcePartitionRange",
        "RemoveForcePartitionRange",
        "SetDownloadSpeedLimit",
        "EventFeed",
        "EventFeedV2",
        "ClearFiles",
        "GetWaitForEntries",
        "Detect",
        "CheckRegionConsistency",
        "search_log",
        "server_info",
        "GetLastFlushTSOfRegion",
        "SubscribeFlushEvent",
        "FlushNow",
    ];

    #[test]
    fn every_served_rpc_has_a_row_unless_it_stores_nothing() {
        let (store_services, _) = COVERAGE.split_once("## `pdpb.PD`").unwrap();
        let live_rows = store_services
            .lines()
            .filter(|line| line.contains("| live |"));
        let live = live_rows
            .filter_map(|row| row.split('|').nth(1))
            .map(str::trim);

        let writing = WRITING_RPCS.iter().map(|(name, _)| name);
        let known = writing.chain(CARRIERS).chain(READING_RPCS).copied();

        // The page lists only the services of kvproto.
        let push = cluster_control::transfer::PUSH.name.rsplit('/').take(1);
        let live = BTreeSet::from_iter(live.chain(push));
        let known = BTreeSet::from_iter(known);
        let differing = Vec::from_iter(live.symmetric_difference(&known));
        assert!(
            differing.is_empty(),
            "served or listed, not both: {differing:?}"
        );
    }
}
