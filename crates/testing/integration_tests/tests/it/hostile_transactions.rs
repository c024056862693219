//! Transactions that no well-behaved client sends. Each gets a precise error or the correct result,
//! no data is lost, and the server's memory stays bounded.

use std::time::Duration;

use futures::{SinkExt as _, StreamExt as _};
use grpcio::WriteFlags;
use kvproto::deadlock::{DeadlockClient, DeadlockRequest, DeadlockRequestType};
use kvproto::kvrpcpb::PrewriteRequest;
use test_tools::requests;
use tokio::time::{interval, timeout};

use crate::limits::{MILLION, Measured, keys};
use crate::wire::{Wire, channel};

/// The prewrite of the primary of an asynchronous commit with so many others.
fn prewrite_with(wire: &Wire, secondaries: usize, start_ts: u64) -> PrewriteRequest {
    let mut request = requests::prewrite([requests::put("primary", "v")], start_ts);
    request.set_context(wire.ctx());
    request.set_lock_ttl(1);
    request.set_use_async_commit(true);
    request.set_secondaries(keys(secondaries).into());
    request
}

async fn locks(wire: &Wire) -> usize {
    wire.call(requests::scan_lock(100)).await.get_locks().len()
}

#[tokio::test]
async fn a_million_secondaries_are_rejected_and_a_tenth_of_them_is_kept() {
    let measured = Measured::start().await;
    let wire = &measured.wire;
    let rejected = wire.ask(&prewrite_with(wire, MILLION, 10)).await;
    let text = format!("{rejected:?}");
    assert!(text.contains("too many parts"), "{text}");
    assert_eq!(locks(wire).await, 0, "whole or not at all");
    let taken = wire.call(prewrite_with(wire, MILLION / 10, 20)).await;
    assert!(taken.get_errors().is_empty() && !taken.has_region_error());
    // A resolver gets all the secondaries.
    let status = wire
        .call(requests::check_txn_status("primary", 20, 0))
        .await;
    assert_eq!(status.get_lock_info().get_secondaries().len(), MILLION / 10);
    wire.serve(requests::rollback(["primary"], 20)).await;
    assert_eq!(locks(wire).await, 0);
    measured.check("a million secondaries");
    measured.end().await;
}

#[tokio::test]
async fn commits_that_are_not_the_transactions_own_change_nothing() {
    let measured = Measured::start().await;
    let wire = &measured.wire;
    wire.prewrite(b"k", &[b"k"], 10, 3_600_000).await;
    let commit = |start_ts, commit_ts| wire.call(requests::commit(["k"], start_ts, commit_ts));
    // Commit before the start, for a transaction that never wrote here, and for no transaction.
    let before = commit(10, 9).await;
    assert!(
        before.get_error().get_abort().contains("InvalidTxnTso"),
        "{before:?}"
    );
    let foreign = commit(11, 12).await;
    assert!(foreign.get_error().has_txn_lock_not_found(), "{foreign:?}");
    let no_txn = commit(0, 12).await;
    assert!(
        no_txn.has_error() || no_txn.has_region_error(),
        "{no_txn:?}"
    );
    assert_eq!(locks(wire).await, 1);
    let own = commit(10, 13).await;
    assert!(!own.has_error(), "{own:?}");
    let get = requests::get("k", 13);
    assert_eq!(wire.call(get).await.get_value(), b"of a dead client");
    measured.end().await;
}

#[tokio::test]
async fn a_lock_request_after_the_rollback_is_rejected() {
    let measured = Measured::start().await;
    let wire = &measured.wire;
    wire.serve(requests::rollback(["k"], 10)).await;
    let rejected = wire.call(requests::pessimistic_lock(["k"], 10, 20)).await;
    let text = rejected.get_errors()[0].get_abort();
    assert!(text.contains("PessimisticLockRolledBack"), "{rejected:?}");
    assert_eq!(locks(wire).await, 0);
    measured.end().await;
}

#[tokio::test]
async fn a_store_that_floods_the_detector_costs_a_bounded_amount() {
    const EDGES: u64 = 200_000;
    // Edges live as long as a wait may last.
    let config = "[pessimistic-txn]\nwait-memory-limit = \"8MiB\"\nwait-for-lock-timeout = \"1s\"";
    let measured = Measured::start_with(config).await;
    let address = measured.server.client_address().to_string();
    let client = DeadlockClient::new(channel(&address));
    let (mut requests, mut responses) = client.detect().unwrap();
    let wait = |txn: u64, holder: u64| {
        let mut request = DeadlockRequest::default();
        request.set_tp(DeadlockRequestType::Detect);
        let entry = request.mut_entry();
        entry.set_txn(txn);
        entry.set_wait_for_txn(holder);
        entry.set_key_hash(txn);
        entry.set_key(txn.to_be_bytes().repeat(16));
        request
    };
    // The edges form no cycle: each transaction waits for the next.
    for txn in 1..=EDGES {
        let flags = WriteFlags::default().buffer_hint(!txn.is_multiple_of(1000));
        requests.send((wait(txn, txn + 1), flags)).await.unwrap();
    }
    // A small cycle is found once old edges have expired, because waiters resend their edges.
    let (first, second) = (EDGES + 10, EDGES + 11);
    let mut poll_interval = interval(Duration::from_millis(200));
    let found = loop {
        poll_interval.tick().await;
        for request in [wait(first, second), wait(second, first)] {
            let sent = requests.send((request, WriteFlags::default())).await;
            sent.unwrap();
        }
        let reply = timeout(Duration::from_millis(200), responses.next());
        if let Ok(reply) = reply.await {
            break reply.unwrap().unwrap();
        }
    };
    assert!(
        [first, second].contains(&found.get_entry().get_txn()),
        "{found:?}"
    );
    measured.check("a flood of edges");
    test_support::streams::close(&mut requests).await.unwrap();
    measured.end().await;
}
