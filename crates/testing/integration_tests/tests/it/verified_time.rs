//! Timestamps that PD has not allocated: they affect only their sender.

use client::{Client, TimeStamp};
use serde_json::Value;
use test_case::test_case;
use test_cluster::{PdServer, TikvServer};
use test_tools::requests;

use crate::change_feed::{API_V2, commit, connect, connect_to_keyspace};
use crate::failures::{ctl, text};
use crate::servers::{start_one_region, start_store};
use crate::wire::Wire;

/// A store asks a PD in another process, and looks into its own.
enum Pd {
    Embedded,
    Separate,
}

async fn start(pd: Pd) -> (TikvServer, Option<PdServer>) {
    match pd {
        Pd::Embedded => (start_one_region("").await, None),
        Pd::Separate => {
            let pd = PdServer::start().await.unwrap();
            (start_store(&pd, "").await, Some(pd))
        }
    }
}

async fn ahead_by(client: &Client, millis: u64) -> u64 {
    let now = client.timestamp().await.unwrap();
    TimeStamp::compose(now.physical() + millis, now.logical()).into_inner()
}

#[test_case(Pd::Embedded)]
#[test_case(Pd::Separate)]
#[tokio::test]
async fn read_ahead_of_pd_hides_no_write(pd: Pd) {
    let (server, _pd) = start(pd).await;
    let client = connect(&server).await;
    commit(&client, &[("b", "first")]).await;
    let wire = Wire::connect(&server).await;

    for lead_ms in [90, 80, 5, 500, 50_000] {
        let read_ts = ahead_by(&client, lead_ms).await;
        wire.call(requests::get("a", read_ts)).await;

        let value = lead_ms.to_string();
        commit(&client, &[("b", &value)]).await;

        let snapshot = client.snapshot().await.unwrap();
        assert_eq!(snapshot.get("b").await.unwrap(), Some(value.into_bytes()));
    }
}

#[tokio::test]
async fn commit_ahead_of_pd_waits_or_fails() {
    let (server, _) = start(Pd::Embedded).await;
    let client = connect(&server).await;
    let wire = Wire::connect(&server).await;

    for lead_ms in [80, 50_000] {
        let key = format!("2pc/{lead_ms}").into_bytes();
        let start_ts = ahead_by(&client, 0).await;
        wire.prewrite(&key, &[&key], start_ts, 600_000).await;

        let commit_ts = ahead_by(&client, lead_ms).await;
        let response = wire
            .call(requests::commit([key], start_ts, commit_ts))
            .await;

        let is_rejected = response.has_region_error();
        assert_eq!(is_rejected, lead_ms > 100);
        assert!(is_rejected || commit_ts <= ahead_by(&client, 0).await);

        let start_ts = ahead_by(&client, lead_ms).await;
        let mut one_phase = requests::prewrite([requests::put("1pc", "v")], start_ts);
        one_phase.set_lock_ttl(0);
        one_phase.set_try_one_pc(true);

        let commit_ts = wire.call(one_phase).await.one_pc_commit_ts;
        assert!(commit_ts <= ahead_by(&client, 0).await);
    }
}

#[tokio::test]
async fn wrong_clock_decides_no_other_transaction() {
    let (server, _) = start(Pd::Embedded).await;
    let client = connect(&server).await;
    let wire = Wire::connect(&server).await;

    let start_ts = ahead_by(&client, 0).await;
    wire.prewrite(b"k", &[b"k"], start_ts, 45_000).await;
    let future_ts = ahead_by(&client, 55_000).await;

    let resolve = requests::resolve_lock(start_ts, future_ts);
    assert!(wire.call(resolve).await.has_region_error());

    let mut status = requests::check_txn_status("k", start_ts, future_ts);
    assert!(wire.call(status.clone()).await.has_region_error());

    // GC ends a transaction with the maximum, which names no time.
    status.set_current_ts(start_ts);
    assert_eq!(wire.call(status.clone()).await.lock_ttl, 45_000);
    status.set_current_ts(u64::MAX);
    assert_eq!(wire.call(status).await.lock_ttl, 0);
}

#[tokio::test]
async fn raw_write_lies_above_the_position_of_a_tool() {
    let server = TikvServer::builder().config(API_V2).start().await.unwrap();
    let client = connect_to_keyspace(&server).await;
    let home = tempfile::TempDir::new().unwrap();

    let run = |words: &str| {
        ctl(
            &server.pd_endpoints(),
            &format!("--keyspace DEFAULT {words}"),
        )
    };
    let backup = format!("backup {}", home.path().display());

    for (command, field) in [("timestamp", "timestamp"), (backup.as_str(), "end-ts")] {
        client.raw().put("k", "before").await.unwrap();
        let output = String::from_utf8(run(&format!("--json {command}")).stdout).unwrap();
        client.raw().put("k", "after").await.unwrap();

        let result: Value = serde_json::from_str(output.lines().last().unwrap()).unwrap();
        let now = client.timestamp().await.unwrap();
        let changes = text(&run(&format!(
            "watch --raw --after {} --until {now}",
            result[field]
        )));
        assert!(
            changes.contains("k\tafter") && !changes.contains("before"),
            "{changes}"
        );
    }
}
