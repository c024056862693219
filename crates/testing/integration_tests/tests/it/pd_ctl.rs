//! The commands of docs/reference/pd-ctl.md and their effects on four servers. One scenario runs
//! twice: with the HTTP requests that `pd-ctl` sends, and with the `pd-ctl` that `TIKV_TEST_PD_CTL`
//! names.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use test_cluster::{ServerBuilder, TikvServer, Wait, request};

/// Elections within 1 to 2 s, and frequent heartbeats.
pub(crate) const QUICK: &str = "[raftstore]\nraft-base-tick-interval = \"100ms\"\n\
    pd-heartbeat-tick-interval = \"500ms\"\npd-store-heartbeat-tick-interval = \"500ms\"";
const TIMEOUT: Duration = Duration::from_secs(60);
const REPLICATED: &str = "v1/regions/replicated?startKey=&endKey=";
/// The regions of a new cluster, and those that the scenario splits off.
const REGIONS: u64 = 5 + 7;

/// A client of PD's HTTP API.
pub(crate) struct Admin {
    pd: SocketAddr,
    pd_ctl: Option<OsString>,
}

impl Admin {
    pub(crate) fn http_only(pd: SocketAddr) -> Admin {
        Admin { pd, pd_ctl: None }
    }

    /// Sends `METHOD path [body]` as `pd-ctl` would. Returns the body, or `[status] body`.
    pub(crate) async fn http(&self, line: &str) -> Result<String, String> {
        let mut words = line.splitn(3, ' ');
        let (method, path) = (words.next().unwrap(), words.next().unwrap());
        let (path, body) = (format!("/pd/api/{path}"), words.next().unwrap_or_default());
        let caller = [("X-Caller-ID", "pd-ctl")];
        let response = request(self.pd, method, &path, &caller, body.as_bytes()).await;
        match response.map_err(|error| error.to_string())? {
            response if response.status == 200 => Ok(response.body),
            response => Err(format!("[{}] {}", response.status, response.body)),
        }
    }

    /// Runs `command` if there is a `pd-ctl`, and otherwise sends the equivalent request.
    async fn try_run(&self, command: &str, line: &str) -> Result<String, String> {
        let Some(program) = &self.pd_ctl else {
            return self.http(line).await;
        };
        let mut pd_ctl = Command::new(program);
        pd_ctl.args(["-u", &format!("http://{}", self.pd)]);
        pd_ctl.args(command.split(' ')).stdin(Stdio::null());
        let output = tokio::task::spawn_blocking(move || pd_ctl.output().unwrap());
        let output = output.await.unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        // The exit code is 0 even if PD rejects the request.
        let is_success = text.starts_with("Success!") || text.parse::<Value>().is_ok();
        if is_success { Ok(text) } else { Err(text) }
    }

    /// Like `try_run`, for a command that must succeed. Returns its output if that is JSON.
    async fn run(&self, command: &str, line: &str) -> Value {
        let output = self.try_run(command, line).await;
        let output = output.unwrap_or_else(|error| panic!("{command}: {error}"));
        output.parse().unwrap_or_default()
    }

    async fn rejects(&self, command: &str, line: &str, reason: &str) {
        let error = self.try_run(command, line).await.unwrap_err();
        assert!(error.contains(reason), "{command}: {error}");
    }

    /// Sends a request for which `pd-ctl` has no command.
    pub(crate) async fn send(&self, line: &str) -> Value {
        let body = self.http(line).await;
        let body = body.unwrap_or_else(|error| panic!("{line}: {error}"));
        body.parse().unwrap()
    }

    /// Polls `path` until the response satisfies the condition, and returns it.
    pub(crate) async fn until(
        &self,
        what: &str,
        path: &str,
        is_so: impl Fn(&Value) -> bool,
    ) -> Value {
        let mut wait = Wait::up_to(TIMEOUT);
        loop {
            let body = self.http(&format!("GET {path}")).await;
            match body.as_ref().map(|it| it.parse()) {
                Ok(Ok(value)) if is_so(&value) => return value,
                _ => wait.pause(format!("{what}: {body:?}")).await,
            }
        }
    }

