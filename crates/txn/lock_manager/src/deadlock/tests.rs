//! Tests of short and long cycles, edge expiry and floods, and of a follower that forwards to a
//! leader.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::channel::{mpsc, oneshot};
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use kvproto_core::deadlock::DeadlockRequest;
use parking_lot::Mutex;
use runtime::{Instant, Stepper, VirtualClock};

use super::graph::{Found, WaitForGraph};
use super::*;
use crate::{DeadlockListener, LockManager, WaitFor, key_hash};

const TTL: Duration = Duration::from_secs(1);

fn now() -> Instant {
    VirtualClock::new().now()
}

fn wait(txn: u64, holder: u64, key: &str) -> WaitFor {
    WaitFor {
        txn: txn.into(),
        holder: holder.into(),
        key: key.as_bytes().into(),
        key_hash: key_hash(key.as_bytes()),
        tag: b"tag".as_slice().into(),
    }
}

fn graph() -> WaitForGraph {
    WaitForGraph::new(TTL, usize::MAX)
}

fn steps(chain: &[WaitFor]) -> Vec<(u64, u64)> {
    let step = |wait: &WaitFor| (wait.txn.into_inner(), wait.holder.into_inner());
    chain.iter().map(step).collect()
}

#[test]
fn cycle_is_reported_for_the_wait_that_closes_it() {
    let mut graph = graph();
    assert_eq!(graph.detect(now(), &wait(1, 2, "b")), Found::Nothing);
    assert_eq!(graph.detect(now(), &wait(2, 3, "c")), Found::Nothing);
    let Found::Deadlock(found) = graph.detect(now(), &wait(3, 1, "a")) else {
        panic!("1 waits for 2, 2 for 3, 3 for 1");
    };
    assert_eq!(found.wait, wait(3, 1, "a"));
    // 3 holds the key that 2 waits for.
    assert_eq!(found.deadlock_key_hash, key_hash(b"c"));
    assert_eq!(steps(&found.wait_chain), [(1, 2), (2, 3)]);
    assert_eq!(&*found.wait_chain[0].tag, b"tag");
    let reported = found.cycle();
    let reported: Vec<_> = reported
        .iter()
        .map(|wait| (wait.txn, wait.wait_for_txn))
        .collect();
    assert_eq!(reported, [(1, 2), (2, 3), (3, 1)]);
    // The wait was not stored: 3 aborts, so no cycle remains.
    assert_eq!(graph.waits().len(), 2);
}

#[test]
fn one_edge_has_several_keys_and_each_end_takes_one() {
    let mut graph = graph();
    for key in ["x", "y"] {
        assert_eq!(graph.detect(now(), &wait(1, 2, key)), Found::Nothing);
    }
    graph.clean_up_wait_for(1.into(), 2.into(), key_hash(b"x"));
    let Found::Deadlock(found) = graph.detect(now(), &wait(2, 1, "z")) else {
        panic!("1 still waits for y");
    };
    assert_eq!(found.deadlock_key_hash, key_hash(b"y"));
    graph.clean_up_wait_for(1.into(), 2.into(), key_hash(b"y"));
    graph.clean_up_wait_for(1.into(), 2.into(), key_hash(b"y"));
    assert_eq!(graph.bytes(), 0);
    assert_eq!(graph.detect(now(), &wait(2, 1, "z")), Found::Nothing);
    graph.clean_up(2.into());
    assert_eq!((graph.bytes(), graph.waits()), (0, Vec::new()));
}

#[test]
fn a_wait_that_is_reported_again_ends_once() {
    let mut graph = graph();
    for _ in 0..2 {
        assert_eq!(graph.detect(now(), &wait(1, 2, "x")), Found::Nothing);
    }
    assert_eq!(graph.waits().len(), 1);
    graph.clean_up_wait_for(1.into(), 2.into(), key_hash(b"x"));
    assert_eq!(graph.detect(now(), &wait(2, 1, "y")), Found::Nothing);
}

#[test]
fn expired_wait_is_not_revived_by_another_wait() {
    let mut graph = graph();
    let start = now();
    assert_eq!(graph.detect(start, &wait(1, 2, "x")), Found::Nothing);
    assert_eq!(graph.detect(start + TTL, &wait(1, 2, "y")), Found::Nothing);
    assert_eq!(graph.waits(), [wait(1, 2, "y")]);
}

