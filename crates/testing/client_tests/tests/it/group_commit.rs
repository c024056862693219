//! Writes that share a transaction must each have the outcome that they would have had alone.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use client::{Error, GroupCommitter, Request, Result, TimeStamp, TransactionOptions};
use futures::future::{join, join_all, select};
use online_config::ReadableSize;
use test_case::test_case;
use txn_types::Key;

use crate::world::{Delivery, LOCK_TTL, TIMEOUT, World, text_of};

const ANONYMOUS: &[String] = &[];

/// Returns the keys of a prewrite.
fn keys_of(request: &Request) -> Option<Vec<String>> {
    let Request::Prewrite(prewrite) = request else {
        return None;
    };

    let mutations = prewrite.mutations.iter();
    let keys = mutations.map(|mutation| mutation.key.escape_ascii().to_string());
    Some(keys.collect())
}

/// Puts a key with itself as the value.
async fn put(committer: &GroupCommitter, key: &str) -> Result<TimeStamp> {
    let bytes = key.as_bytes();
    committer.write(ANONYMOUS, bytes, Some(bytes)).await
}

fn value_at(world: &World, key: &str, ts: TimeStamp) -> Option<Vec<u8>> {
    let snapshot = world.run(world.client().snapshot_at(ts)).unwrap();
    world.run(snapshot.get(key)).unwrap()
}

#[test]
fn concurrent_writes_share_transactions_and_appear_at_their_timestamps() {
    let world = World::new(1, &[]);
    let (client, prewrites) = world.recording_client(keys_of);
    let committer = GroupCommitter::new(client);
    let keys = Vec::from_iter((0..100).map(|number| format!("key {number}")));

    let began = world.pd.now();
    let results = world.run(join_all(keys.iter().map(|key| put(&committer, key))));

    let sizes = Vec::from_iter(prewrites.lock().iter().map(Vec::len));
    assert_eq!(sizes, [25; 4]);

    for (key, result) in keys.iter().zip(results) {
        let commit_ts = result.unwrap();
        assert!(commit_ts > began);

        assert_eq!(value_at(&world, key, commit_ts.prev()), None);
        assert_eq!(value_at(&world, key, commit_ts).unwrap(), key.as_bytes());
    }
}

#[test]
fn each_write_of_one_key_gets_a_version_of_its_own() {
    let world = World::new(1, &[]);
    let committer = GroupCommitter::new(world.client());
    let values = [Some(&b"first"[..]), None, Some(b"second"), Some(b"third")];

    let writes = values.map(|value| committer.write(ANONYMOUS, b"key", value));
    let results = world.run(join_all(writes));

    for (value, result) in values.into_iter().zip(results) {
        assert_eq!(value_at(&world, "key", result.unwrap()).as_deref(), value);
    }
}

#[test]
fn group_has_the_keys_of_one_caller_in_one_region() {
    let world = World::new(1, &["m"]);
    let (client, prewrites) = world.recording_client(keys_of);
    let committer = GroupCommitter::new(client);
    let first = ["first".to_owned()];
    let second = ["second".to_owned()];

    let writes = [(&first, "a"), (&second, "b"), (&first, "c"), (&first, "x")];
    let writes = writes.map(|(caller, key)| committer.write(caller, key.as_bytes(), None));
    world.run(join_all(writes));

    let groups = BTreeSet::from_iter(prewrites.lock().iter().map(|keys| keys.join(" ")));
    assert_eq!(Vec::from_iter(groups), ["a c", "b", "x"]);
}

#[test]
fn locked_key_delays_only_its_own_write() {
    let world = World::new(1, &[]);
    let committer = GroupCommitter::new(world.client());

    let options = TransactionOptions::pessimistic();
    let mut holder = world.run(world.client().begin_with(options)).unwrap();
    world.run(holder.put("locked", "held")).unwrap();

    let mut blocked = pin!(put(&committer, "locked"));
    let others = join(put(&committer, "a"), put(&committer, "z"));
    let ((), waited) = world.timed(async {
        select(&mut blocked, pin!(others)).await;
    });
    assert!(waited < Duration::from_millis(20), "{waited:?}");

    let reader = world.client();
    assert!(world.run(text_of(&reader, "a")).is_some());
    assert!(world.run(text_of(&reader, "z")).is_some());

    let holder_ts = world.run(holder.commit()).unwrap().unwrap();
    assert!(world.run(blocked).unwrap() > holder_ts);
}

