//! Tests of both checks under a stepper, against a TSO that follows its clock in steps.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use futures::FutureExt as _;
use runtime::Stepper;

use super::*;
use crate::ConcurrencyManager;

const TICK_MS: u64 = 50;

struct Pd {
    runtime: Runtime,
    latest: Mutex<TimeStamp>,
    store_requests: AtomicU64,
    is_down: AtomicBool,
}

impl Pd {
    fn allocate(&self) -> TimeStamp {
        let physical = self.runtime.clock.unix_millis() / TICK_MS * TICK_MS;

        let mut latest = self.latest.lock();
        *latest = latest.max(TimeStamp::compose(physical, 0)).next();
        *latest
    }

    fn ahead_by(&self, millis: u64) -> TimeStamp {
        later(self.allocate(), Duration::from_millis(millis)).into()
    }
}

fn start(stepper: &Stepper) -> (Arc<Pd>, Arc<TsoView>, ConcurrencyManager) {
    let pd = Arc::new(Pd {
        runtime: stepper.runtime(),
        latest: Mutex::default(),
        store_requests: AtomicU64::new(0),
        is_down: AtomicBool::new(false),
    });
    let view = Arc::new(TsoView::new(pd.allocate(), None, &pd.runtime));

    let manager = ConcurrencyManager::new(TimeStamp::zero());
    manager.set_tso_view(view.clone());

    let asked = pd.clone();
    let told = view.clone();
    manager.set_limit_source(Arc::new(move || {
        asked.store_requests.fetch_add(1, Ordering::SeqCst);

        let response = (!asked.is_down.load(Ordering::SeqCst)).then(|| {
            told.observe(asked.allocate());
            TimeStamp::max()
        });
        futures::future::ready(response).boxed()
    }));
    (pd, view, manager)
}

fn is_admitted(stepper: &Stepper, manager: &ConcurrencyManager, ts: TimeStamp) -> bool {
    stepper.block_on(manager.renew_limit_for(ts));
    manager.update_max_ts(ts, "get").is_ok()
}

#[test]
fn reads_at_allocated_timestamps_cost_no_request() {
    let stepper = Stepper::new(1);
    let (pd, _, manager) = start(&stepper);

    for _ in 0..1000 {
        stepper.advance(Duration::from_millis(37));
        assert!(is_admitted(&stepper, &manager, pd.allocate()));
    }

    assert!(is_admitted(&stepper, &manager, TimeStamp::max()));
    assert_eq!(pd.store_requests.load(Ordering::SeqCst), 0);
}

#[test]
fn timestamp_ahead_is_rejected_unless_pd_has_jumped_there() {
    let stepper = Stepper::new(1);
    let (pd, _, manager) = start(&stepper);

    let ahead = pd.ahead_by(500);
    assert!(!is_admitted(&stepper, &manager, ahead));
    assert!(manager.max_ts().is_zero());

    *pd.latest.lock() = ahead;
    assert!(is_admitted(&stepper, &manager, ahead));
}

#[test]
fn confirmation_ends_after_pd_has_reached_the_timestamp() {
    for is_down in [false, true] {
        let stepper = Stepper::new(1);
        let (pd, _, manager) = start(&stepper);
        pd.is_down.store(is_down, Ordering::SeqCst);

        let ahead = pd.ahead_by(90);
        stepper.block_on(manager.confirm_ts(ahead, TsOrigin::Request));
        assert!(pd.allocate() > ahead, "PD is down: {is_down}");
    }
}

#[test]
fn max_ts_is_distrusted_for_a_while_after_it_was_ahead() {
    let stepper = Stepper::new(1);
    let (pd, view, manager) = start(&stepper);
    let confirm = |ts| stepper.block_on(manager.confirm_ts(ts, TsOrigin::MaxTs));

    confirm(pd.allocate());
    assert!(view.allows_commit_after(pd.allocate(), TsOrigin::MaxTs));

    confirm(pd.ahead_by(90));
    assert!(!view.allows_commit_after(pd.allocate(), TsOrigin::MaxTs));
    assert!(view.allows_commit_after(pd.allocate(), TsOrigin::Request));

    stepper.advance(DISTRUST_TIME + TOLERANCE);
    assert!(view.allows_commit_after(pd.allocate(), TsOrigin::MaxTs));
}
