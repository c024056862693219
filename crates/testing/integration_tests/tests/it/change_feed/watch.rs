//! The watch of the `client` crate, against real servers.

use std::time::Duration;

use client::{Change, Client, Error, KeySpan, TimeStamp, Watch, WatchEvent, WatchOptions};
use futures::StreamExt as _;
use test_cluster::TikvServer;
use test_tools::requests::{self, put};
use test_tools::tier::time_limit;
use tokio::time::timeout;

use super::protocol::{Store, commit_lock, delete_range, lock_key};
use super::{API_V2, commit, connect, create_keyspace, split_at, start_v2, text_of};
use crate::catch_up::three_stores;
use crate::failures::{ctl, ctl_succeeds, eventually, text};
use crate::replicas::until_others_lead;
use crate::servers::start_one_region;
use crate::wire::Wire;

const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) async fn open_watch(
    client: &Client,
    span: impl Into<KeySpan>,
    options: WatchOptions,
) -> Watch {
    client.watch(span, options).await.unwrap()
}

/// Returns the changes of the next commit.
pub(crate) async fn next_changes(watch: &mut Watch) -> Vec<Change> {
    loop {
        if let WatchEvent::Changes { changes, .. } = watch.next().await.unwrap().unwrap() {
            return changes;
        }
    }
}

/// Returns a line for each page of the snapshot and each batch, up to the position `ts`.
pub(crate) async fn lines_until(watch: &mut Watch, ts: TimeStamp) -> Result<Vec<String>, Error> {
    let mut lines = Vec::new();

    while watch.position().is_none_or(|position| position < ts) {
        let pairs: Vec<_> = match timeout(time_limit(TIMEOUT), watch.next())
            .await
            .unwrap()
            .unwrap()?
        {
            WatchEvent::Snapshot { pairs, .. } => pairs,
            WatchEvent::Changes { changes, .. } => changes
                .into_iter()
                .map(|change| (change.key, change.value.unwrap_or_default()))
                .collect(),
            _ => continue,
        };

        let words = pairs
            .iter()
            .map(|(key, value)| format!("{}={}", text_of(key), text_of(value)));
        lines.push(Vec::from_iter(words).join(" "));
    }
    Ok(lines)
}

#[track_caller]
pub(crate) fn assert_reset(lines: Result<Vec<String>, Error>) {
    assert!(matches!(lines, Err(Error::Reset { .. })), "{lines:?}");
}

#[tokio::test]
async fn transactions_arrive_whole_and_once_across_a_split_and_a_restart() {
    let mut server = TikvServer::start().await.unwrap();
    let client = connect(&server).await;
    let first = commit(&client, &[("a", "1"), ("z", "1")]).await;

    let mut watch = client.watch("a".., WatchOptions::snapshot()).await.unwrap();
    assert_eq!(lines_until(&mut watch, first).await.unwrap(), ["a=1 z=1"]);

    split_at(&server, "m");
    commit(&client, &[("a", "2"), ("z", "2")]).await;

    server.kill().unwrap();
    server.restart().await.unwrap();
    let third = commit(&client, &[("a", ""), ("z", "3")]).await;
    assert_eq!(
        lines_until(&mut watch, third).await.unwrap(),
        ["a=2 z=2", "a= z=3"]
    );

    let position = watch.position().unwrap();
    drop(watch);
    let fourth = commit(&client, &[("b", "4")]).await;

    let mut resumed = open_watch(&client, "a".., WatchOptions::after(position)).await;
    assert_eq!(lines_until(&mut resumed, fourth).await.unwrap(), ["b=4"]);
}

#[tokio::test]
async fn range_deletion_ends_the_watches_of_its_keys_even_if_they_were_away() {
    let mut store = Store::start("").await;
    let client = store.client.clone();
    let before = commit(&client, &[("a", "1"), ("m", "1")]).await;

    let mut present = open_watch(&client, "a".."b", WatchOptions::after(before)).await;
    lines_until(&mut present, before.next()).await.unwrap();

    delete_range(&store.wire, ["a", "c"]).await;
    let after = commit(&client, &[("m", "2")]).await;
    let error = lines_until(&mut present, after).await.unwrap_err();
    assert!(
        matches!(&error, Error::Reset { start, .. } if start == b"a"),
        "{error}"
    );

    store.server.kill().unwrap();
    store.server.restart().await.unwrap();

    let mut away = open_watch(&client, "a".."b", WatchOptions::after(before)).await;
    assert_reset(lines_until(&mut away, after).await);

    let mut elsewhere = open_watch(&client, "c".., WatchOptions::after(before)).await;
    assert_eq!(lines_until(&mut elsewhere, after).await.unwrap(), ["m=2"]);
}

