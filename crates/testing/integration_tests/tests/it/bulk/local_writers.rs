//! Ingest, range deletion, range destruction and GC on the same store.

use std::collections::BTreeSet;

use kvproto::import_sstpb::Pair_OP;
use test_cluster::until;

use super::store::{Store, advance_safe_point, pair};
use crate::change_feed::protocol::{delete_range, mvcc_info};
use crate::clients;
use crate::corrupt_sst::{compact, ssts};
use crate::servers::until_logged;
use crate::wire::destroy_range;

#[tokio::test]
async fn gc_keeps_a_row_that_was_restored_into_a_deleted_range() {
    let store = Store::start("[gc]\npoll-interval = '100ms'").await;
    let backup_ts = clients::write(&store.client, &[("k", "backed up")]).await;
    clients::write(&store.client, &[("k", "overwritten")]).await;
    compact(&store.server.pd_endpoints());

    delete_range(&store.wire, ["k", "l"]).await;
    let backup = store.stage(backup_ts, vec![pair("k", "backed up")]).await;
    store.ingest(&backup.unwrap()).await;

    advance_safe_point(&store.client).await;
    until_logged(&store.server, "garbage collected").await;
    compact(&store.server.pd_endpoints());

    assert_eq!(store.read("k").await.as_deref(), Some("backed up"));
}

#[tokio::test]
async fn row_is_not_restored_below_its_delete_marker() {
    let store = Store::start("").await;
    let backup_ts = clients::write(&store.client, &[("k", "backed up")]).await;
    clients::delete(&store.client, "k").await;
    let stage_backup = async || store.stage(backup_ts, vec![pair("k", "backed up")]).await;

    let error = stage_backup().await.unwrap_err();
    assert!(error.contains("would reappear"), "{error}");

    delete_range(&store.wire, ["k", "l"]).await;
    store.ingest(&stage_backup().await.unwrap()).await;
    assert_eq!(store.read("k").await.as_deref(), Some("backed up"));
}

#[tokio::test]
async fn row_that_is_deleted_between_staging_and_ingest_stays_deleted() {
    let store = Store::start("[gc]\npoll-interval = '100ms'").await;
    let backup_ts = clients::write(&store.client, &[("k", "backed up")]).await;
    let backup = store.stage(backup_ts, vec![pair("k", "backed up")]).await;

    clients::delete(&store.client, "k").await;
    advance_safe_point(&store.client).await;
    until_logged(&store.server, "garbage collected").await;

    store.ingest(&backup.unwrap()).await;

    assert_eq!(store.read("k").await, None);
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

    // Once the deletion is ingested, the store would not stage the put below it.
    let history = stage_history().await;
    let same_history = stage_history().await;
    store.ingest(&history).await;

    advance_safe_point(&store.client).await;
    until("the put is collected", async || {
        mvcc_info(&store.wire, "a").await.writes.len() < 2
    })
    .await;
    store.ingest(&same_history).await;
    until_logged(&store.server, "garbage collected").await;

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
        let start = format!("{table:03}/dropped/");
        let end = format!("{table:03}/dropped0");
        let request = destroy_range(start.as_bytes(), end.as_bytes());
        assert_eq!(store.wire.call(request).await.get_error(), "");
    }

    assert_eq!(BTreeSet::from_iter(ssts(&store.server)), before);
    assert_eq!(store.read("064/dropped/row").await, None);
    assert_eq!(store.read("064/kept/0000").await, Some(value));
}
