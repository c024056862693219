//! The heartbeat task, with all stores in one thread.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use liveness::{Heartbeat, HeartbeatError, HeartbeatResponse, Liveness, Settings, Transport, run};
use parking_lot::Mutex;
use runtime::{Clock, ShutdownTrigger, Stepper, shutdown_pair};

/// Delivers heartbeats instantly, except to and from partitioned stores.
struct Network {
    clock: Clock,
    stores: Vec<Arc<Liveness>>,
    partitioned: Mutex<Vec<u64>>,
    /// The stores that can send heartbeats, but receive none.
    closed_ports: Mutex<Vec<u64>>,
    heartbeats: Mutex<u64>,
}

impl Network {
    fn of_three_stores(clock: &Clock, settings: &Settings) -> Arc<Network> {
        let stores = [1, 2, 3].map(|id| Arc::new(Liveness::new(id, id, settings.clone())));

        Arc::new(Network {
            clock: clock.clone(),
            stores: stores.to_vec(),
            partitioned: Mutex::default(),
            closed_ports: Mutex::default(),
            heartbeats: Mutex::default(),
        })
    }
}

impl Transport for Network {
    fn ask(
        &self,
        store_id: u64,
        heartbeat: Heartbeat,
    ) -> BoxFuture<'static, Result<HeartbeatResponse, HeartbeatError>> {
        *self.heartbeats.lock() += 1;
        let partitioned = self.partitioned.lock();
        let is_partitioned = partitioned.contains(&store_id)
            || partitioned.contains(&heartbeat.store_id)
            || self.closed_ports.lock().contains(&store_id);
        let response =
            match store_id {
                4 => Err(HeartbeatError::Foreign),
                5 => Err(HeartbeatError::Refused),
                _ if is_partitioned => Err(HeartbeatError::Lost),
                _ => Ok(self.stores[store_id as usize - 1]
                    .handle_heartbeat(&heartbeat, self.clock.now())),
            };
        std::future::ready(response).boxed()
    }
}

#[test]
fn silent_store_loses_support_within_500_ms() {
    // Store 4 has no store liveness.
    let Trio {
        stepper,
        network,
        stop,
    } = Trio::asking(&[1, 2, 3, 4], &Settings::default());
    let stores = &network.stores;

    stepper.advance(Duration::from_secs(10));
    let heartbeats = std::mem::take(&mut *network.heartbeats.lock());
    assert!(
        (900..=920).contains(&heartbeats),
        "{heartbeats} heartbeats in 10 s"
    );
    for store in stores {
        assert!(store.take_changes().given_up.is_empty());
        assert!(store.lacks_liveness(4) && !store.lacks_liveness(store.store_id() % 3 + 1));
    }
    network.partitioned.lock().push(1);
    stepper.advance(Duration::from_millis(460));
    for store in &stores[1..] {
        assert_eq!(
            store
                .take_changes()
                .given_up
                .into_iter()
                .collect::<Vec<_>>(),
            [(1, 1)]
        );
        assert!(store.has_withdrawn_support(2, (1, 1)) && store.has_withdrawn_support(3, (1, 1)));
    }
    // A stuck store stops sending heartbeats, too.
    network.partitioned.lock().clear();
    stepper.advance(Duration::from_secs(1));
    stores[1].begin_work(network.clock.now());
    stepper.advance(Duration::from_millis(1_400));
    assert!(!stores[0].has_withdrawn_support(1, (2, 2)));
    stepper.advance(Duration::from_millis(700));
    assert!(stores[0].has_withdrawn_support(1, (2, 2)));
    stores[1].end_work();
    stepper.advance(Duration::from_millis(700));
    assert!(!stores[0].has_withdrawn_support(1, (2, 2)));
    stop.trigger();
    stepper.advance(Duration::from_secs(1));
}

/// Three stores that support each other.
struct Trio {
    stepper: Stepper,
    network: Arc<Network>,
    stop: ShutdownTrigger,
}

impl Trio {
    fn start(settings: &Settings) -> Trio {
        Trio::asking(&[1, 2, 3], settings)
    }

    /// Starts the stores, each of which requests support from the others of `store_ids`.
    fn asking(store_ids: &[u64], settings: &Settings) -> Trio {
        let stepper = Stepper::new(1);
        let runtime = stepper.runtime();
        let network = Network::of_three_stores(&runtime.clock, settings);
        let stores = network.stores.clone();

        let (stop, stopped) = shutdown_pair();
        for store in stores {
            let mut others = store_ids.to_vec();
            others.retain(|store_id| *store_id != store.store_id());
            store.request_support_from(&others);

            let task = run(store, network.clone(), runtime.clone(), stopped.clone());
            drop(runtime.spawner.spawn(task));
        }

        Trio {
            stepper,
            network,
            stop,
        }
    }

