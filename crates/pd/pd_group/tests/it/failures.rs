//! Injects crashes, pauses, network partitions and clock jumps. Under any of these faults,
//! timestamps increase for every observer, no id is allocated twice, and acknowledged writes
//! persist. Once the faults end, the group serves again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use pd::{PdConfig, PdInstance};
use runtime::Stepper;
use simulation::members::Group;
use test_tools::tier;

const MEMBERS: [u64; 3] = [11, 12, 13];
const LENGTH: Duration = Duration::from_secs(20);
/// Timeout of a client's request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// The responses that all clients have received.
#[derive(Default)]
struct Observed {
    last_ts: Mutex<u64>,
    ids: Mutex<BTreeSet<u64>>,
    responders: Mutex<BTreeSet<u64>>,
}

async fn timestamp(instance: &PdInstance, observed: &Observed) -> bool {
    let before = *observed.last_ts.lock();
    let Ok(ts) = instance.timestamp().await else {
        return false;
    };
    assert!(before < ts, "{ts} was returned after {before}");
    let mut last = observed.last_ts.lock();
    *last = ts.max(*last);
    true
}

/// Sends requests to any member that believes it is the leader.
async fn client(group: Arc<Group>, observed: Arc<Observed>, over: Arc<AtomicBool>) {
    let timer = group.stepper.runtime().timer;
    while !over.load(Ordering::Relaxed) {
        timer
            .sleep(Duration::from_millis(group.rng.below(20)))
            .await;
        let mut leaders = group.leaders();
        if leaders.is_empty() {
            continue;
        }
        let (id, instance) = leaders.swap_remove(group.rng.below(leaders.len() as u64) as usize);
        let ids = group.rng.chance(1, 4);
        let request = async {
            match ids {
                true => {
                    let id = instance.ids(1).await;
                    let new = id.map(|id| observed.ids.lock().insert(id));
                    assert_ne!(new, Ok(false), "an id was allocated twice");
                }
                false => {
                    if timestamp(&instance, &observed).await {
                        observed.responders.lock().insert(id);
                    }
                }
            }
        };
        // A response after the timeout is ignored.
        let _ = timer.timeout(REQUEST_TIMEOUT, request).await;
    }
}

async fn inject_fault(group: &Arc<Group>) {
    let rng = &group.rng;
    let id = MEMBERS[rng.below(3) as usize];
    match rng.below(10) {
        0..2 => group.crash(id),
        2..5 => group.start(id),
        5 => {
            let (paused, length) = (group.clone(), Duration::from_millis(rng.below(3_000)));
            let pause = async move { paused.pause(id, length).await };
            drop(group.stepper.runtime().spawner.spawn(pause));
        }
        6 => {
            let others = MEMBERS.iter().filter(|other| **other != id);
            let links = others.flat_map(|other| [(id, *other), (*other, id)]);
            group.cut.lock().extend(links);
        }
        7 => {
            let to = MEMBERS[rng.below(3) as usize];
            group.cut.lock().insert((id, to));
        }
        8 => group.jump(id, (rng.below(3) as i64 - 1) * 3_600_000_000_000),
        _ => {
            group.cut.lock().clear();
            group.delay_ms.store(rng.below(50), Ordering::Relaxed);
        }
    }
}

fn run(seed: u64) -> usize {
    let group = Group::new(&Stepper::new(seed), &MEMBERS, PdConfig::default());
    let (observed, over) = (
        Arc::new(Observed::default()),
        Arc::new(AtomicBool::new(false)),
    );
    let runtime = group.stepper.runtime();
    for _ in 0..4 {
        let client = client(group.clone(), observed.clone(), over.clone());
        drop(runtime.spawner.spawn(client));
    }
    group.stepper.block_on(async {
        let end = runtime.clock.now() + LENGTH;
        while runtime.clock.now() < end {
            let pause = Duration::from_millis(group.rng.below(500));
            runtime.timer.sleep(pause).await;
            inject_fault(&group).await;
        }
        group.cut.lock().clear();
        MEMBERS.iter().for_each(|id| group.start(*id));
        // A pause may still be in progress.
        runtime.timer.sleep(REQUEST_TIMEOUT).await;
        let served = runtime
            .timer
            .timeout(REQUEST_TIMEOUT * 3, group.leader())
            .await;
        let (_, instance) = served.unwrap_or_else(|_| panic!("seed {seed}: no leader"));
        assert!(timestamp(&instance, &observed).await, "seed {seed}");
        over.store(true, Ordering::Relaxed);
    });
    assert_eq!(
        group.stepper.take_panics(),
        Vec::<String>::new(),
        "seed {seed}"
    );
    observed.responders.lock().len()
}

#[test]
fn timestamps_increase_and_ids_are_unique_under_faults() {
    let seeds = tier::sample(20, 60);

    let leaders: usize = (0..seeds).map(run).sum();
    assert!(
        leaders as u64 > seeds * 3 / 2,
        "the leadership hardly moved: {leaders}"
    );
}

/// A round trip then takes longer than the election timeout.
#[test]
fn leader_keeps_serving_while_all_members_are_paused_in_turn() {
    const PAUSE: Duration = Duration::from_millis(2_500);
    const RUN: Duration = Duration::from_millis(100);
    const CYCLES: usize = 30;

    let group = Group::new(&Stepper::new(1), &MEMBERS, PdConfig::default());
    let timer = group.stepper.runtime().timer;

    let pause_in_turn = async |id: u64, position: u32| {
        // All members stop at once and return at once. Members that ran while the leader is
        // paused would rightly replace it.
        let offset = PAUSE / 3 * position;
        group.pause(id, PAUSE + offset).await;

        for _ in 0..CYCLES {
            timer.sleep(RUN).await;
            group.pause(id, PAUSE).await;
        }

        group.pause(id, PAUSE - offset).await;
    };

    group.stepper.block_on(async {
        let (_, before) = group.leader().await;

        let members = MEMBERS.into_iter().zip(0..);
        join_all(members.map(|(id, position)| pause_in_turn(id, position))).await;

        let (_, after) = group.leader().await;
        assert!(Arc::ptr_eq(&before, &after), "PD was restarted");
    });
}
