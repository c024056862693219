//! Markers that a restore sets while it works on a cluster. They are stored in the etcd store,
//! under the same keys as in upstream PD. No IO.

use pd_core::change::Change;
use pd_core::etcd_writes;
use pd_etcd::{EtcdResult, EtcdState};

/// A kind of restore that is in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Marker {
    /// The stores' data is being restored from volume snapshots. TiKV stores check this at startup.
    SnapshotRecovering,
    /// A point-in-time restore is running.
    PitrRestoreMode,
}

impl Marker {
    fn key(self, cluster_id: u64) -> Vec<u8> {
        let name = match self {
            Marker::SnapshotRecovering => "snapshot-recovering",
            Marker::PitrRestoreMode => "pitr-restore-mode",
        };
        format!("/pd/{cluster_id}/cluster/markers/{name}").into_bytes()
    }

    pub(crate) fn is_set(self, etcd: &EtcdState, cluster_id: u64) -> bool {
        etcd.get(&self.key(cluster_id)).is_some()
    }

    /// Plans setting the marker. Idempotent.
    pub(crate) fn plan_set(self, etcd: &EtcdState, cluster_id: u64) -> EtcdResult<Vec<Change>> {
        etcd_writes::plan_put(etcd, self.key(cluster_id), "1")
    }

    /// Plans removing the marker, if it is set.
    pub(crate) fn plan_clear(self, etcd: &EtcdState, cluster_id: u64) -> EtcdResult<Vec<Change>> {
        etcd_writes::plan_delete(etcd, self.key(cluster_id))
    }
}
