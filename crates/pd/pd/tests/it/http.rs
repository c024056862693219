//! The HTTP routes, as a script of requests and responses: `testdata/http.txt`.
//!
//! A block is `METHOD path` with an optional body, a line `----`, and the response; an empty line
//! ends it. Values that differ between runs appear as `<...>`. `BLESS=1` rewrites the responses.

use std::fmt::Write as _;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;

use kvproto::pdpb;
use serde_json::Value;

use crate::world::{World, region};

/// Sends bytes and reads until the server closes.
pub(crate) fn exchange(address: &str, bytes: &[u8]) -> (u16, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    // A server that rejects early may close before it has read everything.
    let _ = stream.write_all(bytes);
    let mut reply = Vec::new();
    let _ = stream.read_to_end(&mut reply);
    let reply = String::from_utf8_lossy(&reply).into_owned();
    let (head, body) = reply.split_once("\r\n\r\n").unwrap_or((&reply, ""));
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    (status.unwrap_or(0), body.to_owned())
}

/// Replaces what no two runs have in common.
fn normalize(world: &World, value: &mut Value) {
    const TIMES: [&str; 9] = [
        "start_at",
        "start_timestamp",
        "last_heartbeat",
        "last_heartbeat_ts",
        "start_ts",
        "uptime",
        "created_at",
        "state_changed_at",
        "raft_bootstrap_time",
    ];
    match value {
        Value::Array(values) => values.iter_mut().for_each(|value| normalize(world, value)),
        Value::Object(entries) => {
            for (name, value) in entries.iter_mut() {
                if TIMES.contains(&name.as_str()) && value != 0 {
                    *value = "<time>".into();
                } else if name == "member_id" {
                    *value = "<member>".into();
                } else if name == "deploy_path" {
                    *value = "<directory>".into();
                } else {
                    normalize(world, value);
                }
            }
        }
        Value::String(text) => {
            *text = text
                .replace(&world.address, "<address>")
                .replace("127.0.0.1:0", "<listen>");
        }
        Value::Number(number) if number.as_u64() == Some(world.cluster_id) => {
            *value = "<cluster>".into();
        }
        _ => {}
    }
}

fn replay(world: &World, script: &str) -> String {
    let mut out = String::new();
    let mut lines = script.lines().peekable();
    while let Some(line) = lines.next() {
        writeln!(out, "{line}").unwrap();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if lines.next_if_eq(&"----").is_some() {
            while lines.next_if(|line| !line.is_empty()).is_some() {}
        }
        let mut words = line.splitn(3, ' ');
        let (method, path) = (words.next().unwrap(), words.next().unwrap());
        let (status, body) = world.http(method, path, words.next().unwrap_or(""));
        writeln!(out, "----\n{status}").unwrap();
        match serde_json::from_str::<Value>(&body) {
            Ok(mut value) => {
                normalize(world, &mut value);
                writeln!(out, "{}", serde_json::to_string_pretty(&value).unwrap()).unwrap();
            }
            Err(_) if body.is_empty() => {}
            Err(_) => writeln!(out, "{body}").unwrap(),
        }
    }
    out
}

fn reported_cluster() -> World {
    let world = World::bootstrapped();
    let mut stats = request!(world, pdpb::StoreHeartbeatRequest);
    stats.mut_stats().set_store_id(1);
    stats.mut_stats().set_capacity(100 << 30);
    stats.mut_stats().set_available(99 << 30);
    granted!(world, world.pd.store_heartbeat(&stats));
    let mut split = world.heartbeat(region(3, "", "m", 2), 5);
    split.set_approximate_size(20 << 20);
    split.set_approximate_keys(1000);
    crate::streams::report_region(&world, split);
    crate::streams::report_region(&world, world.heartbeat(region(2, "m", "", 2), 5));
    world
}

#[test]
fn routes_respond_as_recorded() {
    let world = reported_cluster();
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/http.txt");
    let recorded = std::fs::read_to_string(&path).unwrap();
    let replayed = replay(&world, &recorded);
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(&path, replayed).unwrap();
    } else {
        assert_eq!(recorded, replayed);
    }
}

#[test]
fn before_the_first_region_the_cluster_says_so() {
    let world = World::new();
    for path in [
        "/pd/api/v1/regions",
        "/pd/api/v1/stores",
        "/pd/api/v2/keyspaces",
    ] {
        let (status, body) = world.http("GET", path, "");
        assert_eq!(
            (status, body.as_str()),
            (500, "\"cluster is not bootstrapped\"")
        );
    }
    let (status, body) = world.http("GET", "/pd/api/v1/cluster/status", "");
    assert_eq!(status, 200);
    assert!(body.contains("\"is_initialized\": false"), "{body}");
    assert_eq!(world.http("GET", "/pd/api/v1/members", "").0, 200);
}

