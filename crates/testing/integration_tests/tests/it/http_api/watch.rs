//! `GET /v1/watch`.

use std::time::Duration;

use serde_json::{Value, json};
use test_cluster::{Event, EventStream, poll_until};
use test_tools::tier::time_limit;
use tokio::time::timeout;

use super::{Api, assert_fails, ctl, start, start_cluster, start_with_one_region, timestamp_of};
use crate::failures::eventually;
use crate::wire::Wire;

const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn open(api: Api, parameters: &str, last_event_id: Option<u64>) -> EventStream {
    let path = format!("/v1/watch?{parameters}");
    EventStream::open(api.0, &path, last_event_id)
        .await
        .unwrap()
}

/// Returns the next event but `progress`, or `None` at the end of the stream.
async fn next_news(stream: &mut EventStream) -> Option<Event> {
    loop {
        let event = timeout(time_limit(TIMEOUT), stream.next_event())
            .await
            .unwrap()
            .unwrap()?;
        if event.name != "progress" {
            return Some(event);
        }
    }
}

/// Returns the id and the changes of the next commit.
pub(super) async fn next_commit(stream: &mut EventStream) -> (u64, Value) {
    let mut event = next_news(stream).await.unwrap();

    assert_eq!(event.name, "changes", "{event:?}");
    assert_eq!(event.id, Some(timestamp_of(&event.data)));
    (event.id.unwrap(), event.data["changes"].take())
}

#[tokio::test]
async fn watches_of_one_region_get_only_their_own_commits() {
    let (mut server, api) = start("").await;
    api.put("a/before", "").await;

    let mut of_prefix = open(api, "prefix=a/", None).await;
    let mut of_key = open(api, "key=a/2", None).await;

    let operations = json!([
        { "put": { "key": "a/2", "value": "two\nlines" } },
        { "put": { "key": "a/20", "value": { "base64": "/w==" } } },
        { "delete": { "key": "a/before" } },
        { "put": { "key": "b", "value": "" } },
    ]);
    let commit_ts = timestamp_of(&api.txn(json!({ "success": operations })).await);

    let changes = json!([
        { "key": "a/2", "value": "two\nlines" },
        { "key": "a/20", "value": { "base64": "/w==" } },
        { "key": "a/before", "value": null },
    ]);
    assert_eq!(
        next_commit(&mut of_key).await,
        (commit_ts, json!([changes[0]]))
    );
    assert_eq!(next_commit(&mut of_prefix).await, (commit_ts, changes));

    // Open watches do not hold up the stop.
    server.stop().await.unwrap();
    assert!(!server.log().contains("timed out draining"));
    assert!(next_news(&mut of_key).await.is_none());
}

#[tokio::test]
async fn only_a_watch_that_asks_gets_previous_values() {
    let (mut server, api) = start("").await;

    let mut plain = open(api, "key=k", None).await;
    let mut live = open(api, "key=k&previous=true", None).await;

    let first_version = api.put("k", "").await;
    api.put("k", "two").await;
    api.send("DELETE /v1/kv/k", &[], b"").await;

    let expected = [
        json!([{ "key": "k", "value": "", "previous": null }]),
        json!([{ "key": "k", "value": "two", "previous": "" }]),
        json!([{ "key": "k", "value": null, "previous": "two" }]),
    ];
    for changes in &expected {
        assert_eq!(next_commit(&mut live).await.1, *changes);
    }

    let mut resumed = open(api, "key=k&previous=true", Some(first_version)).await;
    for changes in &expected[1..] {
        assert_eq!(next_commit(&mut resumed).await.1, *changes);
    }

    assert_eq!(
        next_commit(&mut plain).await.1,
        json!([{ "key": "k", "value": "" }])
    );
    server.stop().await.unwrap();
}

#[tokio::test]
async fn watch_resumes_on_another_server_without_a_gap() {
    let (mut cluster, [first, second, _]) = start_cluster().await;

    // A client that reconnects repeats its URL, whose `after` must not count then.
    let parameters = format!("key=k&after={}", first.put("k", "0").await);
    let mut versions = vec![first.put("k", "1").await];

    let mut stream = open(first, &parameters, None).await;
    let (last_event_id, _) = next_commit(&mut stream).await;
    assert_eq!(last_event_id, versions.remove(0));

    cluster.servers[0].kill().unwrap();
    versions.push(second.put("k", "missed").await);

    let mut stream = open(second, &parameters, Some(last_event_id)).await;
    for _ in 0..20 {
        versions.push(second.put("k", "while it catches up").await);
    }

    for version in versions {
        assert_eq!(next_commit(&mut stream).await.0, version);
    }
}

