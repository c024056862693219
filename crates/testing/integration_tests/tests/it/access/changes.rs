//! Changes of the policy: the commands of docs/operate/access.md, what they reject, and restarts.

use std::fs;

use futures::{SinkExt as _, StreamExt as _};
use grpcio::{CallOption, MethodType, WriteFlags};
use kvproto::etcdserverpb::{KvClient, RangeRequest, WatchClient, WatchRequest};
use kvproto::kvrpcpb::GetRequest;
use kvproto::pdpb::PdClient;
use kvproto::tikvpb::TikvClient;
use serde_json::json;
use test_cluster::{PdServer, Process, TikvServer, binaries, free_address};
use test_support::bytes_rpc;
use test_tools::tier::time_limit;

use super::site::{ROOT, Site, TIMEOUT};
use crate::change_feed::request_header;
use crate::failures::{ctl, eventually};
use crate::operations::site::copy_directory;
use crate::pages;

const PAGE: &str = include_str!("../../../../../../docs/operate/access.md");
const DENIED: &str = "permission denied";

/// Runs the page's block that contains `words`, and returns the output of its last command.
fn run_block(site: &Site, words: &str) -> String {
    let mut blocks = pages::blocks(PAGE, "sh").into_iter();
    let block = blocks.find(|block| block.contains(words)).unwrap();

    let mut output = String::new();
    for line in block.lines() {
        output = site.run(ROOT, line.strip_prefix("tikv-ctl ").unwrap());
    }
    output
}

fn has_log_line(server: &TikvServer, parts: &[&str]) -> bool {
    let log = server.log();
    log.lines()
        .any(|line| parts.iter().all(|part| line.contains(part)))
}