#[test]
fn write_survives_the_deletion_of_a_key_that_was_in_its_group() {
    let world = World::new(1, &[]);
    let committer = GroupCommitter::new(world.client_with(|request| match request {
        Request::Commit(_) => Delivery::NotSent,
        _ => Delivery::Served,
    }));

    // The committer still takes both halves for one region.
    world.run(put(&committer, "first")).unwrap();
    world.split(Key::from_raw(b"m"));

    let (deleted, kept) = world.run(join(put(&committer, "a"), put(&committer, "z")));
    deleted.unwrap();
    world.delete_range("a", "b");

    assert_eq!(value_at(&world, "z", kept.unwrap()).unwrap(), b"z");
}

#[test]
fn rejected_key_fails_only_its_own_write() {
    let config = storage::Config {
        max_key_size: ReadableSize(100),
        ..storage::Config::default()
    };

    let world = World::of::<api_version::ApiV1>(1, &config);
    let committer = GroupCommitter::new(world.client());
    let long_key = "k".repeat(200);

    let writes = join(put(&committer, "short"), put(&committer, &long_key));
    let (short, long) = world.run(writes);

    assert_eq!(value_at(&world, "short", short.unwrap()).unwrap(), b"short");
    assert!(matches!(long, Err(Error::Rejected(_))), "{long:?}");
}

#[test]
fn write_commits_although_the_one_that_started_its_round_is_dropped() {
    let world = World::new(1, &[]);
    let committer = GroupCommitter::new(world.client());

    let commit_ts = world.run(async {
        let mut dropped = Box::pin(put(&committer, "dropped"));
        let mut kept = pin!(put(&committer, "kept"));

        // Both are queued, and the round has not run yet.
        select(join(&mut dropped, &mut kept), std::future::ready(())).await;
        drop(dropped);
        kept.await.unwrap()
    });

    assert_eq!(value_at(&world, "kept", commit_ts).unwrap(), b"kept");
    assert_eq!(value_at(&world, "dropped", world.pd.now()), None);
}

#[test]
fn queued_write_does_not_wait_for_the_timeouts_of_earlier_rounds() {
    let world = World::new(1, &[]);
    let committer = GroupCommitter::new(world.client_with(|_| Delivery::NotSent));

    let writes = (0..10).map(async |number| {
        world.sleep(Duration::from_millis(number)).await;
        put(&committer, &number.to_string()).await
    });
    let (results, waited) = world.timed(join_all(writes));

    for result in results {
        assert!(matches!(result, Err(Error::Unavailable(_))), "{result:?}");
    }
    assert!(waited < TIMEOUT + Duration::from_secs(1), "{waited:?}");
}

/// The first request of a group goes astray, and the store is down for `outage` after it.
#[test_case(Delivery::ResponseLost, Duration::ZERO => "committed")]
#[test_case(Delivery::RequestLost, Duration::ZERO => "committed")]
#[test_case(Delivery::ResponseLost, TIMEOUT + LOCK_TTL => "committed")]
#[test_case(Delivery::RequestLost, TIMEOUT + LOCK_TTL => "failed")]
#[test_case(Delivery::ResponseLost, 10 * TIMEOUT => "undetermined")]
fn write_takes_effect_at_most_once(delivery: Delivery, outage: Duration) -> &'static str {
    let world = World::new(1, &[]);
    let clock = world.stepper.clock();
    let outage_end = clock.now() + outage;

    let mut first_delivery = Some(delivery);
    let client = world.client_with(move |_| match first_delivery.take() {
        Some(delivery) => delivery,
        None if clock.now() < outage_end => Delivery::NotSent,
        None => Delivery::Served,
    });
    let committer = GroupCommitter::new(client);

    let (first, second) = world.run(join(put(&committer, "a"), put(&committer, "b")));
    assert_eq!(first, second);

    match first {
        Ok(commit_ts) => {
            assert_eq!(value_at(&world, "a", commit_ts.prev()), None);
            assert_eq!(value_at(&world, "a", commit_ts).unwrap(), b"a");
            "committed"
        }
        Err(Error::Undetermined(_)) => "undetermined",
        Err(_) => {
            assert_eq!(value_at(&world, "a", world.pd.now()), None);
            "failed"
        }
    }
}
