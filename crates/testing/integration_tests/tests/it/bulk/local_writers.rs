//! Ingest, range deletion, range destruction and GC on the same store.

use std::collections::BTreeSet;

use kvproto::import_sstpb::Pair_OP;
use kvproto::kvrpcpb::{DeleteRangeRequest, MvccGetByKeyRequest, UnsafeDestroyRangeRequest};
use test_cluster::until;

use super::store::{Store, pair};
use crate::clients;
use crate::corrupt_sst::{compact, ssts};
use crate::failures::eventually;

async fn advance_safe_point(store: &Store) {
    let now = store.client.current_timestamp().await.unwrap();
    assert!(store.client.gc(now).await.unwrap());
}

async fn until_pass_is_complete(store: &Store) {
    eventually("a GC pass", || {
        store.server.log().contains("garbage collected")
    })
    .await;
}

async fn version_count(store: &Store, key: &str) -> usize {
    let mut request = MvccGetByKeyRequest::default();
    request.set_key(key.into());
    store.wire.call(request).await.get_info().get_writes().len()
}

#[tokio::test]
async fn gc_keeps_a_row_that_was_restored_into_a_deleted_range() {
    let store = Store::start("[gc]\npoll-interval = '100ms'").await;
    let backup_ts = clients::write(&store.client, &[("k", "backed up")]).await;
    clients::write(&store.client, &[("k", "overwritten")]).await;
    compact(&store.server.pd_endpoints());

    let mut deletion = DeleteRangeRequest::default();
    deletion.set_start_key("k".into());
    deletion.set_end_key("l".into());
    assert_eq!(store.wire.call(deletion).await.get_error(), "");
    let backup = store.stage(backup_ts, vec![pair("k", "backed up")]).await;
    store.ingest(&backup.unwrap()).await;

    advance_safe_point(&store).await;
    until_pass_is_complete(&store).await;
    compact(&store.server.pd_endpoints());

    assert_eq!(store.read("k").await.as_deref(), Some("backed up"));
}

#[tokio::test]
async fn ingest_during_the_pause_of_a_gc_pass_revives_no_row() {
    // The pass pauses for about two seconds after it has deleted one version.
    let config = "[gc]\npoll-interval = '100ms'\nbatch-keys = 1\nmax-write-bytes-per-sec = '10B'";
    let store = Store::start(config).await;
    let put_ts = store.now().await;
    let delete_ts = store.now().await;
    let stage_history = async || {
        let mut deletion = pair("a", "");
        deletion.set_op(Pair_OP::Delete);
        let puts = vec![pair("a", "deleted"), pair("b", "kept")];

        let mut files = store.stage(put_ts, puts).await.unwrap();
        files.extend(store.stage(delete_ts, vec![deletion]).await.unwrap());
        files
    };
    store.ingest(&stage_history().await).await;
    let same_history = stage_history().await;

    advance_safe_point(&store).await;
    until("the put is collected", async || {
        version_count(&store, "a").await < 2
    })
    .await;
    store.ingest(&same_history).await;
    until_pass_is_complete(&store).await;

    assert_eq!(store.read("a").await, None);
}

#[tokio::test]
async fn destroying_small_ranges_rewrites_no_sst() {
    const TABLES: usize = 130;
    let store = Store::start("").await;
    let value = "v".repeat(1000);
    let mut rows = Vec::new();
    for table in 0..TABLES {
        rows.push(pair(&format!("{table:03}/dropped/row"), &value));
        for row in 0..20 {
            rows.push(pair(&format!("{table:03}/kept/{row:04}"), &value));
        }
    }
    store.import(rows).await;
    let before = BTreeSet::from_iter(ssts(&store.server));

    for table in 0..TABLES {
        let mut request = UnsafeDestroyRangeRequest::default();
        request.set_start_key(format!("{table:03}/dropped/").into());
        request.set_end_key(format!("{table:03}/dropped0").into());
        assert_eq!(store.wire.call(request).await.get_error(), "");
    }

    assert_eq!(BTreeSet::from_iter(ssts(&store.server)), before);
    assert_eq!(store.read("064/dropped/row").await, None);
    assert_eq!(store.read("064/kept/0000").await, Some(value));
}