#[test]
fn restore_raises_timestamps_and_ids() {
    let mut world = World::bootstrapped();
    let reset = |world: &World, tso: u64, force: bool| {
        let body = format!("{{\"tso\":\"{tso}\",\"force-use-larger\":{force}}}");
        world.http("POST", "/pd/api/v1/admin/reset-ts", &body).0
    };
    let now = crate::streams::timestamp(&world);
    let (hour, week) = (3_600_000 << 18, (7 * 24 * 3_600_000) << 18);
    assert_eq!(reset(&world, now - 1, false), 403);
    assert_eq!(reset(&world, now + week, false), 403);
    assert_eq!(reset(&world, now + hour, false), 200);
    let later = crate::streams::timestamp(&world);
    assert!(later > now + hour);
    assert_eq!(reset(&world, now, true), 200);
    assert_eq!(reset(&world, later + week, true), 200);
    assert!(crate::streams::timestamp(&world) > later + week);
    assert_eq!(reset(&world, u64::MAX, true), 403);
    world.restart();
    assert!(crate::streams::timestamp(&world) > later + week);

    let raise = |world: &World, id: &str| {
        let body = format!("{{\"id\":\"{id}\"}}");
        world
            .http("POST", "/pd/api/v1/admin/base-alloc-id", &body)
            .0
    };
    assert_eq!(raise(&world, "1000000"), 200);
    assert_eq!(raise(&world, "5"), 200);
    assert_eq!(raise(&world, &u64::MAX.to_string()), 400);
    let alloc = request!(world, pdpb::AllocIDRequest);
    assert_eq!(world.pd.alloc_id(&alloc).unwrap().get_id(), 1_000_001);
}

#[test]
fn settings_survive_and_those_for_a_while_end() {
    let mut world = World::bootstrapped();
    let post = |world: &World, path: &str, body: &str| world.http("POST", path, body).0;
    let read = |world: &World, name: &str| {
        let (_, body) = world.http("GET", "/pd/api/v1/config/schedule", "");
        serde_json::from_str::<Value>(&body).unwrap()[name].clone()
    };
    let limit = "{\"merge-schedule-limit\": 0, \"schedule.region-schedule-limit\": 7}";
    assert_eq!(post(&world, "/pd/api/v1/config", limit), 200);
    let pause = "{\"schedule.merge-schedule-limit\": 99}";
    assert_eq!(post(&world, "/pd/api/v1/config?ttlSecond=1000", pause), 200);
    assert_eq!(read(&world, "merge-schedule-limit"), 99);
    world.restart();
    assert_eq!(read(&world, "merge-schedule-limit"), 99);
    assert_eq!(read(&world, "region-schedule-limit"), 7);
    assert_eq!(post(&world, "/pd/api/v1/config?ttlSecond=0", pause), 200);
    assert_eq!(read(&world, "merge-schedule-limit"), 0);
}

#[test]
fn stored_documents_survive_a_restart() {
    let mut world = World::bootstrapped();
    let read = |world: &World, path: &str| {
        let (status, body) = world.http("GET", path, "");
        assert_eq!(status, 200, "{path}: {body}");
        serde_json::from_str::<Value>(&body).unwrap()
    };
    let rule = |id: usize| {
        serde_json::json!({
            "id": format!("schema/test/{id:03}"), "index": 1, "rule_type": "key-range",
            "labels": [{ "key": "merge_option", "value": "deny" }],
            "data": [{ "start_key": "7480", "end_key": "7481" }],
        })
    };
    // More than one transaction takes.
    let rules: Vec<Value> = (0..300).map(rule).collect();
    for (method, path, body) in [
        (
            "PATCH",
            "/pd/api/v1/config/region-label/rules",
            serde_json::json!({ "sets": rules }).to_string(),
        ),
        (
            "POST",
            "/pd/api/v1/stores/limit",
            "{\"rate\": 7}".to_owned(),
        ),
        (
            "POST",
            "/pd/api/v1/store/1/weight",
            "{\"leader\": 3, \"region\": 4}".to_owned(),
        ),
        (
            "POST",
            "/pd/api/v1/admin/cluster/markers/pitr-restore-mode",
            String::new(),
        ),
    ] {
        let (status, reply) = world.http(method, path, &body);
        assert_eq!(status, 200, "{path}: {reply}");
    }
    world.restart();
    let stored = read(&world, "/pd/api/v1/config/region-label/rules");
    assert_eq!(stored, Value::from(rules));
    let limits = read(&world, "/pd/api/v1/stores/limit");
    assert_eq!(limits["1"]["add-peer"], 7);
    let store = read(&world, "/pd/api/v1/store/1");
    assert_eq!(store["status"]["region_weight"], 4);
    let marker = "/pd/api/v1/admin/cluster/markers/pitr-restore-mode";
    assert_eq!(read(&world, marker)["marked"], true);
}
