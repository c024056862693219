//! The role that each RPC of a store and of PD needs.
//!
//! A rule names only the role. The handler then checks what the request names: its keys, its etcd
//! keys or its GC barrier.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use self::Rule::{Call, Request};
use crate::role::{Need, Role};

#[allow(
    non_camel_case_types,
    clippy::upper_case_acronyms,
    clippy::enum_variant_names,
    reason = "the names are those of the schema"
)]
mod schema {
    include!(concat!(env!("OUT_DIR"), "/schema.rs"));
}

/// What an RPC needs, and the form of its rejection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// The call fails with `PERMISSION_DENIED` before its handler runs.
    Call(Need),
    /// The handler rejects the request in its response. The Go client retries after any gRPC
    /// status, and a status would end a whole BatchCommands stream.
    Request(Need),
}

impl Rule {
    /// Returns what the RPC needs.
    #[must_use]
    pub fn need(self) -> Need {
        match self {
            Call(need) | Request(need) => need,
        }
    }
}

/// The RPCs that kvproto does not define.
const OWN_RPCS: &[(&str, Need)] = &[
    ("/cluster_control.Access/Exchange", Need::NODE),
    ("/cluster_control.Keyspaces/Create", Need::ADMIN),
    ("/cluster_control.Keyspaces/WithData", Need::NODE),
    ("/cluster_control.Ranges/Count", Need::ADMIN),
    ("/cluster_control.Store/Call", Need::NODE),
    ("/cluster_control.Store/Floors", Need::NODE),
    ("/pd_group.Members/Hello", Need::NODE),
    ("/pd_group.Members/Register", Need::NODE),
    ("/tikv_server.Links/Offer", Need::NODE),
    ("/tikv_server.Liveness/Beat", Need::NODE),
    ("/transfer.Transfer/Discard", Need::ADMIN),
    ("/transfer.Transfer/Pull", Need::BACKUP),
    ("/transfer.Transfer/Push", Need::ADMIN),
];

static RULES: LazyLock<BTreeMap<&'static str, Rule>> = LazyLock::new(|| {
    let own = OWN_RPCS.iter().map(|(path, need)| (*path, Call(*need)));
    let mut rules = BTreeMap::from_iter(own);

    rules.extend(rows(schema::Tikv::PATHS, tikv));
    rules.extend(rows(schema::ChangeData::PATHS, change_data));
    rules.extend(rows(schema::Backup::PATHS, backup));
    rules.extend(rows(schema::LogBackup::PATHS, log_backup));
    rules.extend(rows(schema::Deadlock::PATHS, deadlock));
    rules.extend(rows(schema::Health::PATHS, health));
    rules.extend(rows(schema::PD::PATHS, pd));
    rules.extend(rows(schema::Keyspace::PATHS, keyspace));
    rules.extend(rows(schema::ResourceManager::PATHS, resource_manager));
    rules.extend(rows(schema::MetaStorage::PATHS, meta_storage));
    rules.extend(rows(schema::KV::PATHS, etcd_kv));
    rules.extend(rows(schema::Watch::PATHS, etcd_watch));
    rules.extend(rows(schema::Lease::PATHS, etcd_lease));
    rules.extend(rows(schema::Cluster::PATHS, etcd_cluster));
    rules.extend(rows(schema::Maintenance::PATHS, etcd_maintenance));

    // These services ingest data, read logs or change the server, whatever the RPC.
    rules.extend(rows(schema::ImportSST::PATHS, |_| Call(Need::ADMIN)));
    rules.extend(rows(schema::Debug::PATHS, |_| Call(Need::ADMIN)));
    rules.extend(rows(schema::Diagnostics::PATHS, |_| Call(Need::ADMIN)));
    rules
});

fn rows<R: Copy>(
    paths: &'static [(R, &'static str)],
    rule_of: fn(R) -> Rule,
) -> impl Iterator<Item = (&'static str, Rule)> {
    paths.iter().map(move |(rpc, path)| (*path, rule_of(*rpc)))
}

/// Returns the rule of the RPC at `path`, such as `/tikvpb.Tikv/KvGet`. An RPC that is not listed
/// is for nodes only.
#[must_use]
pub fn rpc_rule(path: &str) -> Rule {
    RULES.get(path).copied().unwrap_or(Call(Need::NODE))
}

/// Returns all listed RPCs, in the order of their paths.
pub fn rpc_rules() -> impl Iterator<Item = (&'static str, Rule)> {
    RULES.iter().map(|(path, rule)| (*path, *rule))
}