    /// Waits until this many PD members are voters.
    pub(crate) async fn until_pd_voters(&self, count: usize) {
        let is_voter = |member: &&Value| member["is_voter"] == true;
        let is_reached = |members: &Value| items(members).iter().filter(is_voter).count() == count;
        self.until("PD voters", "v1/health", is_reached).await;
    }

    /// Waits until a count in the status of a store satisfies the condition.
    async fn until_count(&self, store: u64, name: &str, is_so: impl Fn(u64) -> bool) {
        let is_so = |it: &Value| is_so(it["status"][name].as_u64().unwrap());
        self.until(name, &format!("v1/store/{store}"), is_so).await;
    }

    pub(crate) async fn store_id(&self, server: &TikvServer) -> u64 {
        let stores = self.send("GET v1/stores").await;
        let mut stores = items(&stores["stores"]).iter().map(|it| &it["store"]);
        let store = stores.find(|it| it["address"] == server.client_address().to_string());
        store.unwrap()["id"].as_u64().unwrap()
    }

    pub(crate) async fn set(&self, name: &str, value: &str) {
        let line = format!("POST v1/config {}", json!({ name: value }));
        self.run(&format!("config set {name} {value}"), &line).await;
    }

    async fn add_scheduler(&self, name: &str) {
        let line = format!("POST v1/schedulers {}", json!({ "name": name }));
        self.run(&format!("scheduler add {name}"), &line).await;
    }

    async fn remove_scheduler(&self, name: &str) {
        let line = format!("DELETE v1/schedulers/{name}");
        self.run(&format!("scheduler remove {name}"), &line).await;
    }

