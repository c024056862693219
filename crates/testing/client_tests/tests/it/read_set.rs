//! A transaction with a read set commits only if its reads hold at its commit timestamp.

use client::{Client, Error, Gateway, KeySpan, ReadSet, Request, Result, TimeStamp, Transaction};
use futures::future::{join, join_all};
use test_case::test_case;

use crate::world::{Delivery, LOCK_TTL, World, name_of, put_all, text_of};

/// Begins a transaction that has read `read_key` and puts `written_key`.
async fn begin_fenced(client: &Client, read_key: &str, written_key: &str) -> Transaction {
    let mut transaction = client.begin().await.unwrap();
    let gateway = Gateway(client.clone());

    let stored = gateway.get(read_key.as_bytes(), transaction.start_timestamp());
    let version = stored.await.unwrap().map(|stored| stored.commit_ts);

    let mut read_set = ReadSet::default();
    read_set.add_key(read_key.as_bytes(), version, 0);
    read_set.bind(&mut transaction);

    transaction.put(written_key, "written").await.unwrap();
    transaction
}

async fn delete(client: &Client, key: &str) {
    let mut transaction = client.begin().await.unwrap();

    transaction.delete(key).await.unwrap();
    transaction.commit().await.unwrap();
}

fn has_conflict(result: &Result<Option<TimeStamp>>) -> bool {
    match result {
        Ok(_) => false,
        Err(Error::Conflict { .. }) => true,
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn readers_of_one_key_all_commit() {
    let world = World::new(1, &["m"]);
    let client = world.client();
    world.run(put_all(&client, &["leader"], "me"));

    let commit = async |number| {
        let transaction = begin_fenced(&client, "leader", &format!("work/{number}")).await;
        transaction.commit().await
    };
    let results = world.run(join_all((0..20).map(commit)));

    assert!(!results.iter().any(has_conflict));
}

#[test_case(&["leader"]; "replaced key")]
#[test_case(&[]; "created key")]
fn change_of_a_read_key_is_a_conflict(existing: &[&str]) {
    let world = World::new(1, &["m"]);
    let client = world.client();
    world.run(put_all(&client, existing, "me"));

    let transaction = world.run(begin_fenced(&client, "leader", "work"));
    world.run(put_all(&client, &["leader"], "me"));

    assert!(has_conflict(&world.run(transaction.commit())));

    world.run(client.clone().close());
    assert_eq!(world.locks(), 0);
    assert_eq!(world.run(text_of(&client, "work")), None);
}

#[test]
fn older_of_two_crossed_transactions_gives_way_without_a_wait() {
    let world = World::new(1, &["m"]);
    let client = world.client();

    let older = world.run(begin_fenced(&client, "a", "z"));
    let younger = world.run(begin_fenced(&client, "z", "a"));
    let ((older, younger), time) = world.timed(join(older.commit(), younger.commit()));

    assert!(has_conflict(&older) && !has_conflict(&younger));
    assert!(time < LOCK_TTL / 10);
}

#[test]
fn transaction_that_writes_its_read_key_commits_in_one_phase() {
    let world = World::new(1, &[]);
    let (client, names) = world.recording_client(|request| Some(name_of(request)));

    let transaction = world.run(begin_fenced(&client, "counter", "counter"));
    world.run(transaction.commit()).unwrap();

    assert_eq!(*names.lock(), ["Get", "Prewrite"]);
}

/// An ingest below the start of the transaction makes its read outdated in the same way.
#[test]
fn written_key_is_validated_on_request() {
    let world = World::new(1, &[]);
    let client = world.client();
    world.run(put_all(&client, &["key"], "ingested"));

    let mut read_set = ReadSet::default();
    read_set.validate_written_keys();
    read_set.add_key(b"key", Some(TimeStamp::new(1)), 0);

    let mut transaction = world.run(client.begin()).unwrap();
    world.run(transaction.delete("key")).unwrap();
    read_set.bind(&mut transaction);

    assert!(has_conflict(&world.run(transaction.commit())));
    assert_eq!(
        world.run(text_of(&client, "key")).as_deref(),
        Some("ingested")
    );
}

enum Read {
    WithTimestamp,
    WithoutTimestamp,
}

/// The commit request is held up after the validation.
#[test_case(Read::WithTimestamp; "snapshot")]
#[test_case(Read::WithoutTimestamp; "client get")]
fn later_write_of_a_read_key_is_ordered_after_the_commit(read: Read) {
    let world = World::new(1, &[]);
    let rival = world.client();

    let mut commits = 0;
    let client = world.client_with(move |request| {
        commits += usize::from(matches!(request, Request::Commit(_)));

        match request {
            Request::Commit(_) if commits <= 10 => Delivery::NotSent,
            _ => Delivery::Served,
        }
    });

    let fenced = world.run(begin_fenced(&client, "leader", "work"));
    let mut takeover = world.run(rival.begin()).unwrap();
    world.run(takeover.put("leader", "other")).unwrap();

    let take_over_and_read = async {
        world.sleep(LOCK_TTL / 100).await;

        let commit_ts = takeover.commit().await.unwrap();

        let work = match read {
            Read::WithTimestamp => rival.snapshot().await.unwrap().get("work").await,
            Read::WithoutTimestamp => rival.get("work").await,
        };
        (commit_ts, work.unwrap())
    };
    let (fenced_ts, (takeover_ts, work)) = world.run(join(fenced.commit(), take_over_and_read));

    assert!(fenced_ts.unwrap() < takeover_ts);
    assert_eq!(work.unwrap(), b"written");
}

#[derive(Clone, Copy)]
enum Rival {
    Puts(&'static str),
    Deletes(&'static str),
}

#[test_case(Rival::Puts("q/0") => true; "insert before")]
#[test_case(Rival::Puts("q/9") => true; "insert into the next region")]
#[test_case(Rival::Deletes("q/2") => true; "delete")]
#[test_case(Rival::Deletes("q/7") => true; "delete of the last key")]
#[test_case(Rival::Puts("q/2") => false; "new value")]
#[test_case(Rival::Puts("r") => false; "insert outside")]
fn range_conflicts_with(rival: Rival) -> bool {
    let world = World::new(1, &["q/5"]);
    let client = world.client();
    let keys = ["q/1", "q/2", "q/7"];
    world.run(put_all(&client, &keys, "item"));

    // The transaction's own locks lie in the range too.
    let mut transaction = world.run(client.begin()).unwrap();
    world.run(transaction.delete("q/1")).unwrap();
    world.run(transaction.put("q/3", "item")).unwrap();

    let mut read_set = ReadSet::default();
    read_set.add_range(KeySpan::prefix("q/"), Vec::from(keys.map(Vec::from)));
    read_set.bind(&mut transaction);

    match rival {
        Rival::Puts(key) => world.run(put_all(&client, &[key], "other")),
        Rival::Deletes(key) => world.run(delete(&client, key)),
    }
    has_conflict(&world.run(transaction.commit()))
}
