//! Region merges on three servers: by PD's merge checker under load, and by hand.

use std::cell::Cell;
use std::time::Duration;

use serde_json::{Value, json};
use test_cluster::{Cluster, TikvServer, retry};
use tikv_client::Backoff;

use crate::clients;
use crate::pd_ctl::Admin;
use crate::replicas::FIRST_REGIONS;
use crate::router::encode;

const SPLITS: usize = 24;
const TIMEOUT: Duration = Duration::from_secs(60);
/// Retries for most of a minute.
const UNTIL_ELECTED: Backoff = Backoff::no_jitter_backoff(100, 1000, 50);

fn key(number: usize) -> String {
    format!("key{number:04}")
}

/// Returns the boundary before a key, encoded as transactions need it.
fn boundary(number: usize) -> String {
    hex::encode(encode(key(number).as_bytes()))
}

/// Starts a cluster with `SPLITS` more regions, and returns the ids of all regions in key order.
async fn split_cluster() -> (Cluster, Admin, Vec<u64>) {
    let cluster = Cluster::start().await.unwrap();
    let admin = Admin::http_only(cluster.pd());
    let keys = json!({ "split_keys": (1..=SPLITS).map(boundary).collect::<Vec<_>>() });
    admin.send(&format!("POST v1/regions/split {keys}")).await;
    let is_split = |it: &Value| it["count"] == FIRST_REGIONS + SPLITS;
    let mut all = admin.until("split", "v1/regions", is_split).await;
    let regions = all["regions"].as_array_mut().unwrap();
    regions.sort_by_key(|it| it["start_key"].as_str().unwrap().to_owned());
    let ids = regions.iter().map(|it| it["id"].as_u64().unwrap());
    (cluster, admin, ids.collect())
}

async fn until_regions(admin: &Admin, count: usize) {
    let is_merged = |it: &Value| it["count"] == count;
    admin.until("merged", "v1/regions/count", is_merged).await;
}

pub(crate) fn has_format(server: &TikvServer, format: u64) -> bool {
    let marker = std::fs::read_to_string(server.data_dir().join("FORMAT")).unwrap();
    marker.starts_with(&format!("format = {format}\n"))
}

/// Splits the only region of a server, and merges the halves again.
pub(crate) async fn split_and_merge(server: &TikvServer) {
    let admin = Admin::http_only(server.pd_address());
    let keys = json!({ "split_keys": [boundary(0)] });
    admin.send(&format!("POST v1/regions/split {keys}")).await;
    let all = admin
        .until("split", "v1/regions", |it| it["count"] == 2)
        .await;
    let [source, target] = [0, 1].map(|it| all["regions"][it]["id"].as_u64().unwrap());

    // PD may know both halves before the operator of the split has ended.
    let is_idle = |operators: &Value| operators.as_array().is_some_and(Vec::is_empty);
    admin.until("no operator", "v1/operators", is_idle).await;

    admin.send(&merge(source, target)).await;
    until_regions(&admin, 1).await;
}

pub(crate) fn merge(source: u64, target: u64) -> String {
    let ids = format!(r#""source_region_id":{source},"target_region_id":{target}"#);
    format!(r#"POST v1/operators {{"name":"merge-region",{ids}}}"#)
}

#[tokio::test]
async fn small_regions_merge_under_load_and_stay_merged_after_a_crash() {
    let (mut cluster, admin, _) = split_cluster().await;
    let raw = clients::raw(&cluster.servers[0]).await;
    let pairs: Vec<_> = (0..=SPLITS).map(|it| (key(it), it.to_string())).collect();
    let client = clients::transactional(&cluster.servers[0]).await;
    clients::write_all(&client, pairs.clone()).await;
    drop(client);

    let is_merged = Cell::new(false);
    let writes = async {
        let mut written = Vec::new();
        while !is_merged.get() {
            let key = format!("{}-{}", key(written.len() % SPLITS), written.len());
            raw.put(key.clone(), "raw").await.unwrap();
            written.push(key);
        }
        written
    };
    let merges = async {
        admin.set("split-merge-interval", "1s").await;
        // The boundaries of the keyspaces stay.
        until_regions(&admin, FIRST_REGIONS).await;
        is_merged.set(true);
    };
    let (written, ()) = tokio::join!(writes, merges);

    for server in &mut cluster.servers {
        server.kill().unwrap();
    }
    let restarts = cluster.servers.iter_mut().map(|it| it.restart());
    futures::future::try_join_all(restarts).await.unwrap();

    // By default the client gives up after 1.5 s. After a restart of all servers the regions first
    // elect their leaders, which PD then balances.
    let raw = clients::raw(&cluster.servers[1]).await;
    let raw = raw.with_backoff(UNTIL_ELECTED);
    let found = raw.batch_get(written.clone()).await.unwrap();
    assert_eq!(found.len(), written.len());
    let client = clients::transactional(&cluster.servers[1]).await;
    for (key, value) in pairs {
        assert_eq!(clients::read(&client, &key).await, Some(value));
    }
    until_regions(&admin, FIRST_REGIONS).await;
    for server in &mut cluster.servers {
        server.check_healthy().unwrap();
    }
}

#[tokio::test]
async fn merge_checker_keeps_the_regions_that_a_label_protects() {
    let (_cluster, admin, ids) = split_cluster().await;
    let rule = json!({
        "id": "kept",
        "labels": [{ "key": "merge_option", "value": "deny" }],
        "rule_type": "key-range",
        "data": [{ "start_key": boundary(5), "end_key": boundary(8) }],
    });
    admin
        .send(&format!("POST v1/config/region-label/rule {rule}"))
        .await;
    admin.set("split-merge-interval", "1s").await;
    // Three regions in the rule's range, and one on each side of it.
    until_regions(&admin, FIRST_REGIONS + 4).await;
    for (number, id) in ids.iter().enumerate().take(8).skip(5) {
        let region = admin.send(&format!("GET v1/region/id/{id}")).await;
        assert_eq!(region["start_key"], boundary(number).to_uppercase());
        assert_eq!(region["end_key"], boundary(number + 1).to_uppercase());
    }
}

#[tokio::test]
async fn merge_by_hand_needs_neighbours_in_one_keyspace() {
    let (cluster, admin, ids) = split_cluster().await;
    for (source, target, reason) in [
        (ids[1], ids[3], "not adjacent"),
        (ids[1], ids[1], "not adjacent"),
        (ids[SPLITS], ids[SPLITS + 1], "keyspace boundary"),
        (ids[1], u64::from(u32::MAX), "not found"),
    ] {
        let error = admin.http(&merge(source, target)).await.unwrap_err();
        assert!(error.contains(reason), "{source} into {target}: {error}");
    }
    assert!(cluster.servers.iter().all(|it| has_format(it, 2)));
    // PD rejects the request while it balances the leader of one of the regions.
    retry(TIMEOUT, async || admin.http(&merge(ids[2], ids[1])).await).await;
    until_regions(&admin, FIRST_REGIONS + SPLITS - 1).await;
    let merged = admin.send(&format!("GET v1/region/id/{}", ids[1])).await;
    assert_eq!(merged["start_key"], boundary(1).to_uppercase());
    assert_eq!(merged["end_key"], boundary(3).to_uppercase());
    // The leaders have applied the merge, and the followers may not have.
    assert!(cluster.servers.iter().any(|it| has_format(it, 3)));
}
