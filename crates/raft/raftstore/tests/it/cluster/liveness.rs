//! A test cluster with store liveness, in which time passes without Raft ticks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kvproto_messages::eraftpb::MessageType;
use kvproto_messages::raft_serverpb::RaftMessage;
use liveness::{Liveness, Settings};
use raftstore::Config;
use runtime::Instant;

use super::{Cluster, Packet};

pub(crate) const STEP: Duration = Duration::from_millis(50);
/// Enough steps to detect a failure, campaign in turn, and resend lost messages.
pub(crate) const SOON: u32 = 20;

pub(crate) struct LivenessCluster {
    pub(crate) cluster: Cluster,
    /// The stores that send and receive liveness heartbeats.
    pub(crate) stores: BTreeMap<u64, Arc<Liveness>>,
    /// The directed links that lose Raft messages, but no liveness heartbeats.
    pub(crate) blocked_raft_links: BTreeSet<(u64, u64)>,
    /// How long a Raft message takes.
    pub(crate) delay: Box<dyn Fn(&RaftMessage) -> Duration>,
    /// The delayed packets, with their arrival times.
    delayed: Vec<(Instant, Packet)>,
    incarnations: u64,
}

impl LivenessCluster {
    pub(crate) fn new() -> LivenessCluster {
        LivenessCluster::with_members(3)
    }

    /// Creates three stores, of which the first `members` have a replica.
    pub(crate) fn with_members(members: u64) -> LivenessCluster {
        LivenessCluster::of(Cluster::new(3, members, Config::default(), 1))
    }

    fn of(cluster: Cluster) -> LivenessCluster {
        let mut env = LivenessCluster {
            cluster,
            stores: BTreeMap::new(),
            blocked_raft_links: BTreeSet::new(),
            delay: Box::new(|_| Duration::ZERO),
            delayed: Vec::new(),
            incarnations: 0,
        };
        (1..=3).for_each(|store_id| env.enable_liveness(store_id));
        env
    }

    /// Enables store liveness on a new cluster of three stores, and elects store 1.
    pub(crate) fn led_by_store_1(cluster: Cluster) -> LivenessCluster {
        let mut env = LivenessCluster::of(cluster);
        env.cluster.store(1).wake(1).unwrap().campaign();
        env.steps(SOON);
        env
    }

    /// Elects store 1, then partitions these pairs of stores.
    pub(crate) fn partitioned(pairs: &[(u64, u64)]) -> LivenessCluster {
        let mut env = LivenessCluster::led_by_store_1(Cluster::new(3, 3, Config::default(), 1));
        for (one, other) in pairs.iter().copied() {
            env.cluster
                .blocked_links
                .extend([(one, other), (other, one)]);
        }
        env
    }

    /// Starts a stopped store.
    pub(crate) fn start(&mut self, store_id: u64) {
        self.cluster.start(store_id);
        self.enable_liveness(store_id);
    }

    fn enable_liveness(&mut self, store_id: u64) {
        self.incarnations += 1;
        let liveness = Liveness::new(store_id, self.incarnations, Settings::default());
        let (liveness, now) = (Arc::new(liveness), self.cluster.now());
        let store = self.cluster.store(store_id);
        store.enable_liveness(&liveness, now).unwrap();
        self.stores.insert(store_id, liveness);
    }

    /// Ticks `stores` and takes a step, `count` times. Less time passes than the ticks stand for.
    pub(crate) fn ticks(&mut self, stores: &[u64], count: u32) {
        for _ in 0..count {
            let now = self.cluster.now();
            for store_id in stores {
                self.cluster.store(*store_id).tick(now);
            }
            self.steps(1);
        }
    }

    pub(crate) fn steps(&mut self, count: u32) {
        (0..count).for_each(|_| self.step(&mut false));
    }

    /// Advances time for the running stores. All messages arrive, except that `loses` drops the
    /// first `MsgAppend`.
    pub(crate) fn step(&mut self, loses: &mut bool) {
        self.cluster.clock.advance(STEP);
        let now = self.cluster.now();
        for (from, one) in &self.stores {
            for (to, other) in self.stores.iter().filter(|(to, _)| *to != from) {
                let heartbeat = one.next_heartbeat(*to);
                if self.cluster.blocked_links.contains(&(*from, *to)) {
                    continue;
                }
                let response = other.handle_heartbeat(&heartbeat, now);
                one.handle_response(*to, heartbeat.number, now, now, response);
            }
        }
        for (store_id, liveness) in &self.stores {
            liveness.expire(now);
            let store = self.cluster.store(*store_id);
            store.handle_liveness_changes(now);
            store.run_pending_elections(now);
            self.cluster.run(*store_id);
        }
        for (_, packet) in self.delayed.extract_if(.., |(at, _)| *at <= now) {
            self.cluster.deliver(packet);
        }
        while let Some(packet) = self.cluster.wire.pop_front() {
            let kind = packet.message().get_message().get_msg_type();
            let delay = (self.delay)(packet.message());
            if self.blocked_raft_links.contains(&packet.link())
                || (kind == MessageType::MsgAppend && std::mem::take(loses))
            {
                self.cluster.lose(&packet);
            } else if delay.is_zero() {
                self.cluster.deliver(packet);
            } else {
                self.delayed.push((now + delay, packet));
            }
        }
    }
}