    /// Lets the stores idle for a while, and returns their heartbeats in the 3 s after that.
    fn heartbeats_after_idling(&self) -> u64 {
        self.stepper.advance(Duration::from_secs(15));
        *self.network.heartbeats.lock() = 0;

        self.stepper.advance(Duration::from_secs(3));
        *self.network.heartbeats.lock()
    }

    /// Returns whether store 2 supports store 1 after `duration`.
    fn has_support_after(&self, duration: Duration) -> bool {
        self.stepper.advance(duration);

        !self.network.stores[1].has_withdrawn_support(2, (1, 1))
    }

    /// Partitions store 1, and returns after how many milliseconds store 2 withdraws its support.
    fn millis_to_detect_failure(&self) -> u32 {
        self.network.partitioned.lock().push(1);

        let mut millis = 0;
        while !self.network.stores[1].has_withdrawn_support(2, (1, 1)) {
            self.stepper.advance(Duration::from_millis(1));
            millis += 1;
        }
        millis
    }
}

#[test]
fn idle_store_sends_a_third_of_its_heartbeats_and_tolerates_the_same_delay() {
    let trio = Trio::start(&Settings::default());

    assert_eq!(trio.heartbeats_after_idling(), 60);
    for store in &trio.network.stores {
        assert!(store.take_changes().given_up.is_empty());
    }
    assert!((350..=650).contains(&trio.millis_to_detect_failure()));

    // Each store has lost a supporter, and must notice its return quickly.
    assert_eq!(trio.heartbeats_after_idling(), 180);
}

#[test]
fn request_restores_the_quick_failure_detection() {
    let trio = Trio::start(&Settings::default());
    trio.heartbeats_after_idling();
    let store = &trio.network.stores[0];
    assert_eq!(store.support_duration(2), Duration::from_millis(650));

    store.record_request();
    trio.stepper.advance(Duration::from_millis(650));

    assert_eq!(store.support_duration(2), Duration::from_millis(450));
    assert!(trio.millis_to_detect_failure() <= 450);
}

#[test]
fn store_keeps_its_pace_if_its_support_cannot_be_extended() {
    let trio = Trio::start(&Settings {
        support_duration: Duration::from_millis(900),
        ..Settings::default()
    });

    assert_eq!(trio.heartbeats_after_idling(), 180);
}

#[test]
fn store_has_no_support_while_its_port_is_unreachable() {
    let trio = Trio::start(&Settings::default());
    assert!(trio.has_support_after(Duration::from_secs(1)));

    trio.network.closed_ports.lock().push(1);
    assert!(trio.has_support_after(Duration::from_secs(5)));
    for _ in 0..60 {
        assert!(!trio.has_support_after(Duration::from_secs(1)));
    }

    trio.network.closed_ports.lock().clear();
    assert!(trio.has_support_after(Duration::from_millis(200)));
}

#[test]
fn store_has_support_after_a_partition_before_its_port_is_reachable() {
    let trio = Trio::start(&Settings::default());
    assert!(trio.has_support_after(Duration::from_secs(1)));

    trio.network.partitioned.lock().push(1);
    trio.network.closed_ports.lock().push(1);
    assert!(!trio.has_support_after(Duration::from_secs(60)));

    trio.network.partitioned.lock().clear();
    assert!(trio.has_support_after(Duration::from_millis(200)));
}

#[test]
fn stuck_store_forgets_that_a_port_was_unreachable() {
    let trio = Trio::start(&Settings::default());
    trio.network.closed_ports.lock().push(1);
    assert!(!trio.has_support_after(Duration::from_secs(10)));

    // Store 2 sends no further heartbeats, so none of them can succeed.
    trio.network.stores[1].begin_work(trio.network.clock.now());

    assert!(trio.has_support_after(Duration::from_secs(5)));
}

#[test]
fn store_with_a_slow_disk_keeps_its_support_until_the_others_are_better_off() {
    let trio = Trio::start(&Settings::default());
    let stores = &trio.network.stores;
    assert!(trio.has_support_after(Duration::from_secs(1)));

    for store in stores {
        store.begin_work(trio.network.clock.now());
    }
    trio.stepper.advance(Duration::from_secs(4));

    for store in stores {
        assert!(store.take_changes().given_up.is_empty());
    }

    // The other stores remember their stalls for 5 s.
    stores[1].end_work();
    stores[2].end_work();
    assert!(!trio.has_support_after(Duration::from_secs(7)));
}

#[test]
fn paused_store_has_no_patience_with_a_store_that_refuses_connections() {
    // Store 5 refuses connections, and store 2 is only silent.
    let trio = Trio::asking(&[1, 2, 3, 5], &Settings::default());
    trio.network.partitioned.lock().push(2);
    trio.stepper.advance(Duration::from_secs(1));

    trio.stepper.pause();
    trio.stepper.advance(Duration::from_secs(1));
    trio.stepper.resume();
    trio.stepper.advance(Duration::from_secs(1));

    let store = &trio.network.stores[0];
    let now = trio.network.clock.now();
    assert!(!store.patience_with(2, now).is_zero());
    assert!(store.patience_with(5, now).is_zero());
}
