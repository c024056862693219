//! Transactions that meet: conflicts, waits, heartbeats and retries.

use std::time::Duration;

use client::{Client, Error, Pair, Request, Scan, Transaction, TransactionOptions};
use futures::future::{join, join_all};
use futures::{FutureExt as _, TryStreamExt as _};
use test_case::test_case;

use crate::world::{Delivery, LOCK_TTL, TIMEOUT, World, put_all, text_of};

const SECOND: Duration = Duration::from_secs(1);

/// Returns a pessimistic transaction that has written `key`.
fn holder(world: &World, client: &Client, key: &str) -> Transaction {
    let begin = client.begin_with(TransactionOptions::pessimistic());

    let mut transaction = world.run(begin).unwrap();
    world.run(transaction.put(key, "held")).unwrap();
    transaction
}

fn number(value: Option<Vec<u8>>) -> u64 {
    value.map_or(0, |bytes| u64::from_be_bytes(bytes.try_into().unwrap()))
}

#[test_case(TransactionOptions::optimistic())]
#[test_case(TransactionOptions::optimistic().without_async_commit())]
#[test_case(TransactionOptions::pessimistic())]
fn concurrent_increments_lose_no_update(options: TransactionOptions) {
    const TASKS: u64 = 12;

    let world = World::new(1, &["m"]);

    // A plain `get` before a `put` is safe in both modes.
    let increment = async |client: Client| {
        let body = async |transaction: &mut Transaction| {
            for key in ["a", "z"] {
                let count = number(transaction.get(key).await?);
                transaction.put(key, (count + 1).to_be_bytes()).await?;
            }
            Ok::<_, Error>(())
        };
        client.transact_with(options, body).await.unwrap();
    };
    world.run(join_all((0..TASKS).map(|_| increment(world.client()))));

    for key in ["a", "z"] {
        assert_eq!(number(world.run(world.client().get(key)).unwrap()), TASKS);
    }
}

#[test]
fn second_writer_gets_a_conflict_with_its_key() {
    let world = World::new(1, &[]);
    let client = world.client();

    let mut late = world.run(client.begin()).unwrap();
    world.run(late.put("k", "late")).unwrap();
    world.run(put_all(&client, &["k"], "early"));

    let error = world.run(late.commit()).unwrap_err();
    assert_eq!(error.to_string(), "write conflict on the key \"k\"");
    assert!(error.is_retryable());
}

#[test_case(false, true; "plain reads allow write skew")]
#[test_case(true, false; "reads for update prevent it")]
fn write_skew(reads_for_update: bool, both_commit: bool) {
    let world = World::new(1, &[]);
    let client = world.client();

    let begin = async |read_key: &str, written_key: &str| {
        let mut transaction = client.begin().await.unwrap();
        match reads_for_update {
            true => transaction.get_for_update(read_key).await.unwrap(),
            false => transaction.get(read_key).await.unwrap(),
        };
        transaction.put(written_key, "1").await.unwrap();
        transaction
    };
    let first = world.run(begin("a", "b"));
    let second = world.run(begin("b", "a"));

    world.run(first.commit()).unwrap();
    assert_eq!(world.run(second.commit()).is_ok(), both_commit);
}

#[test_case("lock")]
#[test_case("insert")]
#[test_case("get_for_update")]
fn no_way_to_lock_hides_a_newer_version_from_a_later_read(call: &str) {
    let world = World::new(1, &[]);
    let client = world.client();
    world.run(put_all(&client, &["k"], "old"));

    let begin = client.begin_with(TransactionOptions::pessimistic());
    let mut transaction = world.run(begin).unwrap();
    world.run(put_all(&client, &["k"], "new"));

    let locked = match call {
        "lock" => world.run(transaction.lock(["k"])),
        "insert" => world.run(transaction.insert("k", "mine")),
        _ => world.run(transaction.get_for_update("k")).map(drop),
    };

    let read = world.run(transaction.get("k"));
    let scanned = world.run(transaction.scan(..).try_next());
    match locked {
        Ok(()) => {
            assert_eq!(read.unwrap().unwrap(), b"new");
            assert_eq!(scanned.unwrap().unwrap().1, b"new");
        }
        // The transaction is over, and says so at each call.
        Err(conflict) => {
            assert!(conflict.is_retryable() && transaction.is_rolled_back());
            assert_eq!(read, Err(conflict.clone()));
            assert_eq!(scanned, Err(conflict.clone()));
            assert_eq!(world.run(transaction.put("k", "mine")), Err(conflict));
        }
    }
}