#[test]
fn edge_expires_unless_it_is_renewed() {
    let mut graph = graph();
    let start = now();
    assert_eq!(graph.detect(start, &wait(1, 2, "a")), Found::Nothing);
    assert_eq!(
        graph.detect(start + TTL / 2, &wait(1, 2, "b")),
        Found::Nothing
    );
    let later = start + TTL;
    assert!(matches!(
        graph.detect(later, &wait(2, 1, "c")),
        Found::Deadlock(_)
    ));
    let last = start + TTL * 3 / 2;
    assert_eq!(graph.detect(last, &wait(2, 1, "c")), Found::Nothing);
    assert_eq!(steps(&graph.waits()), [(2, 1)]);
}

#[test]
fn a_deadlock_of_a_thousand_transactions_is_found_and_of_a_hundred_thousand_too() {
    for length in [1000, 100_000] {
        let mut graph = graph();
        for txn in 1..length {
            let found = graph.detect(now(), &wait(txn, txn + 1, "k"));
            // A search from the end of the chain would be quadratic: from its start there is
            // nothing behind.
            assert_eq!(found, Found::Nothing);
        }
        let Found::Deadlock(found) = graph.detect(now(), &wait(length, 1, "k")) else {
            panic!("a cycle of {length}");
        };
        assert_eq!(found.wait_chain.len(), length as usize - 1);
        assert!(graph.bytes() / (length as usize) < 400);
    }
}

#[test]
fn graph_size_is_bounded_and_expired_edges_are_swept() {
    let mut graph = WaitForGraph::new(TTL, 100_000);
    let start = now();
    let flood = |graph: &mut WaitForGraph, at, from: u64| {
        (from..from + 1000)
            .filter(|txn| graph.detect(at, &wait(*txn, 1_000_000, "k")) == Found::Nothing)
            .count()
    };
    let fits = flood(&mut graph, start, 0);
    assert!((100..1000).contains(&fits), "{fits}");
    assert!(graph.bytes() <= 100_000);
    assert_eq!(flood(&mut graph, start, 10_000), 0);
    assert_eq!(flood(&mut graph, start + TTL, 20_000), fits);
    graph.clear();
    assert_eq!(graph.bytes(), 0);
}

#[test]
fn a_full_graph_is_not_searched_for_old_edges_by_each_report() {
    let mut graph = WaitForGraph::new(TTL, 1000);
    let start = now();
    let mut txns = 1..;
    while graph.detect(start, &wait(txns.next().unwrap(), 0, "k")) == Found::Nothing {}
    let mut report = |at| graph.detect(at, &wait(txns.next().unwrap(), 0, "k"));
    let in_vain = start + (TTL - Duration::from_millis(1));
    assert_eq!(report(in_vain), Found::Full);
    assert_eq!(report(start + TTL), Found::Full, "it was searched just now");
    assert_eq!(report(in_vain + TTL / 8), Found::Nothing);
}

#[derive(Default)]
struct Listener(Mutex<Vec<Deadlock>>);

impl DeadlockListener for Listener {
    fn on_deadlock(&self, found: Deadlock) {
        self.0.lock().push(found);
    }
}

impl Listener {
    fn steps(&self) -> Vec<(u64, u64)> {
        self.0
            .lock()
            .iter()
            .flat_map(|found| steps(std::slice::from_ref(&found.wait)))
            .collect()
    }
}

/// An in-process link to the presumed leader, whose streams end as real ones do.
#[derive(Default)]
struct Network {
    leader: Mutex<Option<Detector>>,
    connects: Mutex<u32>,
    /// The leader takes no message of the next stream before this.
    busy: Mutex<Option<oneshot::Receiver<()>>>,
    has_moved: Mutex<bool>,
}

