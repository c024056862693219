//! A region whose leader's store dies, where stores tell each other that they live.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kvproto::eraftpb::MessageType;
use liveness::{Liveness, Settings};
use raftstore::Config;

use crate::cluster::{Cluster, Fate};

const STEP: Duration = Duration::from_millis(50);
/// In steps: a death is noticed, members take turns, and ask again for what was lost.
const SOON: u32 = 20;

/// The part of a cluster in which nothing has a tick.
struct Lives {
    cluster: Cluster,
    stores: BTreeMap<u64, Arc<Liveness>>,
}

impl Lives {
    fn new() -> Lives {
        let mut cluster = Cluster::new(3, 3, Config::default(), 1);
        let now = cluster.now();
        let mut stores = BTreeMap::new();
        for store_id in 1..=3 {
            let liveness = Arc::new(Liveness::new(store_id, store_id, Settings::default()));
            cluster.store(store_id).rely_on(&liveness, now).unwrap();
            stores.insert(store_id, liveness);
        }
        Lives { cluster, stores }
    }

    /// Time passes for those that run. What is sent arrives, but for the first entries of a new leader.
    fn step(&mut self, loses: &mut bool) {
        self.cluster.clock.advance(STEP);
        let now = self.cluster.now();
        for (from, one) in &self.stores {
            for (to, other) in self.stores.iter().filter(|(to, _)| *to != from) {
                let beat = one.beat(*to);
                let answer = other.heard(&beat, now);
                one.answered(*to, beat.number, now, answer);
            }
        }
        for (store_id, liveness) in &self.stores {
            liveness.expire(now);
            let store = self.cluster.store(*store_id);
            store.heed_liveness(now);
            store.fill_vacancies(now);
            self.cluster.run(*store_id);
        }
        while let Some(packet) = self.cluster.wire.pop_front() {
            let message = packet.message().get_message();
            if *loses && message.get_msg_type() == MessageType::MsgAppend {
                *loses = false;
                self.cluster.lose(&packet);
            } else {
                self.cluster.deliver(packet);
            }
        }
    }
}

#[test]
fn a_new_leader_does_not_wait_long_for_what_was_lost() {
    for loses in [false, true] {
        let mut lives = Lives::new();
        lives.cluster.store(1).wake(1).unwrap().campaign();
        lives.cluster.run(1);
        for _ in 0..SOON {
            lives.step(&mut false);
        }
        lives.cluster.live(3);
        assert_eq!(lives.cluster.leader(1), Some(1));

        lives.stores.remove(&1);
        lives.cluster.crash(1, None);
        let mut left = loses;
        for _ in 0..SOON {
            lives.step(&mut left);
        }
        assert!(!left, "nothing was lost");
        let leader = lives.cluster.leader(1).unwrap();
        let written = lives.cluster.put(leader, 1, "a", "1");
        lives.step(&mut false);
        assert!(matches!(*written.lock(), Fate::Done(_)), "loses {loses}");
    }
}

#[test]
fn a_leader_does_not_wait_for_a_dead_store_to_take_over() {
    let mut lives = Lives::new();
    lives.cluster.store(1).wake(1).unwrap().campaign();
    lives.step(&mut false);
    lives.stores.remove(&2);
    lives.cluster.crash(2, None);
    let hand_over = |lives: &mut Lives| {
        let leader = lives.cluster.store(1).wake(1).unwrap();
        let mut peers = leader.region().get_peers().iter();
        let dead = peers.find(|it| it.get_store_id() == 2).unwrap().get_id();
        leader.transfer_leader(dead)
    };
    assert!(hand_over(&mut lives).is_ok(), "nobody can know yet");
    for _ in 0..SOON {
        lives.step(&mut false);
    }
    assert!(hand_over(&mut lives).is_err());
    let written = lives.cluster.put(1, 1, "a", "1");
    lives.step(&mut false);
    assert!(matches!(*written.lock(), Fate::Done(_)));
}

#[test]
fn a_leader_that_dies_before_its_first_beat_has_arrived_is_missed_all_the_same() {
    let mut lives = Lives::new();
    lives.stores.remove(&1);
    lives.cluster.store(1).wake(1).unwrap().campaign();
    lives.cluster.run(1);
    lives.step(&mut false);
    assert_eq!(lives.cluster.leader(1), Some(1));

    lives.cluster.crash(1, None);
    let now = lives.cluster.now();
    for store_id in [2, 3] {
        lives.cluster.store(store_id).tick(now);
    }
    for _ in 0..SOON {
        lives.step(&mut false);
    }
    assert!(matches!(lives.cluster.leader(1), Some(2 | 3)));
}
