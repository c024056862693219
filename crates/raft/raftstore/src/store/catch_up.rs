//! Grants entries to the followers that are behind, within the send window of their store.
//!
//! Each follower gets one message and then queues again, so that no region starves another.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;

use engine_traits::KvEngine;
use raft_log_engine::RaftLog;

use super::Store;
use crate::tasks::Job;

/// The region ids and peer ids of the waiting followers, by store. No queue is empty.
#[derive(Default)]
pub(super) struct CatchUpQueues(BTreeMap<u64, VecDeque<(u64, u64)>>);

impl CatchUpQueues {
    pub(super) fn push(&mut self, store_id: u64, region_id: u64, peer_id: u64) {
        let queue = self.0.entry(store_id).or_default();
        queue.push_back((region_id, peer_id));
    }
}

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    pub(super) fn grant_catch_up(&mut self) {
        let limit = self
            .meta
            .share_of(self.context.config.inflight_max_bytes / 2);
        self.catch_up.0.retain(|store_id, queue| {
            let window = self.meta.window(self.shard, *store_id);
            while window.catch_up.load(Ordering::Relaxed) < limit
                && let Some((region_id, peer_id)) = queue.pop_front()
            {
                let Some(peer) = self.peers.get_mut(&region_id) else {
                    continue;
                };
                match peer.catch_up(peer_id) {
                    Some(fetch) => self.pipeline.submit(Job::Fetch(fetch)),
                    None => drop(self.awake.insert(region_id)),
                }
            }
            !queue.is_empty()
        });
    }
}
