//! Clients and tools with their least roles, and `playground --secure`.

use std::path::Path;
use std::process::Command;

use client::{Error, KeySpan, WatchEvent, WatchOptions};
use futures::StreamExt as _;
use serde_json::Value;
use tempfile::TempDir;
use test_cluster::{Process, binaries, ports_in_a_row};
use test_tools::tier::time_limit;
use tikv_client::{RawClient, TransactionClient};

use super::site::{ROOT, Site, TIMEOUT};
use crate::change_feed::API_V2;
use crate::change_feed::watch::{next_changes, open_watch};
use crate::clients;
use crate::failures::text;
use crate::operations::site::{ctl_command, output_of};
use crate::playground::wait_for_line;

const DENIED: &str = "permission denied";
/// The last two are those of TiDB.
const PLAYGROUND_PORTS: usize = 29;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_transaction_writes_none_of_its_keys() {
    let site = Site::enforcing(1, &["app write --prefix a/"]).await;
    let app = site.client("app").await;

    let mut straddling = app.begin().await.unwrap();
    straddling.put("a/1", "lost").await.unwrap();
    straddling.put("b/1", "lost").await.unwrap();
    let error = straddling.commit().await.unwrap_err();
    assert!(
        matches!(&error, Error::Rejected(rejection) if rejection.message().contains(DENIED)),
        "{error:?}"
    );

    // With one key, the prewrite would have been the commit.
    let mut single = app.begin().await.unwrap();
    single.put("b/1", "lost").await.unwrap();
    let error = single.commit().await.unwrap_err();
    assert!(matches!(error, Error::Rejected(_)), "{error:?}");

    let config = site.published_config("app");
    let published = TransactionClient::new_with_config(site.pd_endpoints(), config);
    let published = published.await.unwrap();
    clients::write(&published, &[("a/2", "kept")]).await;

    let mut outside = clients::begin(&published).await;
    outside.put("b/2".to_owned(), "lost").await.unwrap();
    let error = outside.commit().await.unwrap_err();
    assert!(format!("{error:?}").contains(DENIED), "{error:?}");

    assert_eq!(site.run(ROOT, "txn scan a z"), "a/2\tkept\n(1 found)\n");
    site.fails(
        "app",
        "txn scan a/",
        "a scan must end within the granted prefix",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keyspace_grant_covers_both_kinds_of_its_keys() {
    let site = Site::start(1, API_V2).await;
    let body = br#"{"name": "shop"}"#;
    let trust = site.trust(ROOT);
    let created = trust.request(site.pd_address(0), "POST", "/pd/api/v2/keyspaces", body);
    assert_eq!(created.await.unwrap().status, 200);

    site.enforce(&["app write --keyspace shop", "saver backup --keyspace shop"]);
    site.fails(
        ROOT,
        "access grant app read --keyspace shpo",
        "does not exist",
    );

    for kind in ["txn", "raw"] {
        site.run("app", &format!("--keyspace shop {kind} put k v"));
        assert_eq!(
            site.run("app", &format!("--keyspace shop {kind} scan a")),
            "k\tv\n(1 found)\n"
        );
        site.fails("app", &format!("--keyspace DEFAULT {kind} get k"), DENIED);
    }

    let config = site.published_config("app").with_keyspace("shop");
    let published = RawClient::new_with_config(site.pd_endpoints(), config)
        .await
        .unwrap();
    assert_eq!(published.scan(.., 10).await.unwrap().len(), 1);

    site.run("saver", "--keyspace shop backup of-shop");
    site.fails("saver", "--keyspace DEFAULT backup of-default", DENIED);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_tools_work_with_their_least_roles() {
    let site = Site::enforcing(1, &["saver backup", "reports read", "grafana monitor"]).await;
    site.fails(
        ROOT,
        "access grant app read --keyspace DEFAULT",
        "api-version = 2",
    );
    site.run(ROOT, "txn put k v");

    // One server is always at risk, but its cluster is not down.
    let status = site.ctl("grafana", "--json status");
    let status: Value = serde_json::from_slice(&status.stdout).unwrap();
    assert_ne!(status["verdict"], "down", "{status}");
    site.fails("grafana", "txn get k", DENIED);

    // A rejection is no verdict.
    site.fails("reports", "status", DENIED);

    site.run("saver", "export pairs.csv");
    site.fails("reports", "backup by-reader", DENIED);

    site.run("saver", "backup saved");
    site.run(ROOT, "txn delete k");
    site.fails("saver", "restore saved --overwrite", DENIED);
    site.run(ROOT, "restore saved --overwrite");
    assert_eq!(site.run("reports", "txn get k"), "v\n");

    let by_stores = site.dir.path().join("by-stores");
    site.fails(
        "saver",
        &format!("log start {}", by_stores.display()),
        "backup.allowed-storage",
    );
    assert!(!site.run(ROOT, "gc").contains("pause_safepoint"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_role_on_a_prefix_backs_up_only_that() {
    let site = Site::enforcing(1, &["saver backup --prefix a/"]).await;
    site.run(ROOT, "txn put a/1 v");
    site.run(ROOT, "txn put b/1 v");

    site.fails("saver", "backup other --txn --prefix b/", DENIED);
    assert!(!site.run(ROOT, "gc").contains("tikv-ctl-backup"));
    site.fails("saver", "backup both --prefix a/", "pass --txn or --raw");

    site.run("saver", "backup saved --txn --prefix a/");
    site.run(ROOT, "txn delete a/1");
    site.run(ROOT, "restore saved --overwrite");
    assert_eq!(site.run(ROOT, "txn get a/1"), "v\n");
}

/// Starts a server that may write backups only to the returned directory.
async fn start_with_storage() -> (TempDir, Site) {
    let storage = tempfile::tempdir().unwrap();
    let allowed = format!("[backup]\nallowed-storage = [{:?}]", storage.path());
    (storage, Site::start(1, &allowed).await)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_backup_works_with_the_role_backup() {
    let (storage, mut site) = start_with_storage().await;
    site.enforce(&["saver backup", "scoped backup --prefix a/"]);
    site.run(ROOT, "txn put k v");

    let destination = storage.path().join("log").display().to_string();
    site.fails("scoped", &format!("log start {destination}"), DENIED);
    site.run("saver", &format!("log start {destination}"));
    site.fails("scoped", "log stop", DENIED);

    site.run("saver", "log status");
    site.run("saver", "log stop");

    // In the mode `audit`, any such line would make the operator grant more than is needed.
    site.servers[0].stop().await.unwrap();
    let log = site.servers[0].log();
    let mut rejections = log.lines().filter(|line| line.contains("call rejected"));
    assert_eq!(rejections.find(|line| !line.contains("=scoped]")), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_outside_the_allowed_storage_fails_and_leaves_no_task() {
    let (storage, site) = start_with_storage().await;
    site.enforce(&["saver backup"]);

    site.fails("saver", "log start elsewhere", "backup.allowed-storage");

    let destination = storage.path().join("log").display().to_string();
    site.run("saver", &format!("log start {destination}"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revocation_ends_an_open_watch() {
    let site = Site::enforcing(1, &["cache feed --prefix a/"]).await;
    let cache = site.client("cache").await;

    // The stores check a span when the watch subscribes to it.
    let mut outside = open_watch(&cache, KeySpan::prefix("a"), WatchOptions::now()).await;
    let error = outside.next().await.unwrap().unwrap_err();
    assert!(error.to_string().contains(DENIED), "{error}");

    let mut inside = open_watch(&cache, KeySpan::prefix("a/"), WatchOptions::now()).await;
    site.run(ROOT, "txn put a/1 seen");
    next_changes(&mut inside).await;

    site.run(ROOT, "access revoke cache");
    site.run(ROOT, "txn put a/2 secret");

    let until_error = async {
        loop {
            match inside.next().await.unwrap() {
                Ok(event) => assert!(!matches!(event, WatchEvent::Changes { .. }), "{event:?}"),
                Err(error) => return error,
            }
        }
    };
    let error = tokio::time::timeout(time_limit(TIMEOUT), until_error)
        .await
        .unwrap();
    assert!(error.to_string().contains(DENIED), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn br_backs_up_with_the_role_backup() {
    let Some(br) = test_tools::skip::program("BR") else {
        return;
    };
    let (storage, site) = start_with_storage().await;
    site.enforce(&["saver backup"]);
    site.run(ROOT, "txn put k v");

    let run_br = |name, action| {
        let [ca, cert, key] = site.files(name);

        let mut command = Command::new(&br);
        command.args([action, "txn", "--pd", &site.pd_endpoints()[0]]);
        command
            .arg("--ca")
            .arg(ca)
            .arg("--cert")
            .arg(cert)
            .arg("--key")
            .arg(key);
        command.arg(format!("--storage=local://{}", storage.path().display()));
        command
            .arg("--log-file")
            .arg(site.dir.path().join("br.log"));

        output_of(&mut command);
    };

    run_br("saver", "backup");
    site.run(ROOT, "unsafe-destroy-range a z --yes");
    run_br(ROOT, "restore");
    assert_eq!(site.run(ROOT, "txn get k"), "v\n");
}

/// Returns a secure playground once it is ready, and its description. It logs to `home`.
async fn start_playground(home: &Path, tidb: Option<&Path>) -> (Process, Value) {
    let mut command = Command::new(binaries::tikv_ctl().unwrap());
    command.args(["playground", "--secure", "--json", "--first-port"]);
    command.arg(ports_in_a_row(PLAYGROUND_PORTS).to_string());
    if let Some(program) = tidb {
        command.arg("--tidb").arg(program);
    }

    let log = home.join("log");
    let mut playground = Process::spawn_command("the playground", command, &log).unwrap();

    let cluster = wait_for_line(&mut playground, |line| line.starts_with('{')).await;
    (playground, serde_json::from_str(&cluster).unwrap())
}

async fn stop_playground(mut playground: Process) {
    playground.terminate().unwrap();

    let status = playground.wait(time_limit(TIMEOUT)).await.unwrap();
    assert!(status.success(), "{status}");
}

/// TiDB is ready only after it has run the DDL of its system tables.
#[tokio::test]
async fn tidb_starts_in_a_secure_playground() {
    let Some(tidb) = test_tools::skip::program("TIDB_SERVER") else {
        return;
    };
    let home = tempfile::tempdir().unwrap();

    let (playground, cluster) = start_playground(home.path(), Some(&tidb)).await;

    for server in cluster["servers"].as_array().unwrap() {
        let log = std::fs::read_to_string(server["log"].as_str().unwrap()).unwrap();
        assert_eq!(
            log.lines().find(|line| line.contains("call rejected")),
            None
        );
    }

    stop_playground(playground).await;
}

#[tokio::test]
async fn secure_playground_has_tls_roles_and_encryption() {
    let home = tempfile::tempdir().unwrap();
    let (playground, cluster) = start_playground(home.path(), None).await;

    let run = |name: &str, words: &str| {
        let flags = format!("--ca-path ca.pem --cert-path {name}.pem --key-path {name}-key.pem");

        let words = format!("--timeout 30s {flags} {words}");
        let mut command = ctl_command(cluster["pd"].as_str().unwrap(), &words);
        command.current_dir(Path::new(cluster["data_dir"].as_str().unwrap()).join("certs"));

        text(&command.output().unwrap())
    };

    let put = run("app", "txn put hello world");
    assert_eq!(run("app", "txn get hello"), "world\n", "{put}");

    let mode_change = run("app", "access mode off");
    assert!(mode_change.contains(DENIED), "{mode_change}");

    let encryption = run("admin", "--json encryption status");
    assert_eq!(
        encryption.matches("\"is-enabled\":true").count(),
        3,
        "{encryption}"
    );

    stop_playground(playground).await;
}