#[tokio::test]
async fn range_deletion_ends_only_the_watches_of_its_keys() {
    let (mut server, api) = start("").await;
    api.put("a/1", "").await;

    let mut of_deleted = open(api, "prefix=a/", None).await;
    let mut of_neighbour = open(api, "prefix=b/", None).await;
    ctl(&server, "unsafe-destroy-range a/ a0 --yes");
    let version = api.put("b/1", "").await;

    let error = next_news(&mut of_deleted).await.unwrap();
    assert_eq!(
        (&*error.name, &error.data["code"]),
        ("error", &json!("reset"))
    );
    assert!(next_news(&mut of_deleted).await.is_none());

    assert_eq!(next_commit(&mut of_neighbour).await.0, version);
    server.stop().await.unwrap();
}

#[tokio::test]
async fn watch_beyond_the_limit_is_rejected_until_one_closes() {
    let (mut server, api) = start("api.max-watches = 1").await;

    let first = open(api, "", None).await;
    let rejected = api.get("/v1/watch").await;
    assert_fails(&rejected, 429, "too_many_requests");
    assert_eq!(rejected.header("retry-after"), "1");

    drop(first);
    let is_closed = || ctl(&server, "metrics").contains("tikv_api_watches 0");
    eventually("the server notices the end of the watch", is_closed).await;

    open(api, "", None).await;
    server.stop().await.unwrap();
}

#[tokio::test]
async fn time_below_the_gc_safe_point_is_gone() {
    let config = "gc.poll-interval = '200ms'\n\
        [pd.embedded]\ngc-life-time = '10s'\ngc-run-interval = '10s'";
    let (mut server, api) = start(config).await;
    api.put("k", "").await;

    let old_time = "2020-01-01T00:00:00Z";
    let read_old = async || api.get(&format!("/v1/kv/k?at={old_time}")).await;
    poll_until(TIMEOUT, read_old, |response| response.status == 410).await;

    for path in ["/v1/kv/k?at", "/v1/kv?at", "/v1/watch?after"] {
        let response = api.get(&format!("{path}={old_time}")).await;
        assert_fails(&response, 410, "compacted");
    }
    server.stop().await.unwrap();
}

#[tokio::test]
async fn watchers_that_do_not_read_share_a_value_and_delay_no_other() {
    const WATCHERS: u64 = 100;
    const VALUE_BYTES: u64 = 4 << 20;

    let (mut server, api) = start("").await;
    let before = api.put("large", "").await;

    let mut unread = Vec::new();
    for _ in 0..WATCHERS {
        unread.push(open(api, "key=large", None).await);
    }
    let idle_bytes = server.resident_bytes().unwrap();

    // The shared feed wakes all its watchers at once.
    let version = api.put("large", vec![b'v'; VALUE_BYTES as usize]).await;
    assert_eq!(next_commit(&mut unread.pop().unwrap()).await.0, version);

    let added_bytes = server.resident_bytes().unwrap().saturating_sub(idle_bytes);
    assert!(added_bytes < WATCHERS * VALUE_BYTES / 3, "{added_bytes}");

    // More of them than may catch up at once. They stay connected for 30 s.
    for _ in 0..33 {
        unread.push(open(api, "key=large", Some(before)).await);
    }
    let small_version = api.put("small", "").await;

    let mut resumed = open(api, "key=small", Some(before)).await;
    assert_eq!(next_commit(&mut resumed).await.0, small_version);
    assert_eq!(next_commit(&mut unread[WATCHERS as usize]).await.0, version);

    drop(unread);
    server.stop().await.unwrap();
}

#[tokio::test]
async fn lock_stalls_only_the_watches_of_its_key_until_it_is_aborted() {
    let (server, api) = start_with_one_region().await;

    let mut locked = open(api, "prefix=a/", None).await;
    let mut beside = open(api, "prefix=b/", None).await;

    let start_ts = api.put("c", "").await;
    Wire::connect(&server)
        .await
        .prewrite(b"a/k", &[b"a/k", b"a/l"], start_ts, 86_400_000)
        .await;

    let event = next_news(&mut locked).await.unwrap();
    assert_eq!(
        (event.name.as_str(), &event.data["key"]),
        ("stalled", &json!("a/k"))
    );

    let version = api.put("b/k", "v").await;
    assert_eq!(next_commit(&mut beside).await.0, version);

    assert!(ctl(&server, &format!("abort-txn {start_ts}")).contains("released 2 locks"));
    let version = api.put("a/k", "v").await;
    while next_news(&mut locked).await.unwrap().id != Some(version) {}
}