#[test_case::test_case(true; "before its start")]
#[test_case::test_case(false; "after its start")]
#[tokio::test]
async fn commit_in_the_past_of_a_watch_resets_it(is_before_start: bool) {
    let store = Store::start("").await;
    let before_start = store.now().await;
    let mut watch = open_watch(&store.client, "a".., WatchOptions::now()).await;
    let after_start = store.now().await;

    let passed = commit(&store.client, &[("other", "1")]).await;
    lines_until(&mut watch, passed).await.unwrap();

    let start_ts = match is_before_start {
        true => before_start,
        false => after_start,
    };
    lock_key(&store.wire, "slow", start_ts, 60_000).await;
    commit_lock(&store.wire, "slow", start_ts, start_ts + 1).await;

    let later = commit(&store.client, &[("other", "2")]).await;
    assert_reset(lines_until(&mut watch, later).await);
}

#[tokio::test]
async fn watch_resolves_the_lock_of_a_dead_client() {
    let store = Store::start("").await;
    let mut watch = open_watch(&store.client, "a".., WatchOptions::now()).await;

    lock_key(&store.wire, "dead", store.now().await, 1).await;
    let later = commit(&store.client, &[("later", "v")]).await;

    assert_eq!(lines_until(&mut watch, later).await.unwrap(), ["later=v"]);
}

#[tokio::test]
async fn raw_keys_are_watched_only_under_api_v2() {
    let (server, client) = start_v2().await;
    let raw = client.raw();
    raw.put("k", "old").await.unwrap();

    let mut watch = raw
        .watch(KeySpan::key("k"), WatchOptions::snapshot())
        .await
        .unwrap();
    assert_eq!(
        lines_until(&mut watch, TimeStamp::zero()).await.unwrap(),
        ["k=old"]
    );

    raw.put("k", "new").await.unwrap();
    raw.put("other", "v").await.unwrap();
    commit(&client, &[("k", "transactional")]).await;
    raw.delete("k").await.unwrap();

    let now = client.timestamp().await.unwrap();
    assert_eq!(lines_until(&mut watch, now).await.unwrap(), ["k=new", "k="]);

    let without_keyspace = connect(&server).await.raw();
    let rejected = without_keyspace
        .watch(KeySpan::key("k"), WatchOptions::now())
        .await;
    assert!(matches!(rejected, Err(Error::Invalid(_))));
}

/// If the leader got its request late, it could meanwhile move to a store that has destroyed the
/// range. The watch would then meet the gap of neither.
#[tokio::test]
async fn store_that_hangs_does_not_delay_the_reset_after_a_destroyed_range() {
    let (pd, mut servers) = three_stores("").await;
    let endpoint = pd.address().to_string();

    servers[0].pause().unwrap();
    until_others_lead(&servers[0], &endpoint).await;

    let client = connect(&servers[1]).await;
    let mut watch = client.watch("a".."b", WatchOptions::now()).await.unwrap();
    let commit_ts = commit(&client, &[("a", "1")]).await;
    assert_eq!(lines_until(&mut watch, commit_ts).await.unwrap(), ["a=1"]);

    // A count would wait for the paused store, and destroy nothing meanwhile.
    let destroy = move || ctl_succeeds(&[endpoint], "unsafe-destroy-range a b --yes --no-count");
    let destruction = tokio::task::spawn_blocking(destroy);

    let ended = timeout(
        time_limit(TIMEOUT),
        lines_until(&mut watch, TimeStamp::max()),
    )
    .await;
    servers[0].resume().unwrap();
    assert!(matches!(ended, Ok(Err(Error::Reset { .. }))), "{ended:?}");

    destruction.await.unwrap();
}

#[tokio::test]
async fn watch_after_the_last_read_before_a_range_deletion_is_reset() {
    let store = Store::start("").await;
    let Store { client, wire, .. } = &store;

    for _ in 0..10 {
        let mut last_read = commit(client, &[("k", "v")]).await;
        let read_until_gone = async {
            while let snapshot = client.snapshot().await.unwrap()
                && snapshot.get("k").await.unwrap().is_some()
            {
                last_read = snapshot.timestamp();
            }
        };
        futures::join!(delete_range(wire, ["k", "l"]), read_until_gone);

        let end = commit(client, &[("k2", "v")]).await;
        let changes_after = async |ts| {
            let mut watch = client.watch("k".., WatchOptions::after(ts)).await.unwrap();
            lines_until(&mut watch, end).await
        };

        let Err(Error::Reset { ts, .. }) = changes_after(last_read).await else {
            panic!("the watch after {last_read} has missed the deletion");
        };
        assert_eq!(changes_after(ts).await.unwrap(), ["k2=v"]);
    }
}

