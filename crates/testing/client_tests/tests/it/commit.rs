//! The commit protocols, and the outcome that a commit reports when requests go astray.

use std::sync::atomic::Ordering;
use std::time::Duration;

use client::{Client, Error, Request, TimeStamp, TransactionOptions};
use futures::TryStreamExt as _;
use futures::future::select;
use test_case::test_case;

use crate::world::{Delivery, LOCK_TTL, TIMEOUT, World, name_of, put_all, text_of};

const KEYS: [&str; 3] = ["a", "k", "t"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Protocol {
    OnePhase,
    Async,
    TwoPhase,
}

impl Protocol {
    const ALL: [Protocol; 3] = [Protocol::OnePhase, Protocol::Async, Protocol::TwoPhase];

    /// Returns a store on which a transaction on `KEYS` takes this protocol.
    fn world(self, seed: u64) -> World {
        match self {
            Protocol::OnePhase => World::new(seed, &[]),
            Protocol::Async | Protocol::TwoPhase => World::new(seed, &["f", "p"]),
        }
    }

    fn options(self, base: TransactionOptions) -> TransactionOptions {
        match self {
            Protocol::OnePhase | Protocol::Async => base,
            Protocol::TwoPhase => base.without_async_commit(),
        }
    }
}

async fn write_keys(client: &Client, options: TransactionOptions) -> client::Result<TimeStamp> {
    let mut transaction = client.begin_with(options).await?;
    for key in KEYS {
        transaction.put(key, "new").await?;
    }
    Ok(transaction.commit().await?.unwrap())
}

/// Returns whether the transaction of [`write_keys`] is committed. It must be atomic.
fn is_committed(world: &World) -> bool {
    let reader = world.client();
    let values = KEYS.map(|key| world.run(text_of(&reader, key)).is_some());

    assert!(
        values == [true; 3] || values == [false; 3],
        "torn: {values:?}"
    );
    values[0]
}

#[test_case(Protocol::OnePhase, &["Prewrite"], &[])]
#[test_case(Protocol::Async, &["Prewrite"; 3], &["Commit"; 3])]
#[test_case(Protocol::TwoPhase, &["Prewrite", "Prewrite", "Prewrite", "Commit"], &["Commit"; 3])]
fn caller_waits_only_for_the_commit_point(protocol: Protocol, awaited: &[&str], later: &[&str]) {
    let world = protocol.world(1);
    let (client, sent) = world.recording_client(|request| Some(name_of(request)));

    let options = protocol.options(TransactionOptions::optimistic());
    let commit_ts = world.run(write_keys(&client, options)).unwrap();
    assert_eq!(std::mem::take(&mut *sent.lock()), awaited);

    world.run(client.clone().close());
    assert_eq!(*sent.lock(), later);
    assert_eq!(world.locks(), 0);

    // The timestamp is the one at which the writes become visible.
    for (ts, is_visible) in [(commit_ts.prev(), false), (commit_ts, true)] {
        let snapshot = world.run(client.snapshot_at(ts)).unwrap();
        let values = world.run(snapshot.batch_get(KEYS)).unwrap();
        assert_eq!(values.len(), if is_visible { 3 } else { 0 });
    }
}

/// Gives each request of each protocol each bad delivery, followed by an outage of each length.
#[test]
fn reported_outcome_is_right_whichever_request_goes_astray() {
    const REQUESTS_MAX: usize = 8;

    let deliveries = [
        Delivery::NotSent,
        Delivery::RequestLost,
        Delivery::ResponseLost,
        Delivery::ArrivesLate(TIMEOUT + Duration::from_secs(1)),
        Delivery::ArrivesLate(3 * TIMEOUT),
    ];
    let outages = [Duration::ZERO, TIMEOUT + LOCK_TTL, 10 * TIMEOUT];
    let modes = [
        TransactionOptions::optimistic(),
        TransactionOptions::pessimistic(),
    ];

    let mut seen = std::collections::BTreeSet::new();
    for protocol in Protocol::ALL {
        for options in modes.map(|mode| protocol.options(mode)) {
            for position in 0..REQUESTS_MAX {
                for delivery in deliveries {
                    for outage in outages {
                        seen.insert(check_outcome(protocol, options, position, delivery, outage));
                    }
                }
            }
        }
    }

    let expected = [
        ("committed", true),
        ("not committed", false),
        ("undetermined", false),
        ("undetermined", true),
    ];
    assert_eq!(Vec::from_iter(seen), expected);
}

/// Returns what the commit has reported, and whether the transaction is committed.
fn check_outcome(
    protocol: Protocol,
    options: TransactionOptions,
    position: usize,
    delivery: Delivery,
    outage: Duration,
) -> (&'static str, bool) {
    let world = protocol.world(position as u64);
    let clock = world.stepper.clock();

    let mut count = 0;
    let mut outage_end = clock.now();
    let client = world.client_with(move |_| {
        count += 1;
        if count == position + 1 {
            outage_end = clock.now() + outage;
            return delivery;
        }
        match clock.now() < outage_end {
            true => Delivery::NotSent,
            false => Delivery::Served,
        }
    });

    let result = world.run(write_keys(&client, options));

    // Let the late requests arrive before a reader can roll anything back.
    world.run(world.sleep(20 * TIMEOUT));
    let is_committed = is_committed(&world);

    let case = format!("{protocol:?}, {options:?}: {delivery:?} at {position}, outage {outage:?}");
    let reported = match result {
        Ok(_) => "committed",
        Err(Error::Undetermined(_)) => {
            assert!(
                outage > 2 * TIMEOUT,
                "{case}: the client could have found out"
            );
            return ("undetermined", is_committed);
        }
        Err(_) => {
            assert!(!outage.is_zero(), "{case}: {result:?}");
            "not committed"
        }
    };

    assert_eq!(is_committed, result.is_ok(), "{case}: {result:?}");
    (reported, is_committed)
}

#[test]
fn unreachable_store_leaves_no_doubt() {
    for protocol in Protocol::ALL {
        let world = protocol.world(1);
        let client = world.client_with(|request| match request {
            Request::Prewrite(prewrite) if prewrite.get_mutations()[0].key == b"a" => {
                Delivery::NotSent
            }
            _ => Delivery::Served,
        });

        let options = protocol.options(TransactionOptions::optimistic());
        let result = world.run(write_keys(&client, options));
        assert!(matches!(result, Err(Error::Unavailable(_))), "{result:?}");

        world.run(client.close());
        assert_eq!(world.locks(), 0);
    }
}

#[test]
fn lost_commit_is_found_although_another_transaction_has_overwritten_it() {
    let world = Protocol::OnePhase.world(1);

    let mut deliveries = [Delivery::ResponseLost].into_iter();
    let client = world.client_with(move |request| match request {
        Request::Prewrite(_) => deliveries.next().unwrap_or(Delivery::NotSent),
        _ => Delivery::Served,
    });

    let other = world.client();
    let overwrite = async {
        world.sleep(Duration::from_secs(1)).await;
        put_all(&other, &KEYS, "newer").await;
    };

    let commit = write_keys(&client, TransactionOptions::optimistic());
    let (result, ()) = world.run(futures::future::join(commit, overwrite));

    let snapshot = world.run(other.snapshot_at(result.unwrap())).unwrap();
    assert_eq!(world.run(snapshot.get("a")).unwrap().unwrap(), b"new");
}

#[test]
fn lost_one_phase_commit_keeps_its_timestamp_across_a_fallback() {
    let world = Protocol::OnePhase.world(1);

    // The region splits before the retry, which therefore is a 2PC.
    let engine = world.engine.clone();
    let mut requests = 0;
    let client = world.client_with(move |_| {
        requests += 1;
        if requests == 2 {
            let region_id = engine.regions()[0].get_id();
            engine.split(region_id, vec![txn_types::Key::from_raw(b"f")]);
        }
        match requests {
            1 => Delivery::ResponseLost,
            _ => Delivery::Served,
        }
    });

    let options = TransactionOptions::optimistic().without_async_commit();
    let commit_ts = world.run(write_keys(&client, options)).unwrap();

    let before = world.run(client.snapshot_at(commit_ts.prev())).unwrap();
    assert_eq!(world.run(before.get("a")), Ok(None));
    assert!(is_committed(&world));
}

#[test]
fn missing_commit_record_proves_nothing_below_the_gc_safe_point() {
    let world = Protocol::OnePhase.world(1);

    let pd = world.pd.clone();
    let client = world.client_with(move |request| match request {
        Request::Prewrite(_) => {
            pd.safe_point
                .store(pd.now().into_inner(), Ordering::Relaxed);
            Delivery::RequestLost
        }
        _ => Delivery::Served,
    });

    let result = world.run(write_keys(&client, TransactionOptions::optimistic()));
    assert!(matches!(result, Err(Error::Undetermined(_))), "{result:?}");
}

#[test]
fn missing_commit_record_proves_nothing_after_a_range_deletion() {
    let world = Protocol::OnePhase.world(1);

    // The client cannot tell a lost request from a commit whose record has been deleted.
    let pd = world.pd.clone();
    let client = world.client_with(move |request| match request {
        Request::Prewrite(_) => {
            pd.last_gap_ts
                .store(pd.now().into_inner(), Ordering::Relaxed);
            Delivery::RequestLost
        }
        _ => Delivery::Served,
    });

    let result = world.run(write_keys(&client, TransactionOptions::optimistic()));
    assert!(matches!(result, Err(Error::Undetermined(_))), "{result:?}");
}

#[test]
fn dropped_future_is_atomic_and_releases_its_locks() {
    let modes = [
        TransactionOptions::optimistic(),
        TransactionOptions::pessimistic(),
    ];
    let mut outcomes = Vec::new();

    for protocol in Protocol::ALL {
        for options in modes.map(|mode| protocol.options(mode)) {
            for half_millis in 0..24 {
                let world = protocol.world(half_millis);
                let client = world.client();

                let commit = Box::pin(write_keys(&client, options));
                let timeout = Box::pin(world.sleep(Duration::from_micros(500 * half_millis + 100)));
                drop(world.run(select(commit, timeout)));

                world.run(client.close());
                assert_eq!(world.locks(), 0, "{protocol:?}, {options:?}, {half_millis}");
                outcomes.push(is_committed(&world));
            }
        }
    }
    assert!(outcomes.contains(&true) && outcomes.contains(&false));
}

#[test]
fn readers_finish_the_commit_of_a_crashed_client() {
    for protocol in [Protocol::Async, Protocol::TwoPhase] {
        for served in 0..6 {
            let world = protocol.world(1);

            let mut deliveries = std::iter::repeat_n(Delivery::Served, served);
            let client = world.client_with(move |_| deliveries.next().unwrap_or(Delivery::Hangs));

            let options = protocol.options(TransactionOptions::optimistic());
            let commit = async move { write_keys(&client, options).await };
            drop(world.stepper.runtime().spawner.spawn(commit));
            world.run(world.sleep(2 * LOCK_TTL));

            let commit_point = if protocol == Protocol::Async { 3 } else { 4 };
            assert_eq!(
                is_committed(&world),
                served >= commit_point,
                "{protocol:?}, {served}"
            );
            assert_eq!(world.locks(), 0);
        }
    }
}

#[test]
fn split_under_a_one_phase_commit_makes_it_an_async_commit() {
    let world = Protocol::OnePhase.world(1);
    let client = world.client();
    world.run(client.get("a")).unwrap();

    world.split(txn_types::Key::from_raw(b"f"));
    world
        .run(write_keys(&client, TransactionOptions::optimistic()))
        .unwrap();

    assert!(world.locks() > 0);
    assert!(is_committed(&world));
}

#[test]
fn large_transaction_is_divided_by_region_and_size() {
    const VALUE_BYTES: usize = 10 << 10;
    const PAIRS: usize = 1000;

    let world = World::new(1, &["0300", "0600"]);
    let (client, sizes) = world.recording_client(|request| match request {
        Request::Prewrite(prewrite) => Some(prewrite.get_mutations().len()),
        _ => None,
    });

    let mut transaction = world.run(client.begin()).unwrap();
    for number in 0..PAIRS {
        let put = transaction.put(format!("{number:04}"), vec![7; VALUE_BYTES]);
        world.run(put).unwrap();
    }
    world.run(transaction.commit()).unwrap();

    assert_eq!(sizes.lock().iter().sum::<usize>(), PAIRS);
    assert!(
        sizes
            .lock()
            .iter()
            .all(|pairs| pairs * VALUE_BYTES <= 256 << 10)
    );

    let snapshot = world.run(world.client().snapshot()).unwrap();
    let pairs: Vec<_> = world.run(snapshot.scan(..).try_collect()).unwrap();
    assert_eq!(pairs.len(), PAIRS);
}

#[test]
fn rejected_write_is_not_undetermined_and_leaves_no_lock() {
    let oversized_key = "k".repeat(9 << 10);
    let cases = [
        vec![(&*oversized_key, 1)],
        vec![("a", 1), (&*oversized_key, 1)],
        vec![(&*oversized_key, 1), ("t", 1)],
        vec![("a", 1), ("t", 9 << 20)],
    ];

    for pairs in cases {
        let world = World::new(1, &["f", "p"]);
        let client = world.client();

        let mut transaction = world.run(client.begin()).unwrap();
        for (key, value_bytes) in &pairs {
            world
                .run(transaction.put(key, vec![0; *value_bytes]))
                .unwrap();
        }

        let result = world.run(transaction.commit());
        assert!(matches!(result, Err(Error::Rejected(_))), "{result:?}");

        world.run(client.close());
        assert_eq!(world.locks(), 0);
    }
}
