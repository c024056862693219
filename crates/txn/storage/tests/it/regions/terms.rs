//! Writes with server-chosen timestamps, during and after a leader change.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use api_version::ApiV2;
use futures::channel::oneshot;
use parking_lot::Mutex;

use super::*;

/// Delays the next response of the TSO.
type Gate = Arc<Mutex<Option<oneshot::Receiver<()>>>>;

fn store() -> (Store<ApiV2>, Gate) {
    let (timestamps, gate) = oracle();
    (Store::in_format(1, timestamps), gate)
}

fn oracle() -> (TsoSource, Gate) {
    let gate = Gate::default();
    let (closed, last) = (gate.clone(), Arc::new(AtomicU64::new(0)));
    let timestamps: TsoSource = Arc::new(move |count| {
        let (opened, last) = (closed.lock().take(), last.clone());
        async move {
            if let Some(opened) = opened {
                opened.await.unwrap();
            }
            let count = u64::from(count);
            Ok((last.fetch_add(count, Ordering::SeqCst) + count).into())
        }
        .boxed()
    });
    (timestamps, gate)
}

fn put(store: &Store<ApiV2>, value: &[u8]) -> Response<()> {
    let ctx = Store::<ApiV2>::context(NEAR);
    store.storage.put_raw(ctx, b"rk", value)
}

fn value(store: &Store<ApiV2>) -> Option<Vec<u8>> {
    let ctx = Store::<ApiV2>::context(NEAR);
    store.run(store.storage.get_raw(ctx, b"rk")).unwrap()
}

/// While it waited another leader may have written the key with a later timestamp.
#[test]
fn put_with_a_timestamp_of_an_earlier_term_is_rejected() {
    let (store, gate) = store();
    let (open, opened) = oneshot::channel();
    *gate.lock() = Some(opened);
    let mut late = store.start(put(&store, b"v"));
    assert!(late.as_mut().now_or_never().is_none());
    store.reelect();
    open.send(()).unwrap();
    assert!(region_error(store.run(late)).has_stale_command());
    assert_eq!(value(&store), None);
    store.run(put(&store, b"v")).unwrap();
    assert_eq!(value(&store).unwrap(), b"v");
    store.assert_idle();
}

/// Its timestamps are some seconds old, and another leader may have used later ones.
#[test]
fn a_new_leader_writes_above_what_the_former_one_wrote() {
    let (timestamps, _) = oracle();
    let store: Store<ApiV2> = Store::in_format(1, timestamps.clone());
    store.run(put(&store, b"first")).unwrap();
    let former = store.another(timestamps.clone());
    former.run(put(&former, b"second")).unwrap();
    assert_eq!(value(&store).unwrap(), b"second");
    store.reelect();
    store.regions.change(NEAR, |now| now.max_ts_synced = false);
    let third = store.start(put(&store, b"third"));
    let ts = store.run(timestamps(1)).unwrap();
    store.run(store.storage.leader_elected(ts)).unwrap();
    assert_eq!(store.storage.concurrency_manager().max_ts(), ts);
    store.regions.change(NEAR, |now| now.max_ts_synced = true);
    store.run(third).unwrap();
    assert_eq!(value(&store).unwrap(), b"third");
}

fn async_commit(store: &Store<ApiV2>) -> Response<PrewriteResult> {
    let mut req = prewrite(10, b"xk");
    req.set_use_async_commit(true);
    store.send(req)
}

#[test]
fn writes_wait_a_bounded_time_for_max_ts_sync() {
    let (store, _) = store();
    store.regions.change(NEAR, |now| now.max_ts_synced = false);
    let swap = || store.swap(Store::<ApiV2>::context(NEAR), b"rs");
    let waiting = (
        store.start(put(&store, b"v")),
        store.start(swap()),
        store.start(async_commit(&store)),
    );
    store.stepper.advance(Duration::from_millis(50));
    assert_eq!(store.storage.scheduler().latches_in_use(), 4);
    store.regions.change(NEAR, |now| now.max_ts_synced = true);
    store.run(waiting.0).unwrap();
    assert!(store.run(waiting.1).unwrap().succeed);
    assert!(!store.run(waiting.2).unwrap().min_commit_ts.is_zero());
    store.assert_idle();

    store.regions.change(NEAR, |now| now.max_ts_synced = false);
    let before = store.stepper.clock().now();
    let rejected = [
        store.run(put(&store, b"v")).unwrap_err(),
        store.run(swap()).err().unwrap(),
        store.run(async_commit(&store)).unwrap_err(),
    ];
    for error in rejected {
        assert!(
            matches!(error, Error::MaxTimestampNotSynced { .. }),
            "{error}"
        );
    }
    assert!(store.stepper.clock().now() - before < Duration::from_secs(5));
    let mut ctx = Store::<ApiV2>::context(NEAR);
    ctx.set_max_execution_duration_ms(20);
    let late = store.run(store.swap(ctx, b"rs")).err().unwrap();
    assert!(matches!(late, Error::DeadlineExceeded), "{late}");
    store.assert_idle();
}

/// A write without a server-chosen timestamp does not wait for the sync.
#[test]
fn other_writes_do_not_wait_for_timestamps() {
    let (store, _) = store();
    store.regions.change(NEAR, |now| now.max_ts_synced = false);
    let two_phases = store.send(prewrite(10, b"xk"));
    assert!(store.start(two_phases).now_or_never().is_some());
}