/// Commits values against their key order, and expects each once, in commit order.
async fn catch_up(client: &Client, count: usize, value_bytes: usize, buffer_bytes: Option<usize>) {
    let mut options = WatchOptions::after(client.timestamp().await.unwrap());
    if let Some(bytes) = buffer_bytes {
        options = options.buffer_bytes(bytes);
    }

    let value = "v".repeat(value_bytes);
    let mut commits = Vec::new();
    for number in (0..count).rev() {
        commits.push(commit(client, &[(&format!("k{number:05}"), &value)]).await);
    }

    let mut watch = client.watch("k".., options).await.unwrap();
    let mut delivered = Vec::new();
    while watch.position().as_ref() < commits.last() {
        if let WatchEvent::Changes {
            commit_ts, changes, ..
        } = watch.next().await.unwrap().unwrap()
        {
            assert!(changes[0].value.as_deref() == Some(value.as_bytes()));
            delivered.push(commit_ts);
        }
    }
    assert_eq!(delivered, commits);

    let live = commit(client, &[("live", "v")]).await;
    assert_eq!(lines_until(&mut watch, live).await.unwrap(), ["live=v"]);
}

#[tokio::test]
async fn watch_catches_up_on_ten_times_its_buffer() {
    let server = TikvServer::start().await.unwrap();
    catch_up(&connect(&server).await, 100, 100_000, Some(1 << 20)).await;
}

#[tokio::test]
async fn watch_catches_up_on_2_gib_with_its_default_buffer() {
    let server = TikvServer::start().await.unwrap();
    catch_up(&connect(&server).await, 2048, 1 << 20, None).await;
}

#[tokio::test]
async fn compaction_keeps_an_expired_raw_value_for_a_watch() {
    let (server, client) = start_v2().await;
    let run = |words: &str| {
        text(&ctl(
            &server.pd_endpoints(),
            &format!("--keyspace DEFAULT {words}"),
        ))
    };

    let before = client.timestamp().await.unwrap();
    run("raw put k expiring --ttl 1");
    eventually("the expiry", || !run("raw get k").contains("expiring")).await;
    assert!(run("compact --raw").contains("compacted"));

    let mut watch = client
        .raw()
        .watch("k".., WatchOptions::after(before))
        .await
        .unwrap();
    let now = client.timestamp().await.unwrap();
    assert_eq!(lines_until(&mut watch, now).await.unwrap(), ["k=expiring"]);
}

#[tokio::test]
async fn previous_value_of_an_unlocked_key_is_that_before_its_commit() {
    let store = Store::start("").await;
    let Store { client, wire, .. } = &store;

    let start_ts = store.now().await;
    commit(client, &[("k", "newer than the start")]).await;

    let mut watch = open_watch(client, "k".., WatchOptions::now().with_previous()).await;
    lines_until(&mut watch, client.timestamp().await.unwrap())
        .await
        .unwrap();

    let mut prewrite = requests::prewrite([put("k", "v")], start_ts);
    prewrite.set_lock_ttl(0);
    prewrite.mut_pessimistic_actions().push(Default::default());
    prewrite.set_for_update_ts(start_ts);
    assert_eq!(wire.call(prewrite).await.get_errors(), []);
    commit_lock(wire, "k", start_ts, store.now().await).await;

    let changes = next_changes(&mut watch).await;
    assert_eq!(changes[0].previous, Some("newer than the start".into()));
}

#[tokio::test]
async fn state_belongs_to_its_keys_and_a_reset_ends_the_hold() {
    let server = start_one_region("").await;
    let run = |words: &str| text(&ctl(&server.pd_endpoints(), words));

    let home = tempfile::TempDir::new().unwrap();
    let watch = format!(
        "watch --state {} --name job --hold 1h",
        home.path().join("state").display()
    );

    run(&format!("{watch} --prefix a/ --snapshot --until 1"));
    assert!(run(&format!("{watch} --prefix b/ --until 1")).contains("position of other keys"));
    assert!(run("gc").contains("watch-job"));

    delete_range(&Wire::connect(&server).await, ["a/", "a0"]).await;
    assert!(run(&format!("{watch} --prefix a/")).contains("deleted or ingested"));
    assert!(!run("gc").contains("watch-job"));
}

#[tokio::test]
async fn hold_in_a_keyspace_with_its_own_gc_is_listed() {
    let server = TikvServer::builder().config(API_V2).start().await.unwrap();
    let run = |words: &str| text(&ctl(&server.pd_endpoints(), words));

    let keyspace = r#"{"name":"shop","config":{"gc_management_type":"keyspace_level"}}"#;
    create_keyspace(&server, keyspace).await;

    run("--keyspace shop watch --snapshot --until 1 --name job --hold 1h");
    let holds = run("gc");
    assert!(
        holds.contains("watch-job") && holds.contains("in the keyspace"),
        "{holds}"
    );
}

#[tokio::test]
async fn empty_previous_value_differs_from_none() {
    let server = start_one_region("").await;
    let client = connect(&server).await;

    let mut transaction = client.begin().await.unwrap();
    transaction.put("empty", "").await.unwrap();
    let position = transaction.commit().await.unwrap().unwrap();
    commit(&client, &[("empty", "v"), ("new", "v")]).await;

    let options = WatchOptions::after(position).with_previous();
    let mut watch = client.watch("a".., options).await.unwrap();
    let changes = next_changes(&mut watch).await;
    let previous = Vec::from_iter(changes.into_iter().map(|change| change.previous));
    assert_eq!(previous, [Some(Vec::new()), None]);
}
