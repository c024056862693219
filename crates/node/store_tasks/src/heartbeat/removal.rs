//! Stops a running store from serving once PD reports it as a tombstone.
//!
//! The stores that an unsafe recovery has removed may still have a quorum of their old regions.
//! They would acknowledge writes from clients with a cached route, which the cluster never gets.

use engine_traits::KvEngine;
use raftkv::RaftEngine;
use raftstore::RecoveryStep;

/// Fences all replicas of the store, and keeps their data. A fenced replica responds with
/// `NotLeader`, so its clients ask PD for the current route.
pub(crate) async fn stop_serving(regions: &RaftEngine<impl KvEngine>) {
    let mut fences = Vec::new();

    // A split may create replicas between a report and its fences.
    while let Some((replicas, _)) = regions.recover(fences).await {
        fences = replicas
            .iter()
            .filter(|replica| !replica.is_fenced)
            .map(|replica| RecoveryStep::Fence(replica.region.get_id()))
            .collect();
        if fences.is_empty() {
            return;
        }
    }

    // The store executes no steps, as with a full disk.
    regions.close().await;
}
