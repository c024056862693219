//! An encrypted cluster writes no user data in plain text: not on a new server, in a backup or in
//! its logs. A rotation of its master key leaves no store behind.

use std::fs;
use std::process::Output;

use cluster_control::log_task::TaskName;
use futures::TryStreamExt as _;
use kvproto::brpb::{BackupClient, BackupRequest, BackupResponse};
use kvproto::etcdserverpb::{KvClient, PutRequest};
use serde_json::Value;
use test_cluster::{PdServer, TikvServer};

use crate::clients;
use crate::encryption::{SECRET, Site, image};
use crate::failures::{eventually, text};
use crate::wire::channel;

const NEEDS_KEY: &str = "a backup or a log without a key";

#[track_caller]
fn assert_failed_with(output: &Output, words: &str) {
    let printed = String::from_utf8_lossy(&output.stderr);

    assert!(!output.status.success(), "{output:?}");
    assert!(printed.contains(words), "{printed}");
}

/// Returns the status of the encryption of each store, and then of each `pd-server`.
fn servers(site: &Site, pd: &str) -> Vec<Value> {
    let printed = site.run(pd, &["--json", "encryption", "status"]);

    serde_json::from_str(&printed).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_store_cannot_join() {
    let site = Site::with_master_key();
    let first = site.server("master.key").start().await.unwrap();

    let plain = TikvServer::builder().join(&first).start().await;
    let error = format!("{:#}", plain.map(drop).unwrap_err());

    assert!(error.contains("the cluster is encrypted"), "{error}");
    assert_eq!(servers(&site, &first.pd_endpoints()[0]).len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_pd_server_cannot_join() {
    let site = Site::with_master_key();
    let first = site.server("master.key").start().await.unwrap();

    let arguments = vec![
        "--name=plain".to_owned(),
        "--peer-urls=http://127.0.0.1:0".to_owned(),
        format!("--join=http://{}", first.pd_address()),
    ];

    // It may listen for a moment.
    let log = match PdServer::start_with(arguments).await {
        Ok(mut plain) => plain.failure().await.unwrap(),
        Err(error) => format!("{error:#}"),
    };
    assert!(log.contains("the cluster is encrypted"), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_start_and_rewrite_fail_while_a_pd_server_is_plain() {
    const IS_PLAIN: &str = "stores user keys, and the key and the credentials of a log backup";

    let site = Site::with_master_key();
    site.run("", &["encryption", "create-key", "backup.key"]);

    let config = site.path().join("pd.toml");
    fs::write(&config, "").unwrap();
    let arguments = vec!["--config".to_owned(), config.display().to_string()];
    let mut pd_server = PdServer::start_with(arguments).await.unwrap();
    let pd = pd_server.address().to_string();

    let builder = site
        .server("master.key")
        .config("[log-backup]\nmax-flush-interval = '1s'");
    let _store = builder.pd_endpoints(&pd).start().await.unwrap();

    let destination = site.path().join("log");
    let path = destination.to_str().unwrap();
    let start = ["log", "start", path, "--key-file", "backup.key"];
    let rewrite = ["encryption", "rewrite"];

    assert_failed_with(&site.ctl(&pd, &start), IS_PLAIN);
    assert!(!destination.exists());
    assert_failed_with(&site.ctl(&pd, &rewrite), IS_PLAIN);

    // BR writes its task itself, so PD must refuse too.
    let mut put_task = PutRequest::default();
    put_task.set_key(TaskName("of-br".to_owned()).info());

    let error = KvClient::new(channel(&pd)).put(&put_task).unwrap_err();
    assert!(error.to_string().contains(IS_PLAIN), "{error}");

    // The only store precedes the `pd-server`.
    assert_eq!(servers(&site, &pd)[1]["protection"], "plain");

    let by_choice = "security.encryption.allow-plaintext-data = true".to_owned();
    for (settings, protection) in [
        (by_choice, "plain-by-choice"),
        (site.config("master.key"), "encrypted"),
    ] {
        pd_server.stop().await.unwrap();
        fs::write(&config, settings).unwrap();
        pd_server.restart().await.unwrap();

        assert_eq!(servers(&site, &pd)[1]["protection"], protection);
        site.run(&pd, &rewrite);
    }

    site.run(&pd, &start);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_and_log_need_a_key() {
    let site = Site::with_master_key();
    let destination = site.path().join("backups");
    let allowed = format!("[backup]\nallowed-storage = [{destination:?}]");

    let builder = site.server("master.key").config(&allowed);
    let server = builder.start().await.unwrap();
    let pd = server.pd_endpoints().remove(0);
    let raw = clients::raw(&server).await;
    raw.put("key".to_owned(), SECRET).await.unwrap();

    let path = destination.to_str().unwrap();
    assert_failed_with(&site.ctl(&pd, &["backup", path]), NEEDS_KEY);
    assert_failed_with(&site.ctl(&pd, &["log", "start", path]), NEEDS_KEY);
    assert!(!destination.exists());

    // BR sends its requests to the stores without such a check.
    let mut request = BackupRequest::default();
    request.set_is_raw_kv(true);
    request.mut_storage_backend().mut_local().path = path.to_owned();

    let store = BackupClient::new(channel(&server.client_address().to_string()));
    let responses = store.backup(&request).unwrap();
    let responses: Vec<BackupResponse> = responses.try_collect().await.unwrap();

    let rejection = responses[0].get_error().get_msg();
    assert!(rejection.contains(NEEDS_KEY), "{responses:?}");
    assert!(image(&destination).is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_pauses_a_running_log_without_a_key() {
    let site = Site::with_master_key();
    let builder = site
        .server("master.key")
        .config("allow-plaintext-backups = true")
        .config("[log-backup]\nmax-flush-interval = '1s'");
    let mut server = builder.start().await.unwrap();

    let destination = site.path().join("log");
    let pd = server.pd_endpoints().remove(0);
    site.run(&pd, &["log", "start", destination.to_str().unwrap()]);

    // The task now reaches the store as one of BR does, without the check of `tikv-ctl`.
    server.stop().await.unwrap();
    let config = fs::read_to_string(server.config_file()).unwrap();
    let strict = config.replace(
        "allow-plaintext-backups = true",
        "allow-plaintext-backups = false",
    );
    fs::write(server.config_file(), strict).unwrap();
    server.restart().await.unwrap();

    let pd = server.pd_endpoints().remove(0);
    eventually("the log is paused for the lack of a key", || {
        let status = text(&site.ctl(&pd, &["log", "status"]));
        status.contains("paused") && status.contains(NEEDS_KEY)
    })
    .await;

    // The command itself refuses, and does not leave that to a store, which may be down.
    let resumed = site.ctl(&pd, &["log", "resume"]);
    assert_failed_with(&resumed, "tikv-ctl: the cluster is encrypted");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_show_no_key_and_no_value() {
    let site = Site::with_master_key();
    let builder = TikvServer::builder()
        .config("slow-log-threshold = '0s'\nlog.level = 'debug'")
        .config(&site.config("master.key"));
    let mut server = builder.start().await.unwrap();

    let raw = clients::raw(&server).await;
    raw.put(SECRET.to_owned(), SECRET).await.unwrap();
    server.stop().await.unwrap();

    let log = server.log();
    assert!(log.contains("[request=raw_put]"), "{log}");

    // The slow log has only the first bytes of a key.
    let prefix = &SECRET[..8];
    for form in [prefix.to_owned(), hex::encode_upper(prefix)] {
        assert_eq!(log.lines().find(|line| line.contains(&form)), None);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotation_fails_while_a_store_keeps_the_old_master_key() {
    let site = Site::with_master_key();
    let first = site.server("master.key").start().await.unwrap();
    let second = site.server("master.key").join(&first);
    let second = second.start().await.unwrap();
    let pd = first.pd_endpoints().remove(0);

    site.run("", &["encryption", "create-key", "next.key"]);
    fs::write(first.config_file(), site.config("next.key")).unwrap();

    // The second attempt replaces no key, and must fail as well.
    for _ in 0..2 {
        let output = site.ctl(&pd, &["encryption", "rotate"]);
        assert_failed_with(&output, "keeps its old master key");
    }
    let before = servers(&site, &pd);
    assert_ne!(before[0]["master-key"], before[1]["master-key"]);

    fs::write(second.config_file(), site.config("next.key")).unwrap();
    site.run(&pd, &["encryption", "rotate"]);

    for store in servers(&site, &pd) {
        assert_eq!(store["master-key"], before[0]["master-key"]);
    }
}
