//! The task that lets the engine start and stop the garbage collection of its blob files.

use std::time::Duration;

use engine_traits::{BlobGc, KvEngine, SpaceNeed};
use kv::DiskStatus;
use raftkv::RaftEngine;
use runtime::{Elapsed, Shutdown, Timer};

const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// A running GC keeps copying blobs until it is stopped, even if no garbage is left.
const RUNNING_INTERVAL: Duration = Duration::from_millis(500);

/// Runs until `stop`, on a thread that may block.
pub(crate) async fn run(regions: RaftEngine<impl KvEngine>, timer: Timer, stop: Shutdown) {
    let mut interval = IDLE_INTERVAL;

    while timer.timeout(interval, stop.wait()).await == Err(Elapsed) {
        let need = match regions.disk_status() {
            DiskStatus::Normal => SpaceNeed::Normal,
            _ => SpaceNeed::Urgent,
        };

        interval = match regions.kv_engine().adjust_blob_gc(need) {
            Ok(BlobGc::Idle) => IDLE_INTERVAL,
            Ok(BlobGc::Running) => RUNNING_INTERVAL,
            Err(error) => {
                tracing::warn!(%error, "failed to adjust the garbage collection of blob files");
                RUNNING_INTERVAL
            }
        };
    }
}