/// Asks one store, whether or not it leads the key's region.
fn is_read_denied(site: &Site, server: usize, name: &str) -> bool {
    let store = TikvClient::new(site.channel(name, site.servers[server].client_address()));
    let options = CallOption::default()
        .wait_for_ready(true)
        .timeout(time_limit(TIMEOUT));

    let response = store.kv_get_opt(&GetRequest::default(), options).unwrap();
    response.get_error().abort.contains(DENIED)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_documented_commands_work() {
    let mut site = Site::start(1, "").await;
    site.run("billing", "txn put other 0");

    run_block(&site, "mode audit");
    site.run("billing", "txn put other 1");
    let would_reject = [
        "audit: call would be rejected",
        "[caller=billing]",
        "KvPrewrite",
    ];
    eventually("an audit line", || {
        has_log_line(&site.servers[0], &would_reject)
    })
    .await;

    let listed = run_block(&site, "mode enforce");
    assert_eq!(
        Vec::from_iter(listed.lines()),
        [
            "mode: enforce (calls without a role are rejected)",
            "  billing  write on the transactional prefix \"bill/\"",
            "  reports  read on the transactional prefix \"bill/\"",
            "  root     admin",
        ]
    );
    site.run("billing", "txn put bill/1 paid");
    site.fails("billing", "txn put other 2", DENIED);
    site.fails("billing", "unsafe-destroy-range bill/ bill0 --yes", DENIED);
    site.fails(
        "billing",
        "unsafe-destroy-range bill/ bill0 --yes --no-count",
        DENIED,
    );
    site.fails("billing", "access grant billing admin", DENIED);
    assert_eq!(site.run(ROOT, "txn get other"), "1\n");

    // The revocation reaches a connection that is open.
    let reports = site.client("reports").await;
    assert_eq!(reports.get("bill/1").await.unwrap().unwrap(), b"paid");
    run_block(&site, "revoke reports");
    assert!(
        reports
            .get("bill/1")
            .await
            .unwrap_err()
            .to_string()
            .contains(DENIED)
    );

    site.fails(ROOT, "access revoke reports", "no such grant");
    site.fails(ROOT, "access revoke root", "the last admin");
    site.run(ROOT, "unsafe-destroy-range bill/ bill0 --yes");
    site.run("node", "access mode off");
    site.run("reports", "txn put other 3");

    site.servers[0].stop().await.unwrap();
    for parts in [
        [
            "audit: call rejected",
            "[caller=billing]",
            "UnsafeDestroyRange",
        ],
        [
            "audit: administrative call",
            "[caller=root]",
            "UnsafeDestroyRange",
        ],
        ["audit: access mode changed", "[caller=node]", "[mode=off]"],
    ] {
        assert!(has_log_line(&site.servers[0], &parts), "{parts:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn enforce_is_rejected_while_it_would_lock_out_the_caller_or_a_server() {
    let mut site = Site::start(1, "").await;

    site.run(ROOT, "access grant rot admin");
    site.run(ROOT, "access revoke root");
    site.fails(ROOT, "access mode enforce", "would lock you out");
    site.run(ROOT, "access grant root admin");

    site.run_cert("create-node 127.0.0.1 --name other-node");
    let unknown_peer = site.server("other-node", "node-names = ['node']");
    site.add(unknown_peer).await;
    site.fails(ROOT, "access mode enforce", "security.node-names");

    site.servers[1].kill().unwrap();
    let output = site.ctl(ROOT, "access mode enforce");
    assert!(!output.status.success(), "{output:?}");

    let saved = fs::read_to_string(site.servers[0].data_dir().join("access-policy.json"));
    assert!(saved.unwrap().contains("\"mode\": \"off\""));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_in_the_mode_off_takes_a_policy_only_from_a_node() {
    let site = Site::start(1, "").await;

    let pd = PdClient::new(site.channel(ROOT, site.pd_address(0)));
    let offer = json!({
        "cluster-id": request_header(&pd).cluster_id,
        "policy": {
            "revision": i64::MAX,
            "mode": "enforce",
            "grants": [{"name": "guest", "role": "admin"}],
        },
    });

    for (sender, is_taken) in [("guest", false), ("node", true)] {
        let channel = site.channel(sender, site.servers[0].client_address());
        let method = bytes_rpc::method(MethodType::Unary, "/cluster_control.Access/Exchange");
        let client = grpcio::Client::new(channel);
        let message = offer.to_string().into_bytes();
        client
            .unary_call(&method, &message, CallOption::default())
            .unwrap();

        assert_eq!(is_read_denied(&site, 0, "app"), is_taken, "{sender}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_joins_a_cluster_that_enforces_roles() {
    let mut site = Site::enforcing(1, &["app write --prefix a/"]).await;
    site.run("app", "txn put a/1 before");

    for number in 1..3 {
        site.add(site.server("node", "")).await;
        assert!(is_read_denied(&site, number, "guest"));
    }
    site.until_replicated().await;

    site.servers[0].stop().await.unwrap();
    assert_eq!(site.run("app", "txn get a/1"), "before\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_that_founds_itself_enforces_roles() {
    let mut site = Site::new();
    let server = site.server("node", "").start().await.unwrap();
    site.servers.push(server);

    assert!(is_read_denied(&site, 0, "guest"));
    site.fails("guest", "access grant guest admin", DENIED);
    site.run("admin", "txn put key value");
}

#[tokio::test]
async fn roles_need_tls() {
    let mut server = TikvServer::start().await.unwrap();

    let output = ctl(&server.pd_endpoints(), "access mode audit");

    let said = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && said.contains("roles need TLS"),
        "{output:?}"
    );
    server.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_that_has_missed_a_revocation_applies_it_before_it_serves() {
    let mut site = Site::enforcing(3, &["app read"]).await;
    assert!(!is_read_denied(&site, 2, "app"));

    site.servers[2].stop().await.unwrap();
    let revoked = site.ctl(ROOT, "access revoke app");
    assert_eq!(revoked.status.code(), Some(3), "{revoked:?}");

    let address = site.servers[2].client_address().to_string();
    assert!(
        String::from_utf8_lossy(&revoked.stdout).contains(&address),
        "{revoked:?}"
    );

    site.servers[2].restart().await.unwrap();
    assert!(is_read_denied(&site, 2, "app"));

    // Without a quorum, PD serves nothing.
    site.servers[0].kill().unwrap();
    site.servers[1].kill().unwrap();
    assert!(is_read_denied(&site, 2, "app"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revocation_ends_the_streams_to_pd() {
    let site = Site::enforcing(2, &["ticdc feed"]).await;

    let mut request = WatchRequest::default();
    request
        .mut_create_request()
        .set_key(b"/tidb/cdc/owner".to_vec());

    // Through the leader, and through a follower.
    let mut streams = Vec::new();
    for server in 0..2 {
        let client = WatchClient::new(site.channel("ticdc", site.pd_address(server)));
        let (mut requests, mut responses) = client.watch().unwrap();
        requests
            .send((request.clone(), WriteFlags::default()))
            .await
            .unwrap();

        assert!(!responses.next().await.unwrap().unwrap().canceled);
        streams.push((client, requests, responses));
    }

    site.run(ROOT, "access revoke ticdc");
    for (_, _, responses) in &mut streams {
        let end = tokio::time::timeout(time_limit(TIMEOUT), responses.next())
            .await
            .unwrap();
        assert!(matches!(end, Some(Err(_))), "{end:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standalone_pd_gets_the_policy_back_after_it_has_lost_it() {
    let mut site = Site::new();
    let [ca, cert, key] = site.files("node").map(|path| path.display().to_string());
    let flags = ["--cacert", &ca, "--cert", &cert, "--key", &key];
    let mut pd = PdServer::start_with(flags.map(str::to_owned).to_vec())
        .await
        .unwrap();

    // An old copy of PD's directory has the cluster in the mode `off`.
    let store = site.server("node", "");
    site.add(store.pd_endpoints(pd.address().to_string())).await;
    pd.kill().unwrap();
    let old_copy = site.dir.path().join("old-copy");
    copy_directory(&pd.data_dir(), &old_copy);
    pd.restart().await.unwrap();

    site.enforce(&["app read"]);
    pd.kill().unwrap();
    fs::remove_dir_all(pd.data_dir()).unwrap();
    fs::rename(old_copy, pd.data_dir()).unwrap();
    assert!(is_read_denied(&site, 0, "guest"));

    // PD asks the running store before it serves.
    let second_copy = site.dir.path().join("second-copy");
    copy_directory(&pd.data_dir(), &second_copy);
    pd.restart().await.unwrap();
    site.fails("guest", "access list", DENIED);

    pd.kill().unwrap();
    fs::remove_dir_all(pd.data_dir()).unwrap();
    fs::rename(second_copy, pd.data_dir()).unwrap();

    // A change of the old policy would get the latest revision.
    site.servers[0].kill().unwrap();
    pd.restart().await.unwrap();
    site.fails("guest", "access grant guest read", "no store responds");

    site.servers[0].restart().await.unwrap();
    assert!(is_read_denied(&site, 0, "guest"));
    let is_back = || {
        site.ctl(ROOT, "access list")
            .stdout
            .starts_with(b"mode: enforce")
    };
    eventually("PD has the policy again", is_back).await;
    site.fails("app", "access list", DENIED);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_copy_of_pd_does_not_serve_a_revoked_admin() {
    let mut site = Site::new();
    let [ca, cert, key] = site.files("node").map(|path| path.display().to_string());
    let flags = ["--cacert", &ca, "--cert", &cert, "--key", &key];
    let mut pd = PdServer::start_with(flags.map(str::to_owned).to_vec())
        .await
        .unwrap();

    let store = site.server("node", "");
    site.add(store.pd_endpoints(pd.address().to_string())).await;
    site.enforce(&["app admin"]);

    pd.kill().unwrap();
    let old_copy = site.dir.path().join("old-copy");
    copy_directory(&pd.data_dir(), &old_copy);
    pd.restart().await.unwrap();
    site.run(ROOT, "access revoke app");

    site.servers[0].kill().unwrap();
    pd.kill().unwrap();
    fs::remove_dir_all(pd.data_dir()).unwrap();
    fs::rename(old_copy, pd.data_dir()).unwrap();
    pd.restart().await.unwrap();

    site.fails("app", "access list", "no store responds");

    // The command exits with 3, because the store has not confirmed the policy.
    let for_node = site.ctl("node", "access list");
    assert!(for_node.stdout.starts_with(b"mode: enforce"));

    let etcd = KvClient::new(site.channel("app", pd.address()));
    let mut request = RangeRequest::default();
    request.set_key(b"/tidb/cdc/owner".to_vec());
    let error = etcd.range(&request).unwrap_err().to_string();
    assert!(error.contains("no store responds"), "{error}");

    site.servers[0].restart().await.unwrap();
    site.fails("app", "access list", DENIED);
}

#[tokio::test]
async fn raft_stream_of_a_client_ends_with_enforce() {
    // A PD member serves Raft only in a group.
    let site = Site::start(3, "").await;
    let pd = PdClient::new(site.channel("guest", site.pd_address(0)));
    let members = pd.get_members(&Default::default()).unwrap();
    let peer_url = &members.get_leader().get_peer_urls()[0];
    let (_scheme, pd_peer_address) = peer_url.split_once("://").unwrap();

    let mut streams = Vec::new();
    for address in [
        site.servers[0].client_address(),
        pd_peer_address.parse().unwrap(),
    ] {
        let client = TikvClient::new(site.channel("guest", address));
        let (mut batches, done) = client.batch_raft().unwrap();

        let empty_batch = (Default::default(), WriteFlags::default());
        batches.send(empty_batch).await.unwrap();
        streams.push((client, batches, done));
    }

    site.enforce(&[]);
    for (_, _, done) in &mut streams {
        let ended = tokio::time::timeout(time_limit(TIMEOUT), done).await;
        let error = ended.expect("the stream has stayed open").unwrap_err();

        assert!(!error.to_string().contains("UNIMPLEMENTED"), "{error}");
    }
}

#[tokio::test]
async fn server_without_a_policy_shows_and_changes_settings_only_for_a_node() {
    let site = Site::new();
    let home = site.dir.path();
    let status = free_address();

    let config = home.join("joining.toml");
    fs::write(&config, site.security("node")).unwrap();

    // No PD responds there.
    let arguments = [
        format!("--pd-endpoints={}", free_address()),
        format!("--addr={}", free_address()),
        format!("--status-addr={status}"),
        format!("--config={}", config.display()),
        format!("--data-dir={}", home.join("data").display()),
    ];
    let program = binaries::tikv_server().unwrap();
    let _server = Process::spawn("tikv-server", &program, &arguments, &home.join("log")).unwrap();
    eventually("the status port", || {
        std::net::TcpStream::connect(status).is_ok()
    })
    .await;

    for (name, expected) in [("guest", 403), ("node", 200)] {
        let trust = site.trust(name);
        let setting = br#"{"log.level": "warn"}"#;

        let response = trust
            .request(status, "POST", "/config", setting)
            .await
            .unwrap();
        assert_eq!(response.status, expected, "{name}: {}", response.body);

        let is_saved = fs::read_to_string(&config).unwrap().contains("warn");
        assert_eq!(is_saved, expected == 200, "{name}");

        let shown = trust.get(status, "/config").await.unwrap();
        assert_eq!(shown.status, expected, "{name}: {}", shown.body);
    }
}

#[tokio::test]
async fn empty_pd_is_forced_into_a_cluster_only_by_an_admin() {
    let site = Site::new();
    let home = site.dir.path();
    let address = free_address();
    let [ca, cert, key] = site.files("node");

    let arguments = [
        "--wait-for-init".to_owned(),
        format!("--client-urls=https://{address}"),
        format!("--peer-urls=https://{}", free_address()),
        format!("--data-dir={}", home.join("data").display()),
        format!("--cacert={}", ca.display()),
        format!("--cert={}", cert.display()),
        format!("--key={}", key.display()),
    ];
    let program = binaries::pd_server().unwrap();
    let _server = Process::spawn("pd-server", &program, &arguments, &home.join("log")).unwrap();
    eventually("the client port", || {
        std::net::TcpStream::connect(address).is_ok()
    })
    .await;

    // The body is incomplete, so a request that is admitted changes nothing either.
    let path = "/pd/api/v1/admin/unsafe/force-new-cluster";
    for (name, expected) in [("guest", 403), ("admin", 400), ("node", 400)] {
        let trust = site.trust(name);

        let response = trust.request(address, "POST", path, b"{}").await.unwrap();
        assert_eq!(response.status, expected, "{name}: {}", response.body);
    }
}
