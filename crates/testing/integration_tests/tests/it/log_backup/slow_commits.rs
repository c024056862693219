//! A correct client whose commit arrives long after it has taken the commit timestamp.

use kvproto::kvrpcpb::{CheckTxnStatusRequest, PrewriteRequest, TxnHeartBeatRequest};
use test_case::test_case;

use super::Source;
use crate::change_feed::commit;
use crate::change_feed::protocol::commit_lock;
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

    // The lock holds the checkpoint back, so that cannot show that a round has passed `commit_ts`.
    // But several rounds lie between two flushes.
    commit_and_await_flush(&source, "first").await;
    commit_and_await_flush(&source, "second").await;

    update.send(&wire, start_ts, reader_ts).await;
    commit_lock(&wire, KEY, start_ts, commit_ts).await;

    source.until_restorable(source.now().await).await;

    let restored = source.assert_restores(commit_ts.into()).await;
    assert_eq!(Vec::from_iter(restored.keys()), ["base", KEY]);
}