#[test]
fn heartbeats_keep_a_long_transaction_alive_for_its_waiter() {
    let world = World::new(1, &[]);
    let client = world.client();
    let first = holder(&world, &client, "k");

    let commit_later = async {
        world.sleep(4 * LOCK_TTL).await;
        first.commit().await.unwrap();
    };

    let wait = async {
        let options = TransactionOptions::pessimistic();
        let mut second = world.client().begin_with(options).await.unwrap();
        second.get_for_update("k").await.unwrap()
    };

    let ((), value) = world.run(join(commit_later, wait));
    assert_eq!(value.unwrap(), b"held");
}

#[test]
fn waiter_names_the_holder_at_its_timeout_and_cannot_commit() {
    let world = World::new(1, &[]);
    let client = world.client();
    let first = holder(&world, &client, "k");
    let mut second = holder(&world, &client, "other");

    let (result, waited) = world.timed(second.put("k", "2"));
    let Err(Error::Locked { key, holder, .. }) = &result else {
        panic!("{result:?}");
    };
    assert_eq!((&key[..], *holder), (&b"k"[..], first.start_timestamp()));
    assert!((TIMEOUT - SECOND..TIMEOUT).contains(&waited), "{waited:?}");

    assert_eq!(world.run(second.commit()).unwrap_err(), result.unwrap_err());
    world.run(client.close());
    assert_eq!(world.locks(), 1);
}

#[test]
fn transaction_without_heartbeats_is_rolled_back_and_learns_it() {
    let world = World::new(1, &[]);
    let paused = world.client_with(|request| match request {
        Request::TxnHeartBeat(_) => Delivery::RequestLost,
        _ => Delivery::Served,
    });
    let first = holder(&world, &paused, "k");

    let client = world.client();
    let overwrite = client.transact(async |transaction| transaction.put("k", "other").await);
    let (result, waited) = world.timed(overwrite);
    result.unwrap();
    assert!(
        (LOCK_TTL..LOCK_TTL + SECOND).contains(&(waited + SECOND / 10)),
        "{waited:?}"
    );

    assert_eq!(world.run(first.commit()), Err(Error::LockLost));
    assert_eq!(world.run(text_of(&client, "k")).unwrap(), "other");
}

#[test]
fn reader_pushes_a_slow_commit_instead_of_waiting_for_it() {
    let world = World::new(1, &["m"]);
    let clock = world.stepper.clock();
    let end_of_delay = clock.now() + 3 * LOCK_TTL;

    let slow = world.client_with(move |request| match request {
        Request::Commit(_) if clock.now() < end_of_delay => Delivery::NotSent,
        _ => Delivery::Served,
    });
    let options = TransactionOptions::optimistic().without_async_commit();
    let mut writer = world.run(slow.begin_with(options)).unwrap();
    world.run(writer.put("a", "new")).unwrap();
    world.run(writer.put("z", "new")).unwrap();

    let commit = world.stepper.runtime().spawner.spawn(writer.commit());
    world.run(world.sleep(2 * LOCK_TTL));

    let snapshot = world.run(world.client().snapshot()).unwrap();
    let (value, waited) = world.timed(snapshot.get("z"));
    assert_eq!(value, Ok(None));
    assert!(waited < SECOND / 10, "{waited:?}");

    let commit_ts = world.run(commit).unwrap().unwrap().unwrap();
    assert!(commit_ts > snapshot.timestamp());
}

#[test]
fn reader_gets_a_committed_secondary_whose_primary_was_deleted_during_its_status_check() {
    let world = World::new(1, &["m"]);
    let start = world.stepper.clock().now();
    let commit_time = start + 3 * LOCK_TTL;
    let status_check_time = start + 5 * LOCK_TTL;

    let clock = world.stepper.clock();
    let writer = world.client_with(move |request| match request {
        Request::Commit(_) if clock.now() < commit_time => Delivery::NotSent,
        _ => Delivery::Served,
    });
    let clock = world.stepper.clock();
    let reader = world.client_with(move |request| match request {
        Request::CheckTxnStatus(_) if clock.now() < status_check_time => Delivery::NotSent,
        _ => Delivery::Served,
    });

    // An async commit succeeds with its prewrites, so the locks stay until `commit_time`.
    let mut transaction = world.run(writer.begin()).unwrap();
    world.run(transaction.put("a", "new")).unwrap();
    world.run(transaction.put("z", "new")).unwrap();
    world.run(transaction.commit()).unwrap();

    // The reader meets the secondary lock when it has expired.
    world.run(world.sleep(2 * LOCK_TTL));
    assert_eq!(world.locks(), 2);
    let spawner = world.stepper.runtime().spawner;
    let read = spawner.spawn(async move { reader.get("z").await });

    world.run(writer.close());
    assert_eq!(world.locks(), 0);
    world.delete_range("a", "b");
    assert!(world.stepper.clock().now() < status_check_time);

    assert_eq!(world.run(read).unwrap(), Ok(Some(b"new".to_vec())));
}

