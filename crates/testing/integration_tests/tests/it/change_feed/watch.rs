//! The watch of the `client` crate, against real servers.

use std::time::Duration;

use client::{Error, KeySpan, TimeStamp, Watch, WatchEvent, WatchOptions};
use futures::StreamExt as _;
use integration_tests::TikvServer;
use test_tools::tier::time_limit;
use tokio::time::timeout;

use super::protocol::{Store, delete_range};
use super::{API_V2, commit, connect, connect_to_keyspace, split_at, text_of};
use crate::catch_up::three_stores;
use crate::failures::{ctl, text};
use crate::replicas::{FIRST_REGIONS, until};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a line for each page of the snapshot and each batch, up to the position `ts`.
async fn lines_until(watch: &mut Watch, ts: TimeStamp) -> Result<Vec<String>, Error> {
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

    let mut resumed = client
        .watch("a".., WatchOptions::after(position))
        .await
        .unwrap();
    assert_eq!(lines_until(&mut resumed, fourth).await.unwrap(), ["b=4"]);
}

#[tokio::test]
async fn range_deletion_ends_the_watches_of_its_keys_even_if_they_were_away() {
    let mut store = Store::start("").await;
    let client = store.client.clone();
    let before = commit(&client, &[("a", "1"), ("m", "1")]).await;

    let mut present = client
        .watch("a".."b", WatchOptions::after(before))
        .await
        .unwrap();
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

    let mut away = client
        .watch("a".."b", WatchOptions::after(before))
        .await
        .unwrap();
    assert!(matches!(
        lines_until(&mut away, after).await,
        Err(Error::Reset { .. })
    ));

    let mut elsewhere = client
        .watch("c".., WatchOptions::after(before))
        .await
        .unwrap();
    assert_eq!(lines_until(&mut elsewhere, after).await.unwrap(), ["m=2"]);
}

#[tokio::test]
async fn watch_resolves_the_lock_of_a_dead_client() {
    let store = Store::start("").await;
    let mut watch = store
        .client
        .watch("a".., WatchOptions::now())
        .await
        .unwrap();

    store
        .wire
        .prewrite(b"dead", &[b"dead"], store.now().await, 1)
        .await;
    let later = commit(&store.client, &[("later", "v")]).await;

    assert_eq!(lines_until(&mut watch, later).await.unwrap(), ["later=v"]);
}

#[tokio::test]
async fn raw_keys_are_watched_only_under_api_v2() {
    let server = TikvServer::builder().config(API_V2).start().await.unwrap();
    let client = connect_to_keyspace(&server).await;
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
    let paused = servers[0].client_address().to_string();
    let others_lead = ("another leader", FIRST_REGIONS);
    until(&endpoint, others_lead, |_, leader| leader != paused).await;

    let client = connect(&servers[1]).await;
    let mut watch = client.watch("a".."b", WatchOptions::now()).await.unwrap();
    let commit_ts = commit(&client, &[("a", "1")]).await;
    assert_eq!(lines_until(&mut watch, commit_ts).await.unwrap(), ["a=1"]);

    // A count would wait for the paused store, and destroy nothing meanwhile.
    let destroy = move || ctl(&[endpoint], "unsafe-destroy-range a b --yes --no-count");
    let destruction = tokio::task::spawn_blocking(destroy);

    let ended = timeout(
        time_limit(TIMEOUT),
        lines_until(&mut watch, TimeStamp::max()),
    )
    .await;
    servers[0].resume().unwrap();
    assert!(matches!(ended, Ok(Err(Error::Reset { .. }))), "{ended:?}");

    let output = destruction.await.unwrap();
    assert!(output.status.success(), "{}", text(&output));
}
