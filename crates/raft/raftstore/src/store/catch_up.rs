//! Grants entries to the followers that are behind, within the send window of their store.
//!
//! Each follower gets one message and then queues again, so that no region starves another.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;

use engine_traits::KvEngine;
use raft_log_engine::RaftLog;

use super::{PeerTable, Pipeline, Shard};
use crate::peer::Peer;
use crate::tasks::Job;

struct Follower {
    region_id: u64,
    peer_id: u64,
}

pub(super) struct CatchUpQueues {
    shard: Shard,
    /// The waiting followers, by store. No queue is empty.
    queues: BTreeMap<u64, VecDeque<Follower>>,
}

impl CatchUpQueues {
    pub(super) fn new(shard: &Shard) -> Self {
        CatchUpQueues {
            shard: shard.clone(),
            queues: BTreeMap::new(),
        }
    }

    /// Queues the followers that `leader` has found to be behind.
    pub(super) fn follow_up(&mut self, leader: &mut Peer<impl RaftLog>) {
        let region_id = leader.region().get_id();

        leader.queue_followers_behind(|store_id, peer_id| {
            let queue = self.queues.entry(store_id).or_default();
            queue.push_back(Follower { region_id, peer_id });
        });
    }

    /// Lets leaders send entries until the windows are full. Entries that are no longer cached are
    /// fetched by a task.
    pub(super) fn grant(
        &mut self,
        peers: &mut PeerTable<impl RaftLog>,
        pipeline: &mut Pipeline<impl KvEngine>,
    ) {
        let meta = self.shard.meta();
        let bytes_max = meta.share_of(self.shard.config().inflight_max_bytes / 2);

        self.queues.retain(|store_id, queue| {
            let window = meta.window(self.shard.index(), *store_id);

            while window.catch_up.load(Ordering::Relaxed) < bytes_max
                && let Some(follower) = queue.pop_front()
            {
                let Some(leader) = peers.get_mut(follower.region_id) else {
                    continue;
                };

                match leader.catch_up(follower.peer_id) {
                    Some(fetch) => pipeline.submit(Job::Fetch(fetch)),
                    None => peers.schedule(follower.region_id),
                }
            }

            !queue.is_empty()
        });
    }
}