    async fn schedulers(&self) -> Value {
        self.run("scheduler show", "GET v1/schedulers").await
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().unwrap()
}

fn in_zone(zone: &str) -> ServerBuilder {
    let builder = TikvServer::builder().config(QUICK);
    builder.argument(format!("--labels=zone={zone}"))
}

async fn regions(admin: &Admin) {
    assert_eq!(admin.send("GET v2/ready").await["region_loaded"], true);
    let is_split = |it: &Value| it["count"] == 5;
    admin.until("keyspaces", "v1/regions/count", is_split).await;
    let is_replicated = |it: &Value| it == "REPLICATED";
    admin.until("replicas", REPLICATED, is_replicated).await;
    let split = r#"POST v1/regions/split {"split_keys":["61","62","63","64","65","66","67"]}"#;
    let split = admin.send(split).await;
    assert_eq!(split["processed-percentage"], 100);
    let is_split = |it: &Value| it["count"] == REGIONS;
    admin.until("split", "v1/regions/count", is_split).await;

    // The region's next heartbeat fills the hole, and may arrive before the check.
    let forget = format!("DELETE v1/admin/cache/region/{}", split["regions-id"][0]);
    let mut has_seen_hole = false;
    for _ in 0..20 {
        admin.send(&forget).await;
        let state = admin.send(&format!("GET {REPLICATED}")).await;
        let holes = admin.run("region range-holes", "GET v1/regions/range-holes");
        has_seen_hole = holes.await == json!([["61", "62"]]) && state == "INPROGRESS";
        admin.until("heartbeat", REPLICATED, is_replicated).await;
        if has_seen_hole {
            break;
        }
    }
    assert!(has_seen_hole);
}

/// Leaves all leaders on `store`, and both balancers off.
async fn schedulers(admin: &Admin, store: u64) {
    let [leaders, regions] = ["balance-leader-scheduler", "balance-region-scheduler"];
    admin.add_scheduler("evict-slow-store-scheduler").await;
    let hot = "balance-hot-region-scheduler";
    let expected = json!([hot, leaders, regions, "evict-slow-store-scheduler"]);
    assert_eq!(admin.schedulers().await, expected);
    admin.remove_scheduler("all").await;
    assert_eq!(admin.schedulers().await, json!([]));
    admin.add_scheduler(leaders).await;
    admin.add_scheduler(regions).await;
    admin.remove_scheduler(regions).await;
    let pause = r#"POST v1/schedulers/all {"delay":600}"#;
    admin.run("scheduler pause all 600", pause).await;
    let paused = "GET v1/schedulers?status=paused";
    let paused = admin.run("scheduler show --status paused", paused).await;
    assert_eq!(paused, json!([leaders]));

    let grant = json!({ "name": "grant-leader-scheduler", "store_id": store });
    let command = format!("scheduler add grant-leader-scheduler {store}");
    let grant = format!("POST v1/schedulers {grant}");
    admin.run(&command, &grant).await;
    let has_all = |count| count == REGIONS;
    admin.until_count(store, "leader_count", has_all).await;
    admin.remove_scheduler("grant-leader-scheduler").await;
    let history = admin.run("operator history", "GET v1/operators/records");
    assert!(history.await.to_string().contains("evict-leader"));
}

/// Leaves `store` with the label `zone=far` only.
async fn labels(admin: &Admin, store: u64) {
    let path = format!("v1/store/{store}/label");
    let zone = |value| json!({ "key": "zone", "value": value });
    let rack = json!({ "key": "rack", "value": "r" });
    for (arguments, line, expected) in [
        (
            "rack=r --rewrite",
            format!(r#"POST {path}?force=true {{"rack":"r"}}"#),
            json!([rack]),
        ),
        (
            "zone=far",
            format!(r#"POST {path} {{"zone":"far"}}"#),
            json!([rack, zone("far")]),
        ),
        (
            "rack --delete",
            format!(r#"DELETE {path} "rack""#),
            json!([zone("far")]),
        ),
    ] {
        let command = format!("store label {store} {arguments}");
        admin.run(&command, &line).await;
        let found = admin.send(&format!("GET v1/store/{store}")).await;
        assert_eq!(found["store"]["labels"], expected, "{command}");
    }
}

async fn settings(admin: &Admin) {
    let command = "config set witness-schedule-limit 8";
    let line = r#"POST v1/config {"witness-schedule-limit":8}"#;
    admin.rejects(command, line, "no effect").await;
    let command = "config placement-rules show";
    let rules = admin.run(command, "GET v1/config/rules").await;
    assert_eq!(rules[0]["count"], 3);
    let stores = admin.run("hot store", "GET v1/hotspot/stores").await;
    assert!(stores["query-read-rate"].is_object());
    admin.set("location-labels", "zone").await;
    admin.set("strictly-match-label", "true").await;
}

/// Expects all leaders on `near`, both balancers off, and no regions on `new`.
async fn balancing(admin: &Admin, [near, far, new]: [u64; 3]) {
    let region = &admin.send("GET v1/regions").await["regions"][0]["id"];
    let transfer = json!({ "name": "transfer-leader", "region_id": region, "to_store_id": far });
    let command = format!("operator add transfer-leader {region} {far}");
    let transfer = format!("POST v1/operators {transfer}");
    admin.run(&command, &transfer).await;
    admin.until_count(far, "leader_count", |it| it == 1).await;
    let property = json!({
        "type": "reject-leader", "action": "set", "label-key": "zone", "label-value": "far",
    });
    let command = "config set label-property reject-leader zone far";
    let property = format!("POST v1/config/label-property {property}");
    admin.run(command, &property).await;
    admin.until_count(far, "leader_count", |it| it == 0).await;

    // The scheduling round that planned this eviction would also have balanced the stores.
    let is_idle = |it: &Value| items(it).is_empty();
    admin.until("operators", "v1/operators", is_idle).await;
    let has_most = |count| count >= REGIONS - 1;
    admin.until_count(near, "leader_count", has_most).await;
    admin.until_count(new, "region_count", |it| it == 0).await;

    let resume = r#"POST v1/schedulers/balance-leader-scheduler {"delay":0}"#;
    let command = "scheduler resume balance-leader-scheduler";
    admin.run(command, resume).await;
    let has_half = |count| count <= REGIONS / 2 + 1;
    admin.until_count(near, "leader_count", has_half).await;
    let scatter = r#"POST v1/regions/scatter {"start_key":"","end_key":""}"#;
    admin.send(scatter).await;
    admin.until_count(new, "region_count", |it| it > 0).await;
}

async fn scale_in(admin: &Admin, store: u64) {
    // The store keeps its replicas until the progress has been read.
    admin.set("replica-schedule-limit", "0").await;
    let path = format!("v1/store/{store}");
    let delete = format!("DELETE {path}");
    admin.run(&format!("store delete {store}"), &delete).await;
    let progress = format!("GET v1/stores/progress?id={store}");
    assert_eq!(admin.send(&progress).await["action"], "removing");
    admin.set("replica-schedule-limit", "64").await;
    let is_tombstone = |it: &Value| it["store"]["state_name"] == "Tombstone";
    admin.until("tombstone", &path, is_tombstone).await;
    let purge = "DELETE v1/stores/remove-tombstone";
    admin.run("store remove-tombstone", purge).await;
    assert_eq!(admin.send("GET v1/stores?state=2").await["count"], 0);
}

/// Makes the member of `servers[1]` the PD leader, and loses `servers[2]`.
async fn members(admin: &Admin, servers: &mut [TikvServer]) {
    admin.until_pd_voters(3).await;
    let members = admin.run("member", "GET v1/members").await;
    let name = |server: &TikvServer| {
        let url = format!("http://{}", server.pd_endpoints()[0]);
        let mut members = items(&members["members"]).iter();
        let member = members.find(|it| it["client_urls"][0] == url).unwrap();
        member["name"].as_str().unwrap().to_owned()
    };
    let [first, second, third] = [0, 1, 2].map(|index| name(&servers[index]));
    let line = format!(r#"POST v1/members/name/{second} {{"leader-priority":5}}"#);
    let command = format!("member leader_priority {second} 5");
    admin.run(&command, &line).await;
    let leads = |it: &Value| it["name"] == second;
    admin.until("priority", "v1/leader", leads).await;
    let command = format!("member leader transfer {first}");
    let line = format!("POST v1/leader/transfer/{first}");
    admin
        .rejects(&command, &line, "lower leader priority")
        .await;

    let store = admin.store_id(&servers[2]).await;
    let command = format!("unsafe remove-failed-stores {store}");
    let path = "v1/admin/unsafe/remove-failed-stores";
    let line = format!("POST {path} {}", json!({ "stores": [store] }));
    admin.rejects(&command, &line, "is running").await;
    servers[2].kill().unwrap();
    for member in items(&admin.run("health", "GET v1/health").await) {
        assert_eq!(member["health"], member["name"] != third, "{member}");
    }
    admin.run(&command, &line).await;
    let (show, command) = (format!("{path}/show"), "unsafe remove-failed-stores show");
    let is_finished = |it: &Value| it.to_string().contains("Finished");
    admin.until("recovery", &show, is_finished).await;
    assert!(is_finished(
        &admin.run(command, &format!("GET {show}")).await
    ));
    assert_eq!(admin.send("GET v1/stores").await["count"], 2);
}

async fn scenario(pd_ctl: Option<OsString>) {
    let first = in_zone("a").start().await.unwrap();
    let [second, third] = ["b", "c"].map(|zone| in_zone(zone).join(&first).start());
    let (second, third) = tokio::join!(second, third);
    let mut servers = [first, second.unwrap(), third.unwrap()];
    let pd = servers[0].pd_endpoints()[0].parse().unwrap();
    let admin = &Admin { pd, pd_ctl };
    let near = admin.store_id(&servers[0]).await;
    let far = admin.store_id(&servers[1]).await;
    regions(admin).await;
    schedulers(admin, near).await;
    labels(admin, far).await;
    settings(admin).await;

    let unlabelled = TikvServer::builder().config(QUICK).join(&servers[0]);
    let fourth = in_zone("d").join(&servers[0]);
    let (unlabelled, fourth) = tokio::join!(unlabelled.start(), fourth.start());
    let (error, fourth) = (format!("{:#}", unlabelled.unwrap_err()), fourth.unwrap());
    assert!(error.contains("strictly-match-label"), "{error}");
    let new = admin.store_id(&fourth).await;
    balancing(admin, [near, far, new]).await;
    scale_in(admin, new).await;
    drop(fourth);
    members(admin, &mut servers).await;
}

#[tokio::test]
async fn the_requests_of_pd_ctl_take_effect() {
    scenario(None).await;
}

#[tokio::test]
async fn the_commands_of_pd_ctl_take_effect() {
    let Some(pd_ctl) = test_tools::skip::program("TIKV_TEST_PD_CTL") else {
        return;
    };
    scenario(Some(pd_ctl.into())).await;
}
