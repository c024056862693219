//! A region whose leader's store dies or is cut off, where stores tell each other that they live.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kvproto::eraftpb::{ConfChangeType, MessageType};
use kvproto::raft_cmdpb::ChangePeerRequest;
use liveness::{Liveness, Settings};
use raftstore::Config;

use crate::cluster::requests::change_members;
use crate::cluster::{Cluster, Fate, peer};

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
        Lives::with_members(3)
    }

    /// Three stores, of which so many have a replica.
    fn with_members(members: u64) -> Lives {
        let mut cluster = Cluster::new(3, members, Config::default(), 1);
        let now = cluster.now();
        let mut stores = BTreeMap::new();
        for store_id in 1..=3 {
            let liveness = Arc::new(Liveness::new(store_id, store_id, Settings::default()));
            cluster.store(store_id).rely_on(&liveness, now).unwrap();
            stores.insert(store_id, liveness);
        }
        Lives { cluster, stores }
    }

    /// Store 1 leads, and then nothing passes between these pairs of stores.
    fn cut(pairs: &[(u64, u64)]) -> Lives {
        let mut lives = Lives::new();
        lives.cluster.store(1).wake(1).unwrap().campaign();
        lives.steps(SOON);
        for (one, other) in pairs.iter().copied() {
            lives.cluster.cut.extend([(one, other), (other, one)]);
        }
        lives
    }

    fn steps(&mut self, count: u32) {
        (0..count).for_each(|_| self.step(&mut false));
    }

    /// Time passes for those that run. What is sent arrives, but for the first entries of a new leader.
    fn step(&mut self, loses: &mut bool) {
        self.cluster.clock.advance(STEP);
        let now = self.cluster.now();
        for (from, one) in &self.stores {
            for (to, other) in self.stores.iter().filter(|(to, _)| *to != from) {
                let beat = one.beat(*to);
                if self.cluster.cut.contains(&(*from, *to)) {
                    continue;
                }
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

#[test]
fn a_leader_whose_first_beat_is_yet_to_come_stays() {
    let mut lives = Lives::new();
    let late = lives.stores.remove(&1).unwrap();
    lives.cluster.store(1).wake(1).unwrap().campaign();
    lives.cluster.run(1);
    lives.steps(1);
    let term = lives.cluster.store(1).peer(1).unwrap().term();
    let now = lives.cluster.now();
    for store_id in [2, 3] {
        lives.cluster.store(store_id).tick(now);
    }
    // The time between two beats.
    lives.steps(2);
    lives.stores.insert(1, late);
    lives.steps(SOON);
    assert_eq!(lives.cluster.leader(1), Some(1));
    assert_eq!(lives.cluster.store(1).peer(1).unwrap().term(), term);
}

#[test]
fn stores_ask_for_support_as_soon_as_they_share_a_region() {
    let Lives {
        mut cluster,
        stores,
    } = Lives::with_members(1);
    let mut change = ChangePeerRequest::default();
    change.set_change_type(ConfChangeType::AddLearnerNode);
    change.set_peer(peer(12, 2));
    cluster.administer(1, 1, change_members(vec![change]));
    assert_eq!(stores[&1].lacking(), [2].into());
    for _ in 0..SOON {
        cluster.tick(&[1], 1);
        cluster.settle();
    }
    assert_eq!(stores[&2].lacking(), [1].into());
}

#[test]
fn a_leader_that_was_never_supported_lets_nobody_wait() {
    let mut lives = Lives::new();
    lives.cluster.store(1).wake(1).unwrap().campaign();
    lives.cluster.run(1);
    lives.cluster.settle();
    lives.cluster.cut.extend([(1, 2), (2, 1), (1, 3), (3, 1)]);
    let under_way = lives.cluster.put(1, 1, "a", "1");
    lives.steps(2 * SOON);
    assert_eq!(*under_way.lock(), Fate::Unknown);
}

#[test]
fn a_leader_that_is_cut_off_lets_nobody_wait() {
    let mut lives = Lives::cut(&[(1, 2), (1, 3)]);
    let under_way = lives.cluster.put(1, 1, "a", "1");
    lives.steps(SOON / 2);
    let read = lives.cluster.get(1, 1, "a");
    lives.steps(SOON / 2);
    assert_eq!(*under_way.lock(), Fate::Unknown);
    assert!(matches!(*read.lock(), Some(Err(_))));
    let late = lives.cluster.put(1, 1, "a", "2");
    assert!(matches!(&*late.lock(), Fate::Refused(it) if it.has_not_leader()));
    assert!(matches!(lives.cluster.leader(1), Some(2 | 3)));
}

#[test]
fn a_leader_that_reaches_a_majority_stays() {
    let mut lives = Lives::cut(&[(1, 2)]);
    let term = lives.cluster.store(1).peer(1).unwrap().term();
    lives.steps(2 * SOON);
    assert_eq!(lives.cluster.leader(1), Some(1));
    assert_eq!(lives.cluster.store(1).peer(1).unwrap().term(), term);
}

#[test]
fn a_leader_that_has_resigned_returns_with_its_majority() {
    let mut lives = Lives::cut(&[(1, 2), (1, 3), (2, 3)]);
    lives.cluster.put(1, 1, "a", "1");
    lives.steps(2 * SOON);
    assert_eq!(lives.cluster.leader(1), None);
    lives.cluster.cut.retain(|way| way.0 == 3 || way.1 == 3);
    lives.steps(SOON / 2);
    let read = lives.cluster.get(1, 1, "a");
    lives.steps(1);
    assert_eq!(*read.lock(), Some(Ok(Some(b"1".to_vec()))));
}

#[test]
fn a_late_heartbeat_does_not_keep_a_former_leader_from_being_elected() {
    let mut lives = Lives::cut(&[(1, 2), (1, 3), (2, 3)]);
    lives.cluster.put(1, 1, "a", "1");
    lives.cluster.wire.clear();
    lives.cluster.tick(&[1], 2);
    let held_up = std::mem::take(&mut lives.cluster.wire);
    assert!(!held_up.is_empty());
    lives.steps(2 * SOON);
    lives.cluster.cut.retain(|way| way.0 == 3 || way.1 == 3);
    held_up.into_iter().for_each(|it| lives.cluster.deliver(it));
    lives.steps(SOON / 2);
    assert_eq!(lives.cluster.leader(1), Some(1));
}

#[test]
fn a_member_that_was_down_is_told_to_be_back() {
    let mut cluster = Cluster::new(3, 3, Config::default(), 1);
    cluster.store(1).wake(1).unwrap().campaign();
    cluster.live(3);
    cluster.crash(3, None);
    cluster.live(50);
    assert!(cluster.store(1).peer(1).unwrap().is_silent(13));
    cluster.told.lock().clear();
    cluster.start(3);
    cluster.live(3);
    let told = cluster.told.lock();
    assert!(told.iter().any(|line| line.ends_with("has caught up")));
}

#[test]
fn a_follower_asks_a_leader_that_is_silent_on_a_living_store() {
    let mut lives = Lives::cut(&[]);
    // It never hears what became of this, so it does not fall asleep.
    lives.cluster.put(1, 1, "a", "1");
    for packet in std::mem::take(&mut lives.cluster.wire) {
        lives.cluster.deliver(packet);
    }
    let ticks = Config::default().missing_leader_ticks as u64;
    lives.cluster.tick(&[2], ticks);
    lives.cluster.wire.clear();
    lives.cluster.tick(&[2], 1);
    let ways: Vec<_> = lives.cluster.wire.iter().map(|it| it.way()).collect();
    assert_eq!(ways, [(2, 1)]);
}
