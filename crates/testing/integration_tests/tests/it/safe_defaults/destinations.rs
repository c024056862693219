//! The destinations of backups and logs: their owner, their access, their retention and their
//! secrets.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use client::TimeStamp;
use futures::TryStreamExt as _;
use kvproto::brpb::{BackupClient, BackupRequest, BackupResponse};
use serde_json::json;
use tempfile::TempDir;
use test_cluster::{PdServer, TikvServer, pd_api};
use test_tools::object_server::ObjectServer;

use crate::bulk::store::files_below;
use crate::change_feed::{commit, connect};
use crate::failures::{ctl, ctl_succeeds, eventually, text};
use crate::wire::channel;

const FREQUENT_FLUSHES: &str = "[log-backup]\nmax-flush-interval = '1s'\n";

#[tokio::test]
async fn only_one_of_two_racing_backups_succeeds() {
    let server = TikvServer::start().await.unwrap();
    commit(&connect(&server).await, &[("a/1", "v"), ("b/1", "v")]).await;

    let home = TempDir::new().unwrap();
    let destination = home.path().join("backup").display().to_string();

    let backups = ["a/", "b/"].map(|prefix| {
        let endpoints = server.pd_endpoints();
        let words = format!("backup {destination} --prefix {prefix}");

        tokio::task::spawn_blocking(move || ctl(&endpoints, &words))
    });

    let mut successes = 0;
    for backup in backups {
        let output = backup.await.unwrap();
        successes += usize::from(output.status.success());
    }
    assert_eq!(successes, 1);

    ctl_succeeds(
        &server.pd_endpoints(),
        &format!("backup verify {destination}"),
    );
}

/// Commits a key, and asks the store to back it up, as any client could.
async fn back_up_to(server: &TikvServer, directory: &TempDir) -> Vec<BackupResponse> {
    let client = connect(server).await;
    commit(&client, &[("k", "v")]).await;
    let ts = client.timestamp().await.unwrap();

    let mut request = BackupRequest::default();
    request.set_end_version(ts.into_inner());
    request.mut_storage_backend().mut_local().path = directory.path().display().to_string();

    let store = BackupClient::new(channel(&server.client_address().to_string()));
    store.backup(&request).unwrap().try_collect().await.unwrap()
}

async fn assert_store_refuses_a_new_directory(server: &TikvServer) {
    let directory = TempDir::new().unwrap();
    let responses = back_up_to(server, &directory).await;

    let rejection = responses[0].get_error().get_msg();
    assert!(rejection.contains("backup.allowed-storage"), "{rejection}");
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn store_writes_a_backup_only_to_an_allowed_place() {
    // The server takes every host name but `localhost` for one beyond loopback. This one resolves
    // to 127.0.0.1, so the test opens no port to the network.
    const BEYOND_LOOPBACK: &str = "security.insecure = true\napi.addr = '127.1:0'";

    // Without a list, such a store allows no place. Its own PD would wait for `tikv-ctl init`.
    let pd = PdServer::start().await.unwrap();
    let builder = TikvServer::builder().pd_endpoints(pd.address().to_string());
    let by_default = builder.config(BEYOND_LOOPBACK).start().await.unwrap();
    assert_store_refuses_a_new_directory(&by_default).await;

    let allowed = TempDir::new().unwrap();
    let config = format!("[backup]\nallowed-storage = [{:?}]", allowed.path());
    let with_list = TikvServer::builder().config(&config).start().await.unwrap();
    assert_store_refuses_a_new_directory(&with_list).await;

    let responses = back_up_to(&with_list, &allowed).await;
    assert!(!files_below(allowed.path()).is_empty(), "{responses:?}");
}

#[tokio::test]
async fn log_in_a_shared_directory_is_open_only_to_its_group() {
    const GROUP_MAY_READ: u32 = 0o040;
    const OTHER_BITS: u32 = 0o007;

    let mut server = TikvServer::start().await.unwrap();
    commit(&connect(&server).await, &[("k", "v")]).await;

    let shared = TempDir::new().unwrap();
    fs::set_permissions(shared.path(), fs::Permissions::from_mode(0o775)).unwrap();
    let destination = shared.path().join("log");

    let endpoints = server.pd_endpoints();
    ctl_succeeds(&endpoints, &format!("log start {}", destination.display()));
    ctl_succeeds(&endpoints, "log stop");
    server.stop().await.unwrap();

    // The stop may have cut a write short.
    let mut files = files_below(&destination);
    files.retain(|file| {
        !file
            .file_name()
            .unwrap()
            .to_string_lossy()
            .starts_with(".tmp")
    });

    for file in files {
        let mode = fs::metadata(&file).unwrap().permissions().mode();

        assert_eq!(
            mode & (GROUP_MAY_READ | OTHER_BITS),
            GROUP_MAY_READ,
            "{file:?}"
        );
    }
}

/// Returns the directories of the bases of a log, the oldest first.
fn bases_in(log: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(log.join("base")).unwrap();

    let mut bases = Vec::from_iter(entries.map(|entry| entry.unwrap().path()));
    bases.sort();
    bases
}

#[tokio::test]
async fn jump_of_the_timestamps_deletes_no_base() {
    const MONTH_MS: u64 = 30 * 24 * 60 * 60 * 1000;

    let builder = TikvServer::builder().one_region().config(FREQUENT_FLUSHES);
    let server = builder.start().await.unwrap();
    let client = connect(&server).await;

    let home = TempDir::new().unwrap();
    let log = home.path().join("log");
    let start = format!("log start {} --retention 7d", log.display());

    ctl_succeeds(&server.pd_endpoints(), &start);
    let changed_at = commit(&client, &[("k", "v")]).await;
    ctl_succeeds(&server.pd_endpoints(), &start);
    let earlier_bases = bases_in(&log);

    let ahead = TimeStamp::compose(changed_at.physical() + MONTH_MS, 0);
    let reset = json!({"tso": ahead.into_inner().to_string(), "force-use-larger": true});
    pd_api::post(server.pd_address(), "admin/reset-ts", &reset)
        .await
        .unwrap();

    // The daily base seems overdue now. The store decides on a truncation before it begins that.
    eventually("the store takes a base", || {
        bases_in(&log).last() > earlier_bases.last()
    })
    .await;

    for base in earlier_bases {
        assert!(base.join("backupmeta").exists(), "{base:?}");
    }
}

#[test]
fn secret_in_the_arguments_is_refused_before_any_request() {
    let storage = ObjectServer::start();
    let endpoint = storage.endpoint();
    let url = format!("s3://bucket/b?endpoint={endpoint}&access-key=a&secret-access-key=hunter2");

    // The command needs no cluster, so the address of the mock stands in for PD's.
    let pd_endpoints = [endpoint.replace("http://", "")];
    let output = text(&ctl(&pd_endpoints, &format!("backup verify {url}")));

    assert!(output.contains("secret-access-key-file=PATH"), "{output}");
    assert!(!output.contains("hunter2"), "{output}");
    assert!(storage.take_requests().is_empty());
}