fn tikv(rpc: schema::Tikv) -> Rule {
    use schema::Tikv as Rpc;

    match rpc {
        Rpc::KvGet
        | Rpc::KvBatchGet
        | Rpc::KvScan
        | Rpc::KvScanLock
        | Rpc::MvccGetByKey
        | Rpc::ReadIndex
        | Rpc::Coprocessor
        | Rpc::CoprocessorStream
        | Rpc::RawGet
        | Rpc::RawBatchGet
        | Rpc::RawScan
        | Rpc::RawBatchScan
        | Rpc::RawGetKeyTTL
        | Rpc::RawChecksum => Request(Need::READ),
        // A reader must get past a dead writer's locks. The handlers take its requests as hints.
        Rpc::KvCheckTxnStatus
        | Rpc::KvCleanup
        | Rpc::KvResolveLock
        | Rpc::KVPessimisticRollback => Request(Need::READ),
        Rpc::KvPrewrite
        | Rpc::KvCommit
        | Rpc::KvBatchRollback
        | Rpc::KvPessimisticLock
        | Rpc::KvTxnHeartBeat
        | Rpc::KvCheckSecondaryLocks
        | Rpc::KvFlush
        | Rpc::KvBufferBatchGet
        | Rpc::KvDeleteRange
        | Rpc::RawPut
        | Rpc::RawBatchPut
        | Rpc::RawDelete
        | Rpc::RawBatchDelete
        | Rpc::RawDeleteRange
        | Rpc::RawCompareAndSwap
        | Rpc::SplitRegion => Request(Need::WRITE),
        // It names transactions, but no keys.
        Rpc::BroadcastTxnStatus => Request(Need::OnAllKeys(&[Role::Write])),
        Rpc::UnsafeDestroyRange
        | Rpc::KvPrepareFlashbackToVersion
        | Rpc::KvFlashbackToVersion
        | Rpc::MvccGetByStartTs
        | Rpc::GetLockWaitInfo => Request(Need::ADMIN),
        Rpc::BatchCommands | Rpc::GetHealthFeedback | Rpc::GetStoreSafeTS => Call(Need::Any),
        Rpc::Raft | Rpc::BatchRaft | Rpc::Snapshot | Rpc::TabletSnapshot | Rpc::CheckLeader => {
            Call(Need::NODE)
        }
        // Not implemented.
        Rpc::KvImport
        | Rpc::KvGC
        | Rpc::RegisterLockObserver
        | Rpc::CheckLockObserver
        | Rpc::RemoveLockObserver
        | Rpc::PhysicalScanLock
        | Rpc::BatchCoprocessor
        | Rpc::DelegateCoprocessor
        | Rpc::RawCoprocessor
        | Rpc::DispatchMPPTask
        | Rpc::CancelMPPTask
        | Rpc::EstablishMPPConnection
        | Rpc::IsAlive
        | Rpc::ReportMPPTaskStatus
        | Rpc::Compact
        | Rpc::GetLockWaitHistory
        | Rpc::GetTiFlashSystemTable
        | Rpc::GetEstimateTiCICount
        | Rpc::tryAddLock
        | Rpc::tryMarkDelete
        | Rpc::EstablishDisaggTask
        | Rpc::CancelDisaggTask
        | Rpc::FetchDisaggPages
        | Rpc::GetDisaggConfig => Call(Need::ADMIN),
    }
}

fn change_data(rpc: schema::ChangeData) -> Rule {
    use schema::ChangeData as Rpc;

    match rpc {
        Rpc::EventFeed | Rpc::EventFeedV2 => Call(Need::FEED),
    }
}

fn backup(rpc: schema::Backup) -> Rule {
    use schema::Backup as Rpc;

    match rpc {
        Rpc::backup => Call(Need::BACKUP),
        Rpc::CheckPendingAdminOp | Rpc::PrepareSnapshotBackup | Rpc::prepare | Rpc::cleanup => {
            Call(Need::ADMIN)
        }
    }
}

fn log_backup(rpc: schema::LogBackup) -> Rule {
    use schema::LogBackup as Rpc;

    match rpc {
        Rpc::GetLastFlushTSOfRegion | Rpc::SubscribeFlushEvent | Rpc::FlushNow => {
            Call(Need::OnAllKeys(&[Role::Backup]))
        }
    }
}

fn deadlock(rpc: schema::Deadlock) -> Rule {
    use schema::Deadlock as Rpc;

    match rpc {
        Rpc::GetWaitForEntries => Call(Need::ADMIN),
        Rpc::Detect => Call(Need::NODE),
    }
}

fn health(rpc: schema::Health) -> Rule {
    use schema::Health as Rpc;

    match rpc {
        Rpc::Check | Rpc::Watch => Call(Need::Any),
    }
}

