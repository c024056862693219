//! Correct clients whose commits or prewrites arrive late.

use kvproto::kvrpcpb::{
    CheckTxnStatusRequest, PrewriteRequest, PrewriteRequest_PessimisticAction, ResolveLockRequest,
    TxnHeartBeatRequest,
};
use test_case::test_case;

use super::Source;
use crate::change_feed::commit;
use crate::change_feed::protocol::{commit_lock, delete_range};
use crate::failures::eventually;
use crate::wire::{Wire, put};

const KEY: &str = "slow";
const TTL_MS: u64 = 600_000;

/// A request that writes a lock again, without a change of its owner.
#[derive(Clone, Copy)]
enum LockUpdate {
    Heartbeat,
    ReaderPush,
}

impl LockUpdate {
    async fn send(self, wire: &Wire, start_ts: u64, reader_ts: u64) {
        match self {
            LockUpdate::Heartbeat => {
                let mut request = TxnHeartBeatRequest::default();
                request.set_primary_lock(KEY.into());
                request.set_start_version(start_ts);
                request.set_advise_lock_ttl(2 * TTL_MS);

                let response = wire.call(request).await;
                assert_eq!(response.get_lock_ttl(), 2 * TTL_MS, "{response:?}");
            }
            LockUpdate::ReaderPush => {
                let mut request = CheckTxnStatusRequest::default();
                request.set_primary_key(KEY.into());
                request.set_lock_ts(start_ts);
                request.set_caller_start_ts(reader_ts);
                request.set_current_ts(reader_ts);

                let response = wire.call(request).await;
                let min_commit_ts = response.get_lock_info().get_min_commit_ts();
                assert_eq!(min_commit_ts, reader_ts + 1, "{response:?}");
            }
        }
    }
}

/// Prewrites [`KEY`] with a `min_commit_ts`, without which no reader can push the lock.
async fn prewrite(wire: &Wire, start_ts: u64) {
    let mut request = PrewriteRequest::default();
    request.mut_mutations().push(put(KEY.as_bytes(), b"v"));
    request.set_primary_lock(KEY.into());
    request.set_start_version(start_ts);
    request.set_min_commit_ts(start_ts + 1);
    request.set_lock_ttl(TTL_MS);

    let response = wire.call(request).await;
    assert!(!response.has_region_error(), "{response:?}");
    assert_eq!(response.get_errors(), []);
}

async fn commit_and_await_flush(source: &Source, key: &str) {
    let flush_count = || source.objects("meta").len();
    let earlier_flushes = flush_count();

    commit(&source.client, &[(key, "v")]).await;
    eventually("another flush", || flush_count() > earlier_flushes).await;
}

#[test_case(LockUpdate::Heartbeat; "heartbeat")]
#[test_case(LockUpdate::ReaderPush; "reader push")]
#[tokio::test]
async fn commit_after_an_update_of_its_lock_keeps_its_time(update: LockUpdate) {
    let source = Source::start("").await;
    let wire = Wire::connect(&source.server).await;

    source.run("log start DEST");
    let logged = commit(&source.client, &[("base", "v")]).await;
    source.until_restorable(logged).await;

    let start_ts = source.now().await.into_inner();
    prewrite(&wire, start_ts).await;

    let reader_ts = source.now().await.into_inner();
    let commit_ts = source.now().await.into_inner();

    // The lock holds the checkpoint back, so the checkpoint cannot show that a round has passed
    // `commit_ts`. But several rounds lie between two flushes.
    commit_and_await_flush(&source, "first").await;
    commit_and_await_flush(&source, "second").await;

    update.send(&wire, start_ts, reader_ts).await;
    commit_lock(&wire, KEY, start_ts, commit_ts).await;

    source.until_restorable(source.now().await).await;

    let restored = source.assert_restores(commit_ts.into()).await;
    assert_eq!(Vec::from_iter(restored.keys()), ["base", KEY]);
}

