//! The example of docs/operate/placement-rules.md on five servers in three zones.

use serde_json::Value;
use test_cluster::TikvServer;

use crate::clients;
use crate::failures::{ctl, eventually, text};
use crate::pages::blocks;
use crate::pd_ctl::{Admin, QUICK};

const PAGE: &str = include_str!("../../../../../docs/operate/placement-rules.md");
const ZONES: [&str; 5] = ["us", "us", "eu1", "eu2", "eu2"];

/// Returns the stores of a region's peers in ascending order, and that of its leader.
fn placement(region: &Value) -> (Vec<u64>, Option<u64>) {
    let peers = region["peers"].as_array().into_iter().flatten();
    let mut stores: Vec<u64> = peers.filter_map(|it| it["store_id"].as_u64()).collect();
    stores.sort_unstable();
    (stores, region["leader"]["store_id"].as_u64())
}

#[tokio::test]
async fn documented_rules_place_a_range_and_keep_its_leader_in_its_zone() {
    let mut servers: Vec<TikvServer> = Vec::new();
    for zone in ZONES {
        let builder = TikvServer::builder().config(QUICK);
        let builder = builder
            .argument(format!("--labels=zone={zone}"))
            .argument("--capacity=2GiB");
        let builder = match servers.first() {
            Some(first) => builder.pd_endpoints(first.pd_endpoints().join(",")),
            None => builder,
        };
        servers.push(builder.start().await.unwrap());
    }
    let pd = servers[0].pd_endpoints();
    let (admin, mut stores) = (Admin::http_only(pd[0].parse().unwrap()), Vec::new());
    for server in &servers {
        stores.push(admin.store_id(server).await);
    }
    let client = clients::transactional(&servers[0]).await;
    clients::write(&client, &[("eu/anna", "1"), ("other", "2")]).await;

    let mut bundle: Value = blocks(PAGE, "json")[0].parse().unwrap();
    let [start, end] =
        ["start_key", "end_key"].map(|it| bundle["rules"][0][it].as_str().unwrap().to_owned());
    assert!(text(&ctl(&pd, "key eu/")).to_lowercase().contains(&start));
    let set = |bundle: &Value| format!("POST v1/config/placement-rule/europe {bundle}");
    admin.send(&set(&bundle)).await;
    let state = format!("v1/regions/replicated?startKey={start}&endKey={end}");
    admin
        .until("replicated", &state, |it| it == "REPLICATED")
        .await;
    let path = format!("v1/region/key/{start}?format=hex");
    let region = admin.send(&format!("GET {path}")).await;
    assert_eq!(placement(&region), (stores[2..].to_vec(), Some(stores[2])));
    assert_eq!(region["start_key"], start.to_uppercase());
    assert_eq!(region["end_key"], end.to_uppercase());
    let explain = format!("explain-region {}", region["id"]);
    let explained = text(&ctl(&pd, &explain));
    let met = format!(
        "europe/leader (1 leader with zone in [eu1]): met\n  leader on store {}",
        stores[2]
    );
    assert!(explained.contains(&met), "{explained}");

    // The leader leaves with its server, and returns with it.
    servers[2].kill().unwrap();
    let leader = |region: &Value| placement(region).1;
    admin
        .until("failover", &path, |it| leader(it) > Some(stores[2]))
        .await;
    assert_eq!(
        clients::read(&client, "eu/anna").await.as_deref(),
        Some("1")
    );
    servers[2].restart().await.unwrap();
    admin
        .until("failback", &path, |it| leader(it) == Some(stores[2]))
        .await;

    // A rule that needs a third store in its zone leaves the region as it is.
    bundle["rules"][1]["count"] = 3.into();
    admin.send(&set(&bundle)).await;
    admin.until("pending", &state, |it| it == "PENDING").await;
    let reason = "cannot be met in 1 region: only 2 stores in service match it";
    eventually("status names the rule", || {
        text(&ctl(&pd, "status")).contains(reason)
    })
    .await;
    let explained = text(&ctl(&pd, &explain));
    assert!(
        explained.contains("cannot be met: only 2 stores"),
        "{explained}"
    );
    assert_eq!(
        placement(&admin.send(&format!("GET {path}")).await).0,
        stores[2..]
    );

    // Without the rules, the range can be merged into its neighbour again.
    let left = admin.send("GET v1/region/key/a").await;
    let merge = format!("merge-region {} {} --wait 60s", region["id"], left["id"]);
    assert!(text(&ctl(&pd, &merge)).contains("a boundary of a placement rule"));
    admin.send("DELETE v1/config/placement-rule/europe").await;
    eventually("merged", || ctl(&pd, &merge).status.success()).await;
    assert_eq!(
        clients::read(&client, "eu/anna").await.as_deref(),
        Some("1")
    );
}