fn pd(rpc: schema::PD) -> Rule {
    use schema::PD as Rpc;

    match rpc {
        Rpc::GetClusterInfo
        | Rpc::GetMembers
        | Rpc::IsBootstrapped
        | Rpc::Tso
        | Rpc::GetMinTS
        | Rpc::GetExternalTimestamp
        | Rpc::GetStore
        | Rpc::GetAllStores
        | Rpc::GetRegion
        | Rpc::GetPrevRegion
        | Rpc::GetRegionByID
        | Rpc::QueryRegion
        | Rpc::ScanRegions
        | Rpc::BatchScanRegions
        | Rpc::GetClusterConfig
        | Rpc::GetGCSafePoint
        | Rpc::GetGCSafePointV2
        | Rpc::WatchGCSafePointV2
        | Rpc::GetAllGCSafePointV2
        | Rpc::GetGCState
        | Rpc::GetAllKeyspacesGCStates => Call(Need::Any),
        // Clients read the safe point by updating it to 0. Any other value needs an admin.
        Rpc::UpdateGCSafePoint | Rpc::UpdateGCSafePointV2 => Call(Need::Any),
        // The handlers check the etcd keys.
        Rpc::LoadGlobalConfig | Rpc::WatchGlobalConfig => Call(Need::Any),
        Rpc::StoreGlobalConfig => Call(Need::BACKUP),
        Rpc::ScatterRegion | Rpc::GetOperator => Call(Need::WRITE),
        // The handlers check the owner and the TTL.
        Rpc::UpdateServiceGCSafePoint
        | Rpc::UpdateServiceSafePointV2
        | Rpc::SetGCBarrier
        | Rpc::DeleteGCBarrier
        | Rpc::SetGlobalGCBarrier
        | Rpc::DeleteGlobalGCBarrier => Call(Need::FEED_OR_BACKUP),
        Rpc::AllocID
        | Rpc::IsSnapshotRecovering
        | Rpc::PutClusterConfig
        | Rpc::AdvanceGCSafePoint
        | Rpc::AdvanceTxnSafePoint
        | Rpc::SplitRegions
        | Rpc::SplitAndScatterRegions
        | Rpc::SetExternalTimestamp => Call(Need::ADMIN),
        Rpc::Bootstrap
        | Rpc::PutStore
        | Rpc::StoreHeartbeat
        | Rpc::RegionHeartbeat
        | Rpc::AskSplit
        | Rpc::ReportSplit
        | Rpc::AskBatchSplit
        | Rpc::ReportBatchSplit
        | Rpc::ReportBuckets
        | Rpc::ReportMinResolvedTS
        | Rpc::SyncRegions
        | Rpc::SyncMaxTS
        | Rpc::GetDCLocationInfo => Call(Need::NODE),
    }
}

fn keyspace(rpc: schema::Keyspace) -> Rule {
    use schema::Keyspace as Rpc;

    match rpc {
        Rpc::LoadKeyspace
        | Rpc::LookupKeyspace
        | Rpc::LoadKeyspaceByID
        | Rpc::WatchKeyspaces
        | Rpc::GetAllKeyspaces => Call(Need::Any),
        Rpc::UpdateKeyspaceState => Call(Need::ADMIN),
    }
}

fn resource_manager(rpc: schema::ResourceManager) -> Rule {
    use schema::ResourceManager as Rpc;

    match rpc {
        Rpc::ListResourceGroups | Rpc::GetResourceGroup => Call(Need::Any),
        Rpc::AcquireTokenBuckets => Call(Need::READ),
        Rpc::AddResourceGroup | Rpc::ModifyResourceGroup | Rpc::DeleteResourceGroup => {
            Call(Need::ADMIN)
        }
    }
}

fn meta_storage(rpc: schema::MetaStorage) -> Rule {
    use schema::MetaStorage as Rpc;

    match rpc {
        Rpc::Get | Rpc::Watch => Call(Need::Any),
        Rpc::Put | Rpc::Delete => Call(Need::ETCD_WRITER),
    }
}

fn etcd_kv(rpc: schema::KV) -> Rule {
    use schema::KV as Rpc;

    match rpc {
        Rpc::Range | Rpc::Txn => Call(Need::Any),
        Rpc::Put | Rpc::DeleteRange => Call(Need::ETCD_WRITER),
        Rpc::Compact | Rpc::RangeStream => Call(Need::ADMIN),
    }
}

fn etcd_watch(rpc: schema::Watch) -> Rule {
    use schema::Watch as Rpc;

    match rpc {
        Rpc::Watch => Call(Need::Any),
    }
}

fn etcd_lease(rpc: schema::Lease) -> Rule {
    use schema::Lease as Rpc;

    match rpc {
        Rpc::LeaseGrant | Rpc::LeaseRevoke | Rpc::LeaseKeepAlive | Rpc::LeaseTimeToLive => {
            Call(Need::ETCD_WRITER)
        }
        Rpc::LeaseLeases => Call(Need::ADMIN),
    }
}

fn etcd_cluster(rpc: schema::Cluster) -> Rule {
    use schema::Cluster as Rpc;

    match rpc {
        Rpc::MemberList => Call(Need::Any),
        Rpc::MemberAdd | Rpc::MemberRemove | Rpc::MemberUpdate | Rpc::MemberPromote => {
            Call(Need::ADMIN)
        }
    }
}

fn etcd_maintenance(rpc: schema::Maintenance) -> Rule {
    use schema::Maintenance as Rpc;

    match rpc {
        Rpc::Status => Call(Need::Any),
        Rpc::Alarm
        | Rpc::Defragment
        | Rpc::Hash
        | Rpc::HashKV
        | Rpc::Snapshot
        | Rpc::MoveLeader
        | Rpc::Downgrade => Call(Need::ADMIN),
    }
}
