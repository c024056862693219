//! A hot range on three servers is split, spread, and shown by the tools.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;
use test_cluster::TikvServer;
use tokio::time::{MissedTickBehavior, interval};

use crate::clients;
use crate::failures::{ctl, text};
use crate::pd_ctl::Admin;
use crate::servers::get_json;

const CONFIG: &str = "[raftstore]\npd-store-heartbeat-tick-interval = \"2s\"\n\
    pd-heartbeat-tick-interval = \"2s\"\n[split]\nqps-threshold = 20\ncpu-threshold = 0";
const KEYS: usize = 48;

/// Returns the stores that lead a hot region, and the number of those regions.
fn hot_leaders(hot: &Value) -> (BTreeSet<&String>, u64) {
    let stores = hot["as_leader"].as_object().unwrap().iter();
    let counts = stores.map(|(id, it)| (id, it["regions_count"].as_u64().unwrap()));
    let counts = counts.filter(|(_, count)| *count > 0);
    (
        counts.clone().map(|it| it.0).collect(),
        counts.map(|it| it.1).sum(),
    )
}

#[tokio::test]
async fn hot_range_is_split_and_its_leaders_are_spread() {
    let first = TikvServer::builder().config(CONFIG).start().await.unwrap();
    let join = || TikvServer::builder().config(CONFIG).join(&first).start();
    let _others = [join().await.unwrap(), join().await.unwrap()];
    let pd = first.pd_endpoints();
    let admin = Admin::http_only(first.pd_address());
    let replicated = "v1/regions/replicated?startKey=&endKey=";
    admin
        .until("replicated", replicated, |it| it == "REPLICATED")
        .await;
    // Only the hot region scheduler moves leaders.
    admin
        .send("DELETE v1/schedulers/balance-leader-scheduler")
        .await;
    let (raw, is_done) = (clients::raw(&first).await, Cell::new(false));
    let key = |number: usize| format!("hot{:02}", number % KEYS);
    // Large values make the parts hot at a rate that a busy machine reaches.
    let value = vec![7; 64 << 10];
    raw.batch_put((0..KEYS).map(|it| (key(it), value.clone())))
        .await
        .unwrap();

    let read = async |client: usize| {
        let mut ticks = interval(Duration::from_millis(50));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        for number in (client * KEYS / 4..)
            .step_by(7)
            .take_while(|_| !is_done.get())
        {
            ticks.tick().await;
            assert_eq!(raw.get(key(number)).await.unwrap().as_ref(), Some(&value));
        }
    };
    let checks = async {
        let is_spread =
            |hot: &Value| matches!(hot_leaders(hot), (stores, 3..) if stores.len() == 3);
        admin
            .until("spread", "v1/hotspot/regions/read", is_spread)
            .await;
        let has_reads = |it: &Value| it["regions"][0]["read_bytes"].as_u64() > Some(64 << 10);
        admin
            .until(
                "traffic in region heartbeats",
                "v1/regions/readflow",
                has_reads,
            )
            .await;
        let has_history = |it: &Value| {
            let mut rows = it["history_hot_region"].as_array().into_iter().flatten();
            rows.any(|row| row["hot_region_type"] == "read")
        };
        admin
            .until("history", "v1/hotspot/regions/history", has_history)
            .await;
        let listed = text(&ctl(&pd, "hot --raw"));
        let names_range = |line: &str| line.starts_with("read ") && line.contains("\"hot");
        assert!(listed.lines().any(names_range), "{listed}");
        is_done.set(true);
    };
    tokio::join!(futures::future::join_all((0..4).map(read)), checks);

    let overview = get_json(first.pd_address(), "/dashboard/overview.json").await;
    let columns = overview["heat-map"]["columns"].as_array().unwrap().iter();
    let mut cells = columns.flat_map(|it| it["reads"].as_array().unwrap());
    assert!(
        cells.any(|it| it.as_u64() > Some(0)),
        "{}",
        overview["heat-map"]
    );
    let is_cold = |hot: &Value| hot_leaders(hot).1 == 0;
    admin
        .until("cold again", "v1/hotspot/regions/read", is_cold)
        .await;
}