impl DetectorPeers for Network {
    fn has_moved(&self) -> BoxFuture<'static, bool> {
        std::future::ready(std::mem::take(&mut *self.has_moved.lock())).boxed()
    }

    fn connect(&self) -> BoxFuture<'static, Result<DetectStream, StreamEnd>> {
        *self.connects.lock() += 1;
        let leader = self.leader.lock().clone();
        let busy = self.busy.lock().take();
        async move {
            let leader = leader.ok_or_else(|| StreamEnd("no leader".to_owned()))?;
            let (requests, arrived) = mpsc::channel::<DeadlockRequest>(16);
            let arrived = async move {
                if let Some(busy) = busy {
                    busy.await.unwrap();
                }
                arrived
            };
            let deadlocks = arrived.flatten_stream().filter_map(move |request| {
                let response = match leader.serve(request) {
                    Ok(response) => response.map(Ok),
                    Err(NotLeader) => Some(Err(StreamEnd("not the leader".to_owned()))),
                };
                async { response }
            });
            Ok(DetectStream {
                requests,
                deadlocks: deadlocks.boxed(),
            })
        }
        .boxed()
    }
}

struct Stores {
    stepper: Stepper,
    network: Arc<Network>,
    listener: Arc<Listener>,
}

impl Stores {
    fn new() -> Self {
        Stores {
            stepper: Stepper::new(1),
            network: Arc::default(),
            listener: Arc::default(),
        }
    }

    fn detector(&self, role: Role) -> Detector {
        let limits = DetectorLimits {
            wait_ttl: TTL,
            max_graph_bytes: 1 << 20,
            max_queued: 64,
        };
        let peers = self.network.clone();
        let detector = Detector::new(role, limits, peers, &self.stepper.runtime());
        let listener: Weak<Listener> = Arc::downgrade(&self.listener);
        detector.listen(listener);
        detector
    }
}

#[test]
fn follower_receives_deadlocks_from_the_leader() {
    let stores = Stores::new();
    let leader = stores.detector(Role::Leader);
    let follower = stores.detector(Role::Follower);
    *stores.network.leader.lock() = Some(leader.clone());
    leader.detect(vec![wait(1, 2, "b")]);
    follower.detect(vec![wait(2, 1, "a")]);
    stores.stepper.run_until_stalled();
    assert_eq!(stores.listener.steps(), [(2, 1)]);
    leader.forget(vec![wait(1, 2, "b")]);
    follower.detect(vec![wait(2, 1, "a")]);
    stores.stepper.run_until_stalled();
    assert_eq!(stores.listener.steps().len(), 1);
    assert_eq!(leader.wait_for_entries().len(), 1);
    follower.forget(vec![wait(2, 1, "a")]);
    stores.stepper.run_until_stalled();
    assert_eq!(leader.graph_bytes(), 0);
    assert_eq!(*stores.network.connects.lock(), 1, "one stream for all");
}

#[test]
fn leader_change_clears_the_graph_and_waits_are_sent_twice() {
    let stores = Stores::new();
    let old = stores.detector(Role::Leader);
    let follower = stores.detector(Role::Follower);
    *stores.network.leader.lock() = Some(old.clone());
    follower.detect(vec![wait(1, 2, "b")]);
    stores.stepper.run_until_stalled();
    assert!(old.graph_bytes() > 0);
    old.set_role(Role::Follower);
    assert_eq!(old.graph_bytes(), 0, "the table ends with the role");
    assert_eq!(
        old.serve(request(DeadlockRequestType::Detect, &wait(1, 2, "b"))),
        Err(NotLeader)
    );

    let new = stores.detector(Role::Leader);
    new.detect(vec![wait(3, 4, "d")]);
    *stores.network.leader.lock() = Some(new.clone());
    // The old stream is rejected; its messages go to the new leader, which finds the cycle.
    follower.detect(vec![wait(4, 3, "c")]);
    stores.stepper.run_until_stalled();
    assert_eq!(stores.listener.steps(), [(4, 3)]);

    // Without a leader there are two attempts, and then the wait continues without detection.
    new.set_role(Role::Follower);
    *stores.network.leader.lock() = None;
    let before = *stores.network.connects.lock();
    follower.detect(vec![wait(5, 6, "e")]);
    stores.stepper.run_until_stalled();
    assert!(*stores.network.connects.lock() - before >= 1);
    assert_eq!(stores.listener.steps().len(), 1);
    // A later wait reconnects once there is a leader.
    stores.stepper.advance(follower::BACKOFF);
    new.set_role(Role::Leader);
    new.detect(vec![wait(7, 8, "g")]);
    *stores.network.leader.lock() = Some(new);
    follower.detect(vec![wait(8, 7, "f")]);
    stores.stepper.run_until_stalled();
    assert_eq!(stores.listener.steps(), [(4, 3), (8, 7)]);
}