#[tokio::test]
async fn commit_on_both_sides_of_a_confined_log_causes_no_copy() {
    let source = Source::start("").await;
    let wire = Wire::connect(&source.server).await;
    source.run("log start DEST --prefix m");

    let keys = [b"a".as_slice(), b"z"];
    let start_ts = source.now().await.into_inner();
    wire.prewrite(keys[0], &keys, start_ts, TTL_MS).await;

    // These locks are outside the log, so its resolved timestamp passes the commit.
    let commit_ts = source.now().await.into_inner();
    commit_and_await_flush(&source, "m1").await;
    commit_and_await_flush(&source, "m2").await;

    // The log gets only the Raft commands that write one of its keys.
    let logged_start_ts = source.now().await.into_inner();
    wire.prewrite(b"m3", &[b"m3"], logged_start_ts, TTL_MS)
        .await;
    let logged_commit_ts = source.now().await.into_inner();

    let mut request = ResolveLockRequest::default();
    for (start_ts, commit_ts) in [(start_ts, commit_ts), (logged_start_ts, logged_commit_ts)] {
        let transaction = request.mut_txn_infos().push_default();
        transaction.set_txn(start_ts);
        transaction.set_status(commit_ts);
    }

    let response = wire.call(request).await;
    assert!(
        !response.has_error() && !response.has_region_error(),
        "{response:?}"
    );

    source.until_restorable(source.now().await).await;
    assert_eq!(source.verified_log()["copies"], 0);

    // The count can rise.
    delete_range(&wire, ["m1", "m2"]).await;
    source.until_restorable(source.now().await).await;
    assert_eq!(source.verified_log()["copies"], 1);
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Protocol {
    TwoPhase,
    AsyncCommit,
}

/// Prewrites `key` without a conflict check, as TiDB does for an index entry. Returns the
/// `min_commit_ts` of an async commit.
async fn prewrite_unchecked(wire: &Wire, key: &str, start_ts: u64, protocol: Protocol) -> u64 {
    let mut request = PrewriteRequest::default();
    request.mut_mutations().push(put(key.as_bytes(), b"old"));
    request.set_pessimistic_actions(vec![
        PrewriteRequest_PessimisticAction::SKIP_PESSIMISTIC_CHECK,
    ]);
    request.set_primary_lock(b"primary".to_vec());
    request.set_start_version(start_ts);
    request.set_for_update_ts(start_ts);
    request.set_lock_ttl(TTL_MS);
    request.set_use_async_commit(protocol == Protocol::AsyncCommit);

    let response = wire.call(request).await;
    assert!(!response.has_region_error(), "{response:?}");
    assert_eq!(response.get_errors(), []);

    response.get_min_commit_ts()
}

#[test_case(Protocol::TwoPhase; "two phases")]
#[test_case(Protocol::AsyncCommit; "async commit")]
#[tokio::test]
async fn late_copy_of_a_prewrite_changes_neither_the_key_nor_the_log(protocol: Protocol) {
    let mut source = Source::start("").await;
    let wire = Wire::connect(&source.server).await;
    source.run("log start DEST");

    let start_ts = source.now().await.into_inner();
    prewrite_unchecked(&wire, "primary", start_ts, protocol).await;
    let min_commit_ts = prewrite_unchecked(&wire, KEY, start_ts, protocol).await;

    let commit_ts = match protocol {
        Protocol::TwoPhase => source.now().await.into_inner(),
        Protocol::AsyncCommit => min_commit_ts,
    };
    commit_lock(&wire, "primary", start_ts, commit_ts).await;
    commit_lock(&wire, KEY, start_ts, commit_ts).await;

    // The store forgets its recent commits, and so accepts the prewrite again.
    source.server.stop().await.unwrap();
    source.server.restart().await.unwrap();

    let newer_ts = commit(&source.client, &[(KEY, "newer")]).await;
    source.until_restorable(newer_ts).await;

    let wire = Wire::connect(&source.server).await;
    prewrite_unchecked(&wire, KEY, start_ts, protocol).await;

    assert_eq!(source.pairs().await[KEY], "newer");

    let end = source.now().await;
    source.until_restorable(end).await;

    assert_eq!(source.verified_log()["copies"], 0);
    assert_eq!(source.assert_restores(end).await[KEY], "newer");
}