#[test]
fn dropping_a_transaction_or_its_lock_request_releases_its_locks() {
    let world = World::new(1, &["m"]);
    let client = world.client();

    drop(holder(&world, &client, "a"));
    world.run(client.clone().close());
    assert_eq!(world.locks(), 0);

    let mut cancelled = holder(&world, &client, "a");
    assert!(cancelled.put("z", "1").now_or_never().is_none());
    world.run(client.close());
    assert_eq!(world.locks(), 0);
    assert!(matches!(
        world.run(cancelled.commit()),
        Err(Error::Invalid(_))
    ));
}

#[test_case(TransactionOptions::optimistic())]
#[test_case(TransactionOptions::pessimistic())]
fn failed_insert_leaves_the_transaction_usable(options: TransactionOptions) {
    let world = World::new(1, &[]);
    let client = world.client();
    world.run(put_all(&client, &["taken"], "old"));

    let mut transaction = world.run(client.begin_with(options)).unwrap();
    let result = world.run(transaction.insert("taken", "new"));
    assert!(
        matches!(result, Err(Error::AlreadyExists { .. })),
        "{result:?}"
    );

    world.run(transaction.insert("free", "new")).unwrap();
    assert!(world.run(transaction.insert("free", "newer")).is_err());
    world.run(transaction.commit()).unwrap();

    let values = ["free", "taken"].map(|key| world.run(text_of(&client, key)).unwrap());
    assert_eq!(values, ["new", "old"]);
}

#[test]
fn callers_own_error_rolls_back_without_a_retry() {
    #[derive(Debug, PartialEq)]
    enum ShopError {
        SoldOut,
        Store(Error),
    }

    impl From<Error> for ShopError {
        fn from(error: Error) -> ShopError {
            ShopError::Store(error)
        }
    }

    let world = World::new(1, &[]);
    let client = world.client();
    let runs = std::cell::Cell::new(0);

    let order = client.transact_with(TransactionOptions::pessimistic(), async |transaction| {
        runs.set(runs.get() + 1);
        transaction.put("order", "1").await?;
        Err::<(), _>(ShopError::SoldOut)
    });

    assert_eq!(world.run(order), Err(ShopError::SoldOut));
    assert_eq!(runs.get(), 1);
    assert_eq!(world.run(text_of(&client, "order")), None);
}

#[test]
fn snapshot_in_the_future_is_rejected() {
    let world = World::new(1, &[]);
    let soon = client::TimeStamp::compose(world.pd.now().physical() + 1000, 0);

    let result = world.run(world.client().snapshot_at(soon));
    assert!(matches!(result, Err(Error::Invalid(_))), "{result:?}");
}

#[test_case(false; "forward")]
#[test_case(true; "reverse")]
fn scan_gets_through_many_abandoned_transactions(is_reverse: bool) {
    const TRANSACTIONS: usize = 100;
    const KEYS_OF_EACH: usize = 64;

    let world = World::new(1, &["m"]);
    let reader = world.client();

    // A committed key lies before the keys of each transaction.
    let mut committed = Vec::from_iter((0..TRANSACTIONS).map(|number| format!("k{number:03}")));
    let keys = Vec::from_iter(committed.iter().map(String::as_str));
    world.run(put_all(&world.client(), &keys, "committed"));

    for prefix in committed.clone() {
        let crashing = world.client_with(|request| match request {
            Request::Prewrite(_) => Delivery::Served,
            _ => Delivery::Hangs,
        });

        let commit = async move {
            let options = TransactionOptions::optimistic().without_async_commit();
            let mut transaction = crashing.begin_with(options).await?;

            for number in 0..KEYS_OF_EACH {
                transaction.put(format!("{prefix}/{number}"), "v").await?;
            }

            // A key in the other region rules out a commit in one phase.
            transaction.put(format!("z{prefix}"), "v").await?;
            transaction.commit().await
        };
        drop(world.stepper.runtime().spawner.spawn(commit));
    }
    world.run(world.sleep(2 * LOCK_TTL));
    assert_eq!(world.locks(), TRANSACTIONS * (KEYS_OF_EACH + 1));

    let mut scan = Scan::prefix("k");
    if is_reverse {
        scan = scan.reverse();
        committed.reverse();
    }

    let snapshot = world.run(reader.snapshot()).unwrap();
    let (pairs, took) = world.timed(snapshot.scan(scan).try_collect::<Vec<Pair>>());

    let found = pairs.unwrap().into_iter().map(|(key, _)| key);
    assert!(found.eq(committed.into_iter().map(String::into_bytes)));
    assert!(took < 3 * SECOND, "{took:?}");
    assert_eq!(world.locks(), TRANSACTIONS);
}
