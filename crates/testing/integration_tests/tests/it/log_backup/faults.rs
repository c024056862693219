//! A log beside a storage that fails or hangs, a store that dies, and GC.

use std::sync::mpsc;

use client::TimeStamp;
use kvproto::pdpb::{PdClient, UpdateServiceGCSafePointRequest};
use test_cluster::{TikvServer, until};
use test_tools::object_server::{ObjectServer, Response};

use super::{Source, is_collected, run};
use crate::catch_up::metric;
use crate::change_feed::{commit, request_header};
use crate::failures::eventually;
use crate::operations::backup_storage::SECRET_FILE;

/// Starts a server whose destination is in `storage`.
async fn source_on(storage: &ObjectServer, config: &str) -> Source {
    let mut source = Source::start(config).await;
    let endpoint = storage.endpoint();
    source.destination = format!(
        "s3://bucket/log?endpoint={endpoint}&access-key=user&secret-access-key-file={SECRET_FILE}"
    );
    source
}

pub(super) async fn start_on(storage: &ObjectServer, config: &str) -> Source {
    let source = source_on(storage, config).await;

    source.run("log start DEST");
    source
}

#[tokio::test]
async fn start_gives_up_soon_if_the_store_may_not_write() {
    let storage = ObjectServer::start();
    let source = source_on(&storage, "").await;

    // Only a store writes the start of a chain.
    let (denial_sender, denials) = mpsc::channel();
    storage.set_fault(move |request| {
        if request.method != "PUT" || !request.path.ends_with(".start") {
            return None;
        }

        denial_sender.send(()).unwrap();
        Some(Response::error(403, "AccessDenied"))
    });

    let error = source.fail("log start DEST");
    assert!(error.contains("PermissionDenied"), "{error}");
    assert_eq!(denials.try_iter().count(), 2);
}

#[tokio::test]
async fn failed_upload_is_repeated_and_the_checkpoint_waits_for_it() {
    let storage = ObjectServer::start();
    let mut source = start_on(&storage, "").await;

    // The data gets through, but not the metadata that names it.
    storage.set_fault(|request| {
        let is_metadata = request.method == "PUT" && request.path.ends_with(".meta");
        is_metadata.then(|| Response::error(403, "AccessDenied"))
    });
    let first = commit(&source.client, &[("first", "v")]).await;

    source.until_failed_flush().await;
    let second = commit(&source.client, &[("second", "v")]).await;
    assert!(source.checkpoint() < first);

    storage.set_fault(|_| None);
    eventually("the retry", || source.checkpoint() >= first).await;
    let third = commit(&source.client, &[("third", "v")]).await;

    source.server.kill().unwrap();
    source.server.restart().await.unwrap();
    source.until_restorable(third).await;

    assert_eq!(source.assert_restores(second).await.len(), 2);
    assert_eq!(source.assert_restores(third).await.len(), 3);
}

#[tokio::test]
async fn status_describes_the_task_during_an_outage_of_the_storage() {
    let storage = ObjectServer::start();
    let source = start_on(&storage, "").await;
    storage.set_fault(|_| Some(Response::error(503, "SlowDown")));

    let status = source.run("log status");
    assert!(status.contains("restorable times are unknown"), "{status}");
    assert!(!status.contains("retrying"), "{status}");
}

#[tokio::test]
async fn storage_that_hangs_costs_bounded_memory_and_loses_nothing() {
    const QUOTA_BYTES: u64 = 4 << 20;

    let storage = ObjectServer::start();
    let config = format!(
        "file-size-limit = '1MiB'\n[cdc]\nsink-memory-quota = '{QUOTA_BYTES}B'\n\
         [raftstore]\npd-store-heartbeat-tick-interval = '200ms'"
    );
    let source = start_on(&storage, &config).await;

    let (release, released) = mpsc::channel::<()>();
    storage.set_fault(move |_| released.recv().ok().and(None));

    // Five times what the buffers and the quota hold. So the subscription is lost, and the scan of
    // the next one has to wait for flushes.
    let value = "v".repeat(100 << 10);
    for number in 0..300 {
        commit(&source.client, &[(&format!("key {number}"), &value)]).await;

        let memory = ["tikv_cdc_sink_memory_bytes ", "tikv_cdc"];
        assert!(metric(&source.server, memory).await <= QUOTA_BYTES);
    }

    let last = source.now().await;
    drop(release);
    source.until_restorable(last).await;
    assert_eq!(source.assert_restores(last).await.len(), 300);
}

#[tokio::test]
async fn gc_waits_for_a_paused_log_and_not_for_a_stopped_one() {
    let source =
        Source::start("[pd.embedded]\ngc-life-time = '10s'\ngc-run-interval = '10s'").await;
    let client = &source.client;
    source.run("log start DEST");
    source.run("log pause");

    // A store keeps the barrier of a backup for some minutes, and that would hold GC back too.
    source
        .delete_barriers(|id| id.starts_with("backup-") && !id.contains("stream"))
        .await;

    let first = commit(client, &[("k", "1")]).await;
    let second = commit(client, &[("k", "2")]).await;
    let paused_at = source.checkpoint();

    let status = source.status();
    assert!(
        status.contains("the log backup tikv_ctl is paused"),
        "{status}"
    );

    // GC goes as far as it may.
    let before_pause = TimeStamp::compose(paused_at.physical() - 5_000, 0);
    until("GC", async || is_collected(client, before_pause).await).await;
    until("the life time has passed", async || {
        source.now().await.physical() > second.physical() + 22_000
    })
    .await;
    assert!(!is_collected(client, paused_at).await);

    source.run("log resume");
    source.until_restorable(second).await;

    let target = TikvServer::start().await.unwrap();
    source.restore_into(&target, first).unwrap();
    assert_eq!(run(&target, "txn get k").unwrap(), "1\n");

    assert_ne!(source.barriers().await, [""; 0]);
    source.run("log stop");
    until("no barrier is left", async || {
        source.barriers().await.is_empty()
    })
    .await;
}

#[tokio::test]
async fn stop_releases_the_barriers_of_a_store_that_is_down() {
    let source = Source::logging().await;

    let pd = PdClient::new(source.pd_channel());
    let header = request_header(&pd);
    let ids = ["backup-stream-tikv_ctl-99", "tikv_ctl-99-pause-guard"];

    for id in ids {
        let mut request = UpdateServiceGCSafePointRequest::default();
        request.set_header(header.clone());
        request.set_service_id(id.into());
        request.set_safe_point(source.ts().await);
        request.set_TTL(3600);
        pd.update_service_gc_safe_point(&request).unwrap();
    }
    let left = async || {
        let barriers = source.barriers().await;
        barriers
            .iter()
            .filter(|id| ids.contains(&id.as_str()))
            .count()
    };

    source.log_present().await;
    assert_eq!(left().await, ids.len());

    source.run("log stop");
    until("their barriers are gone", async || left().await == 0).await;
}

#[tokio::test]
async fn log_that_gc_has_passed_cannot_be_resumed() {
    let source =
        Source::start("[pd.embedded]\ngc-life-time = '10s'\ngc-run-interval = '10s'").await;
    source.run("log start DEST");
    source.run("log pause");
    let missed = commit(&source.client, &[("k", "1")]).await;

    // As if they had expired. A store may set its own once more before it notices the pause.
    let has_gc_passed = async || {
        source.delete_barriers(|_| true).await;
        is_collected(&source.client, missed).await
    };
    until("GC", has_gc_passed).await;

    source.fails_with("log resume", "GC");
    assert!(source.window_ends()[0] < missed);
}