#[test]
fn follower_backs_off_while_there_is_no_leader() {
    let stores = Stores::new();
    let store = stores.detector(Role::Follower);
    let ask = |txn| {
        store.detect(vec![wait(txn, 100, "k")]);
        stores.stepper.run_until_stalled();
        *stores.network.connects.lock()
    };
    for txn in 1..50 {
        assert_eq!(ask(txn), 2);
    }
    stores.stepper.advance(follower::BACKOFF);
    assert_eq!(ask(50), 4);
}

#[test]
fn a_leader_that_is_slow_is_waited_for_on_one_stream() {
    let stores = Stores::new();
    let leader = stores.detector(Role::Leader);
    let store = stores.detector(Role::Follower);
    *stores.network.leader.lock() = Some(leader.clone());
    let (go_on, busy) = oneshot::channel();
    *stores.network.busy.lock() = Some(busy);
    store.detect((1..=50).map(|txn| wait(txn, 100, "k")).collect());
    stores.stepper.run_until_stalled();
    go_on.send(()).unwrap();
    stores.stepper.run_until_stalled();
    assert_eq!(leader.wait_for_entries().len(), 50);
    assert_eq!(*stores.network.connects.lock(), 1);
}

#[test]
fn full_queue_drops_new_waits_but_accepts_cleanups() {
    let stores = Stores::new();
    let leader = stores.detector(Role::Leader);
    let store = stores.detector(Role::Follower);
    *stores.network.leader.lock() = Some(leader.clone());
    store.detect((1..=1000).map(|txn| wait(txn, 2000, "k")).collect());
    store.forget(vec![wait(1, 2000, "k")]);
    stores.stepper.run_until_stalled();
    let known = leader.wait_for_entries();
    assert_eq!(known.len(), 63, "64 fit into the queue");
    assert!(known.iter().all(|wait| wait.get_txn() != 1));
}

#[test]
fn open_waits_move_from_a_hung_leader_to_the_next() {
    let stores = Stores::new();
    let [store, next] = [Role::Follower; 2].map(|role| stores.detector(role));
    *stores.network.leader.lock() = Some(stores.detector(Role::Leader));
    let mut hanging = Vec::new();
    for (detector, waits) in [(&store, wait(1, 2, "b")), (&next, wait(2, 1, "a"))] {
        let (go_on, busy) = oneshot::channel();
        hanging.push(go_on);
        *stores.network.busy.lock() = Some(busy);
        detector.detect(vec![waits, wait(3, 4, "over")]);
        detector.forget(vec![wait(3, 4, "over")]);
        stores.stepper.run_until_stalled();
    }
    assert_eq!(stores.listener.steps(), []);
    next.set_role(Role::Leader);
    *stores.network.leader.lock() = Some(next.clone());
    *stores.network.has_moved.lock() = true;
    stores.stepper.advance(detector::REPEAT * 3);
    let mut reported = stores.listener.steps();
    reported.dedup();
    assert!(reported == [(1, 2)] || reported == [(2, 1)], "{reported:?}");
    assert_eq!(next.wait_for_entries().len(), 1, "that of the other one");
}

#[test]
fn role_follows_the_region_with_the_empty_key() {
    let stores = Stores::new();
    let store = stores.detector(Role::Follower);
    for (region_id, reported, role) in [
        (2, Role::Leader, Role::Leader),
        (3, Role::Follower, Role::Leader),
        // Split off from region 2, whose change is reported later.
        (4, Role::Leader, Role::Leader),
        (2, Role::Follower, Role::Leader),
        (4, Role::Follower, Role::Follower),
    ] {
        store.region_changed(region_id, reported);
        assert_eq!(
            store.role(),
            role,
            "after {reported:?} of region {region_id}"
        );
    }
}

#[test]
fn messages_round_trip() {
    let found = Deadlock {
        wait: wait(3, 1, "a"),
        deadlock_key_hash: 7,
        wait_chain: vec![wait(1, 2, "b"), wait(2, 3, "c")],
    };
    assert_eq!(from_response(response(&found)), found);
}
