//! Markers that a restore sets while it works on a cluster. They are stored in the etcd store,
//! under the same keys as in upstream PD. No IO.

use kvproto::etcdserverpb::{DeleteRangeRequest, PutRequest};
use pd_etcd::{EtcdChange, EtcdResult, EtcdState};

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
    pub(crate) fn plan_set(self, etcd: &EtcdState, cluster_id: u64) -> EtcdResult<Vec<EtcdChange>> {
        let mut put = PutRequest::default();
        put.set_key(self.key(cluster_id));
        put.set_value(b"1".to_vec());
        etcd.plan_put(&put).map(|(changes, _)| changes)
    }

    /// Plans removing the marker, if it is set.
    pub(crate) fn plan_clear(
        self,
        etcd: &EtcdState,
        cluster_id: u64,
    ) -> EtcdResult<Vec<EtcdChange>> {
        let mut delete = DeleteRangeRequest::default();
        delete.set_key(self.key(cluster_id));
        etcd.plan_delete_range(&delete).map(|(changes, _)| changes)
    }
}
