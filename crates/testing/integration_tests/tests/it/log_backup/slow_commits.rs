//! Correct clients whose commits or prewrites arrive late.

use kvproto::kvrpcpb::{PrewriteRequest_PessimisticAction, ResolveLockRequest};
use test_case::test_case;
use test_tools::requests::{self, put};

use super::Source;
use crate::change_feed::commit;
use crate::change_feed::protocol::{commit_lock, delete_range, lock_key};
use crate::failures::eventually;
use crate::wire::Wire;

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
                let request = requests::heartbeat(KEY, start_ts, 2 * TTL_MS);
                let response = wire.call(request).await;
                assert_eq!(response.get_lock_ttl(), 2 * TTL_MS, "{response:?}");
            }
            LockUpdate::ReaderPush => {
                let mut request = requests::check_txn_status(KEY, start_ts, reader_ts);
                request.set_caller_start_ts(reader_ts);

                let response = wire.call(request).await;
                let min_commit_ts = response.get_lock_info().get_min_commit_ts();
                assert_eq!(min_commit_ts, reader_ts + 1, "{response:?}");
            }
        }
    }
}

/// Prewrites [`KEY`] with a `min_commit_ts`, without which no reader can push the lock.
async fn prewrite(wire: &Wire, start_ts: u64) {
    let mut request = requests::prewrite([put(KEY, "v")], start_ts);
    request.set_min_commit_ts(start_ts + 1);
    request.set_lock_ttl(TTL_MS);

    wire.serve(request).await;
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
    let source = Source::logging().await;
    source.commit_logged(&[("base", "v")]).await;

    let start_ts = source.ts().await;
    prewrite(&source.wire, start_ts).await;

    let reader_ts = source.ts().await;
    let commit_ts = source.ts().await;

    // The lock holds the checkpoint back, so the checkpoint cannot show that a round has passed
    // `commit_ts`. But several rounds lie between two flushes.
    commit_and_await_flush(&source, "first").await;
    commit_and_await_flush(&source, "second").await;

    update.send(&source.wire, start_ts, reader_ts).await;
    commit_lock(&source.wire, KEY, start_ts, commit_ts).await;

    source.log_present().await;

    let restored = source.assert_restores(commit_ts.into()).await;
    assert_eq!(Vec::from_iter(restored.keys()), ["base", KEY]);
}

#[tokio::test]
async fn commit_on_both_sides_of_a_confined_log_causes_no_copy() {
    let source = Source::start("").await;
    source.run("log start DEST --prefix m");

    let keys = [b"a".as_slice(), b"z"];
    let start_ts = source.ts().await;
    source.wire.prewrite(keys[0], &keys, start_ts, TTL_MS).await;

    // These locks are outside the log, so its resolved timestamp passes the commit.
    let commit_ts = source.ts().await;
    commit_and_await_flush(&source, "m1").await;
    commit_and_await_flush(&source, "m2").await;

    // The log gets only the Raft commands that write one of its keys.
    let logged_start_ts = source.ts().await;
    lock_key(&source.wire, "m3", logged_start_ts, TTL_MS).await;
    let logged_commit_ts = source.ts().await;

    let mut request = ResolveLockRequest::default();
    for (start_ts, commit_ts) in [(start_ts, commit_ts), (logged_start_ts, logged_commit_ts)] {
        let transaction = request.mut_txn_infos().push_default();
        transaction.set_txn(start_ts);
        transaction.set_status(commit_ts);
    }

    source.wire.serve(request).await;

    source.log_present().await;
    assert_eq!(source.verified_log()["copies"], 0);

    // The count can rise.
    delete_range(&source.wire, ["m1", "m2"]).await;
    source.log_present().await;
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
    let mut request = requests::prewrite([put(key, "old")], start_ts);
    request.set_pessimistic_actions(vec![
        PrewriteRequest_PessimisticAction::SKIP_PESSIMISTIC_CHECK,
    ]);
    request.set_primary_lock(b"primary".to_vec());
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
    let mut source = Source::logging().await;

    let start_ts = source.ts().await;
    prewrite_unchecked(&source.wire, "primary", start_ts, protocol).await;
    let min_commit_ts = prewrite_unchecked(&source.wire, KEY, start_ts, protocol).await;

    let commit_ts = match protocol {
        Protocol::TwoPhase => source.ts().await,
        Protocol::AsyncCommit => min_commit_ts,
    };
    commit_lock(&source.wire, "primary", start_ts, commit_ts).await;
    commit_lock(&source.wire, KEY, start_ts, commit_ts).await;

    // The store forgets its recent commits, and so accepts the prewrite again.
    source.restart().await;

    source.commit_logged(&[(KEY, "newer")]).await;

    let wire = Wire::connect(&source.server).await;
    prewrite_unchecked(&wire, KEY, start_ts, protocol).await;

    assert_eq!(source.pairs().await[KEY], "newer");

    let end = source.log_present().await;

    assert_eq!(source.verified_log()["copies"], 0);
    assert_eq!(source.assert_restores(end).await[KEY], "newer");
}
