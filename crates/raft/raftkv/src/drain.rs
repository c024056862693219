//! Transfers all leaders away before a store stops. Otherwise each region that it leads would have
//! no leader until the followers time out and hold an election.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use engine_traits::KvEngine;
use futures::future::join_all;
use kvproto::eraftpb::MessageType;
use kvproto::raft_serverpb::RaftMessage;
use raftstore::PeerStatus;

use crate::engine::RaftEngine;

/// Interval between checks of which regions are still led here.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Number of polls after which another transfer target is tried for a region still led here.
const POLLS_PER_ATTEMPT: u32 = 10;
/// Number of consecutive polls without a completed transfer after which the store gives up: the
/// other stores may be stopping too.
const IDLE_POLLS_MAX: u32 = 50;
/// Number of transfers that start together, and so share their rounds.
const BATCH_REGIONS: usize = 256;

impl<E: KvEngine> RaftEngine<E> {
    /// Transfers away the leadership of every region that has another voter, and rejects transfers
    /// to this store from now on. Requests are still served meanwhile.
    ///
    /// Completes when no such leader is left or the transfers make no more progress, and returns
    /// the number of leaders transferred.
    pub fn transfer_all_leaders(&self) -> impl Future<Output = usize> + Send + 'static + use<E> {
        let engine = self.clone();
        async move {
            engine.inner.regions.start_draining();
            let (mut transferred, mut idle_polls) = (0, 0);
            let mut pending: BTreeMap<u64, PendingTransfer> = BTreeMap::new();
            loop {
                let led = engine.inner.regions.led_with_others();
                let before = pending.len();
                pending.retain(|region_id, _| led.contains(region_id));
                let gone = before - pending.len();
                transferred += gone;
                idle_polls = if gone > 0 { 0 } else { idle_polls + 1 };
                let mut due = Vec::new();
                for region_id in led {
                    let region = pending.entry(region_id).or_default();
                    match region.polls_left {
                        0 => due.push((region_id, region.attempts)),
                        _ => region.polls_left -= 1,
                    }
                }
                for batch in due.chunks(BATCH_REGIONS) {
                    let attempts = batch
                        .iter()
                        .map(|(id, attempts)| engine.attempt(*id, *attempts));
                    for ((region_id, _), next) in batch.iter().zip(join_all(attempts).await) {
                        match next {
                            Some(next) => pending.insert(*region_id, next),
                            None => pending.remove(region_id),
                        };
                    }
                }
                if pending.is_empty() || idle_polls > IDLE_POLLS_MAX {
                    return transferred;
                }
                engine.inner.timer.sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Starts a transfer after `attempts` earlier ones. Returns `None` if no other voter exists.
    async fn attempt(&self, region_id: u64, attempts: usize) -> Option<PendingTransfer> {
        let successors = successors(&self.region_status(region_id).await?);
        let next = successors[attempts.checked_rem(successors.len())?];
        // The transfer is rejected if the target has not responded recently, or during a conf
        // change.
        let has_started = self.transfer_leader(region_id, next).await.is_ok();
        Some(PendingTransfer {
            attempts: attempts + 1,
            polls_left: if has_started { POLLS_PER_ATTEMPT } else { 0 },
        })
    }
}

/// Returns whether `message` is part of a leader transfer to this store.
pub(crate) fn is_leader_transfer(message: &RaftMessage) -> bool {
    matches!(
        message.get_message().get_msg_type(),
        MessageType::MsgTimeoutNow | MessageType::MsgTransferLeader
    )
}

/// The state of a region whose leader is being transferred.
#[derive(Default)]
struct PendingTransfer {
    /// Number of transfers attempted.
    attempts: usize,
    /// Polls left until the next attempt.
    polls_left: u32,
}

/// Returns the other voters: active ones first, and among those the highest matched index first.
fn successors(status: &PeerStatus) -> Vec<u64> {
    let others = status.members.iter();
    let others = others.filter(|it| it.votes && it.peer_id != status.peer_id);
    let mut others: Vec<_> = others.collect();
    others.sort_by_key(|it| Reverse((it.active, it.matched)));
    others.iter().map(|it| it.peer_id).collect()
}
