//! Ends the service of a PD leader that cannot get on, because its disk is full or hangs.
//!
//! Its Raft peer is stuck too, and never learns that the others have elected a successor. Calls
//! would wait there without end.

use std::time::Duration;

use engine_traits::KvEngine;
use pd_etcd::meta_store::MetaStore;
use raftkv::RaftEngine;
use runtime::Timer;

use crate::metadata::REGION;

const INTERVAL: Duration = Duration::from_millis(500);
/// How long a quorum may take to confirm the leadership.
const CONFIRM_MAX: Duration = Duration::from_secs(2);
/// The leader hands over after so many checks at which only its own disk held back a write.
const STALLED_CHECKS_MAX: u32 = 4;

/// Completes when the leadership can no longer be confirmed.
pub(crate) async fn until_stuck<E: KvEngine>(
    engine: &RaftEngine<E>,
    metadata: &dyn MetaStore,
    timer: &Timer,
) {
    let (mut applied_before, mut stalled_checks) = (0, 0);
    loop {
        timer.sleep(INTERVAL).await;
        let check = async {
            if !metadata.is_sole() {
                metadata.confirm_sole().await.ok()?;
            }
            engine.region_status(REGION).await
        };
        let Ok(Some(status)) = timer.timeout(CONFIRM_MAX, check).await else {
            return;
        };
        let applied = status.apply_state.get_applied_index();
        let is_stalled = applied == applied_before && applied < status.hard_state.commit;
        stalled_checks = if is_stalled { stalled_checks + 1 } else { 0 };
        applied_before = applied;
        let mut others = status
            .members
            .iter()
            .filter(|it| it.votes && it.peer_id != status.peer_id);
        if let Some(next) = others.find(|it| it.matched == status.log.1)
            && stalled_checks >= STALLED_CHECKS_MAX
        {
            tracing::warn!("the disk of the PD leader is stalled, transferring the leadership");
            // The next check tries again.
            drop(
                timer
                    .timeout(CONFIRM_MAX, engine.transfer_leader(REGION, next.peer_id))
                    .await,
            );
        }
    }
}
