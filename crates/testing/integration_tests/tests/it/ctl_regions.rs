//! Listing and changing regions on three stores with `tikv-ctl`.

use std::time::Duration;

use serde_json::{Value, json};
use test_cluster::{PdServer, TikvServer, pd_api, poll_until};

use crate::ctl::Ctl;
use crate::pd_ctl::Admin;
use crate::servers::{start_pd_of_one_region, start_stores};

const QUICK: &str = "[raftstore]\nraft-base-tick-interval = \"100ms\"\n";
const TIMEOUT: Duration = Duration::from_secs(120);
/// For the tool; a change takes about a second.
const WAIT: [&str; 2] = ["--wait", "60s"];

impl Ctl {
    fn regions(&self, arguments: &[&str]) -> Vec<Value> {
        let text = self.says(&[&["--json", "regions"], arguments].concat());
        serde_json::from_str(&text).unwrap()
    }

    /// The only region that holds a key.
    fn region(&self, key: &str) -> Value {
        let mut found = self.regions(&["--key", key]);
        assert_eq!(found.len(), 1);
        found.remove(0)
    }

    /// Runs a command that must fail, but not with a usage error, and returns its error.
    fn fails(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments);
        assert_eq!(output.status.code(), Some(1), "{arguments:?}");
        String::from_utf8(output.stderr).unwrap()
    }

    /// Polls the region of a key until a condition holds.
    async fn until(&self, key: &str, is_so: impl Fn(&Value) -> bool) -> Value {
        poll_until(TIMEOUT, async || self.region(key), is_so).await
    }
}

/// Returns the stores of a region's voters.
fn voters(region: &Value) -> Vec<u64> {
    let peers = region["peers"].as_array().unwrap().iter();
    let voters = peers.filter(|peer| peer["role"] == "voter");
    voters.map(|peer| peer["store"].as_u64().unwrap()).collect()
}

/// Starts three stores with one region, which PD no longer schedules.
async fn cluster() -> (PdServer, Vec<TikvServer>, Ctl) {
    let pd = start_pd_of_one_region().await;
    let servers = start_stores(&pd, 3, QUICK).await;
    let ctl = Ctl {
        pd: pd.address().to_string(),
    };

    let is_whole = |region: &Value| voters(region).len() == 3 && region["health"] == "ok";
    ctl.until("k", is_whole).await;
    let still = json!({
        "replica-schedule-limit": 0, "region-schedule-limit": 0, "leader-schedule-limit": 0,
    });
    pd_api::post(pd.address(), "config", &still).await.unwrap();
    (pd, servers, ctl)
}

#[tokio::test]
async fn regions_are_shown_and_changed() {
    let (pd, mut servers, ctl) = cluster().await;
    let region = ctl.region("k");
    let id = region["id"].to_string();
    let leader = region["leader-store"].as_u64().unwrap();
    let mut others = voters(&region).into_iter().filter(|store| *store != leader);
    let (next, last) = (others.next().unwrap(), others.next().unwrap());
    let text = ctl.says(&["regions"]);
    assert!(text.contains("ok") && text.ends_with("(1 found)"), "{text}");

    let transfer = ["transfer-leader", &id, &next.to_string()];
    let led = format!("store {next} leads region {id}");
    assert_eq!(ctl.says(&[&transfer[..], &WAIT].concat()), led);
    assert_eq!(ctl.says(&transfer), format!("{led} already"));
    let region = ctl.region("k");
    assert_eq!(region["leader-store"], next);
    let explained = ctl.json(&["explain-key", "k"]);
    assert_eq!(explained["region"]["leader-store"], next);
    assert_eq!(
        explained["region"]["leader-address"],
        region["leader-address"]
    );

    // Split at a key, and then in the middle of the right region.
    ctl.says(&[&["split-region", &id, "m"], &WAIT[..]].concat());
    let (left, right) = (ctl.region("a"), ctl.region("m"));
    assert_eq!((&left["end"], &right["start"]), (&json!("m"), &json!("m")));
    // A store cannot find the middle of a few bytes.
    let value = "v".repeat(10_000);
    for key in ["n1", "n2", "n3", "n4"] {
        ctl.says(&["txn", "put", key, &value]);
    }
    let right = right["id"].to_string();
    ctl.says(&[&["split-region", &right], &WAIT[..]].concat());
    let regions = ctl.regions(&[]);
    assert_eq!(regions.len(), 3, "{regions:?}");
    assert_eq!(ctl.regions(&["--limit", "2"]).len(), 2);
    assert_eq!(ctl.regions(&["", "m"]).len(), 1);
    assert_eq!(ctl.regions(&["m"])[0]["start"], "m");

    let left = left["id"].to_string();
    let place = [&left[..], &last.to_string()];
    let remove = [&["remove-replica"], &place[..], &WAIT].concat();
    assert_eq!(
        ctl.says(&remove),
        format!("region {left} is removed from store {last}")
    );

    // PD's rejection has one reason, which is not the quorum here.
    let again =
        json!({ "name": "remove-peer", "region_id": ctl.region("a")["id"], "store_id": last });
    let admin = Admin::http_only(pd.address());
    let rejection = admin.http(&format!("POST v1/operators {again}")).await;
    let reason = rejection.unwrap_err();
    assert!(
        reason.contains("nothing to do") && !reason.contains("quorum"),
        "{reason}"
    );

    let unhealthy = ctl.regions(&["--unhealthy"]);
    assert_eq!(unhealthy.len(), 1, "{unhealthy:?}");
    assert_eq!(unhealthy[0]["health"], "few-voters");
    assert_eq!(ctl.regions(&["--store", &last.to_string()]).len(), 2);
    ctl.says(&[&["add-replica"], &place[..], &WAIT].concat());
    ctl.until("a", |region| region["health"] == "ok").await;
    assert_eq!(ctl.regions(&["--store", &last.to_string()]).len(), 3);

    for (arguments, complaint) in [
        (
            &["transfer-leader", &left, "999"][..],
            "store 999 not found",
        ),
        (&["add-replica", &left, "999"], "store 999 not found"),
        (&["regions", "--store", "999"], "store 999 not found"),
        (&["remove-replica", "999", "1"], "region 999 not found"),
        (
            &["split-region", &left, "z"],
            "does not contain \"z\": its range is \"\" to \"m\"",
        ),
    ] {
        let reported = ctl.fails(arguments);
        assert!(reported.contains(complaint), "{reported}");
    }
    for server in &mut servers {
        server.check_healthy().unwrap();
    }
}

#[tokio::test]
async fn regions_of_a_dead_store_are_listed_as_unhealthy() {
    let (_pd, mut servers, ctl) = cluster().await;
    let leader = ctl.region("k")["leader-address"].clone();
    let dies = |server: &TikvServer| leader != json!(server.client_address().to_string());
    let dead = servers.iter().position(dies).unwrap();
    servers[dead].kill().unwrap();
    let region = ctl.until("k", |region| region["health"] != "ok").await;
    assert_eq!(region["health"], "peer-down");
    let peers = region["peers"].as_array().unwrap().iter();
    assert_eq!(peers.filter(|peer| peer["down"] == true).count(), 1);
}
