//! Regions with delayed snapshots: which requests wait for them, for how long, and what they hold
//! meanwhile.

use std::time::Duration;

use mvcc::ValueEntry;
use parking_lot::Mutex;
use storage::{GetCommand, Readiness, RunConsumer};

use super::*;

#[test]
fn a_command_does_not_wait_for_its_snapshot_beyond_its_deadline() {
    let store = Store::new(1);
    store.regions.change(NEAR, |now| now.snapshots_wait = true);
    let ctx = || {
        let mut ctx = Store::<ApiV1>::context(NEAR);
        ctx.set_max_execution_duration_ms(100);
        ctx
    };
    let write = store.start(store.storage.send(ctx(), prewrite(10, b"a")));
    let locking = store.start(store.storage.send(ctx(), lock(11, b"b")));
    let resolving = store.start(store.storage.send(ctx(), requests::resolve_lock(10, 0)));
    let read = (vec![Key::from_raw(b"a")], 20.into());
    let read = store
        .storage
        .batch_get(ctx(), read.0, read.1, false, tracker());
    let read = store.start(read);
    assert_eq!(store.storage.scheduler().latches_in_use(), 2);
    store.stepper.advance(Duration::from_millis(101));
    store.stepper.run_until_stalled();
    let late = |error: Option<Error>| {
        assert!(matches!(error, Some(Error::DeadlineExceeded)), "{error:?}");
    };
    late(write.now_or_never().unwrap().err());
    late(locking.now_or_never().unwrap().err());
    late(resolving.now_or_never().unwrap().err());
    late(read.now_or_never().unwrap().err());
    store.assert_idle();
}

/// Commands that wait for the results of their writes hold their latches. A later request must get
/// `NotLeader` without waiting for them.
#[test]
fn request_after_a_step_down_does_not_wait_for_pending_writes() {
    let store = Store::new(1);
    store.set_writes(Writes::Stuck);
    let ctx = || Store::<ApiV1>::context(NEAR);
    let put = || store.storage.put_raw(ctx(), b"k", b"v");
    let write = |start| store.send(prewrite(start, b"k"));
    let mut before = (store.start(put()), store.start(write(10)));
    store.regions.depose(NEAR, None);
    let locking = store.send(lock(12, b"k"));
    let after = [
        store.start(put()).now_or_never().map(region_error),
        store.start(write(11)).now_or_never().map(region_error),
        store.start(locking).now_or_never().map(region_error),
    ];
    for result in after {
        assert!(result.expect("it waits behind others").has_not_leader());
    }
    assert!((&mut before.0).now_or_never().is_none());
    assert!((&mut before.1).now_or_never().is_none());
}

/// Takes results in any order, each with its place in the run.
struct Results {
    places: std::ops::Range<usize>,
    taken: Arc<Mutex<Vec<(usize, bool)>>>,
}

impl RunConsumer<Option<ValueEntry>> for Results {
    fn poll_room(&mut self, _: &mut std::task::Context<'_>) -> std::task::Poll<Readiness> {
        std::task::Poll::Ready(Readiness::Free)
    }

    fn consume(&mut self, result: storage::Result<Option<ValueEntry>>) {
        let place = self.places.next().unwrap();
        self.taken.lock().push((place, result.is_ok()));
    }

    fn set_aside(&mut self) -> Option<Box<dyn RunConsumer<Option<ValueEntry>>>> {
        let place = self.places.next()?;
        Some(Box::new(Results {
            places: place..place + 1,
            taken: self.taken.clone(),
        }))
    }
}

#[test]
fn gets_of_a_run_do_not_wait_for_the_region_of_others() {
    let store = Store::new(1);
    store.regions.change(NEAR, |now| now.snapshots_wait = true);
    let get = |region_id: u64, millis: u64| {
        let mut ctx = Store::<ApiV1>::context(region_id);
        ctx.set_max_execution_duration_ms(millis);
        GetCommand::new(ctx, Key::from_raw(b"a"), 5.into(), tracker())
    };
    let gets = vec![
        get(NEAR, 0),
        get(FAR, 0),
        get(NEAR, 50),
        get(NEAR, 0),
        get(FAR, 0),
    ];
    let taken: Arc<Mutex<Vec<_>>> = Arc::default();
    let results = Results {
        places: 0..gets.len(),
        taken: taken.clone(),
    };
    store.storage.get_run(gets, results);
    store.stepper.run_until_stalled();
    assert_eq!(*taken.lock(), [(1, true), (4, true)]);
    store.stepper.advance(Duration::from_millis(51));
    store.stepper.run_until_stalled();
    assert_eq!(taken.lock()[2..], [(2, false)]);
    store.regions.change(NEAR, |now| now.snapshots_wait = false);
    store.stepper.run_until_stalled();
    let mut last = taken.lock().split_off(3);
    last.sort_unstable();
    assert_eq!(last, [(0, true), (3, true)]);
    store.assert_idle();
}
