//! Ends the service of a PD leader that cannot get on, because its disk is full or hangs.
//!
//! Its Raft peer is stuck too, and never learns that the others have elected a successor. Calls
//! would wait there without end.
//!
//! A leader whose Raft peer is slow but runs gets more time, because a restart of PD would only add
//! work. Timestamps do not depend on this: each one needs the lease or a quorum's confirmation.

use std::pin::pin;
use std::time::Duration;

use engine_traits::KvEngine;
use pd_etcd::meta_store::MetaStore;
use raftkv::RaftEngine;
use runtime::Runtime;

use crate::metadata::REGION;

const INTERVAL: Duration = Duration::from_millis(500);
/// How long a quorum may take to confirm the leadership of a member that has not stalled.
const CONFIRM_MAX: Duration = Duration::from_secs(2);
/// The leader hands over after so many checks at which only its own disk held back a write.
const STALLED_CHECKS_MAX: u32 = 4;

/// Completes when the leadership can no longer be confirmed.
pub(crate) async fn until_stuck<E: KvEngine>(
    engine: &RaftEngine<E>,
    metadata: &dyn MetaStore,
    runtime: &Runtime,
) {
    let timer = &runtime.timer;
    let mut applied_before = 0;
    let mut stalled_checks = 0;

    loop {
        timer.sleep(INTERVAL).await;
        let check = async {
            if !metadata.is_sole() {
                metadata.confirm_sole().await.ok()?;
            }
            engine.region_status(REGION).await
        };
        let Some(status) = unless_overdue(check, engine, runtime).await else {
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

/// Returns the result of `check`, or `None` if it takes too long.
async fn unless_overdue<T, E: KvEngine>(
    check: impl Future<Output = Option<T>>,
    engine: &RaftEngine<E>,
    runtime: &Runtime,
) -> Option<T> {
    let mut check = pin!(check);
    let mut waited = Duration::ZERO;

    loop {
        if let Ok(result) = runtime.timer.timeout(INTERVAL, check.as_mut()).await {
            return result;
        }

        // A pause of this process counts as one interval, however long it was.
        waited += INTERVAL;

        let now = runtime.clock.now();
        if waited >= CONFIRM_MAX + engine.meta().election_timeout_extension(now) {
            return None;
        }
    }
}
