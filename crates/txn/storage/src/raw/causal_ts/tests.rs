//! Tests of timestamp batches under a stepper, with a correct, a slow, a failing and a regressing
//! TSO.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use futures::FutureExt as _;
use futures::future::join_all;
use runtime::Stepper;

use super::*;

/// A TSO like PD's: every range is above all earlier ones.
#[derive(Clone, Default)]
struct Oracle {
    last: Arc<AtomicU64>,
    request_count: Arc<AtomicU64>,
    silent: Arc<AtomicBool>,
    failing: Arc<AtomicBool>,
}

impl Oracle {
    fn source(&self, runtime: &Runtime) -> TsoSource {
        let (oracle, timer) = (self.clone(), runtime.timer.clone());
        Arc::new(move |count| {
            oracle.request_count.fetch_add(1, Ordering::SeqCst);
            let (oracle, timer) = (oracle.clone(), timer.clone());
            async move {
                timer.sleep(Duration::from_millis(1)).await;
                if oracle.silent.load(Ordering::SeqCst) {
                    std::future::pending::<()>().await;
                }
                if oracle.failing.load(Ordering::SeqCst) {
                    return Err("away".to_owned());
                }
                let count = u64::from(count);
                let before = oracle.last.fetch_add(count + 7, Ordering::SeqCst);
                Ok(TimeStamp::from(before + count + 7))
            }
            .boxed()
        })
    }

    fn request_count(&self) -> u64 {
        self.request_count.load(Ordering::SeqCst)
    }
}

fn provider(stepper: &Stepper, oracle: &Oracle) -> CausalTs {
    let runtime = stepper.runtime();
    CausalTs::new(oracle.source(&runtime), &runtime)
}

fn take(stepper: &Stepper, provider: &CausalTs) -> Result<u64> {
    Ok(stepper.block_on(provider.next())?.into_inner())
}

#[test]
fn timestamps_increase_across_batches_and_restarts() {
    let (stepper, oracle) = (Stepper::new(1), Oracle::default());
    let mut last = 0;
    for _ in 0..3 {
        let provider = provider(&stepper, &oracle);
        for n in 0..5 * u64::from(BATCH_MAX) {
            let ts = take(&stepper, &provider).unwrap();
            assert!(ts > last, "{ts} after {last}");
            last = ts;
            if n % 1000 == 0 {
                stepper.advance(Duration::from_millis(1));
            }
        }
    }
    // Batches grew with the load: far fewer than of the smallest size.
    assert!(
        oracle.request_count() < 3 * 5 * 8192 / 128 / 4,
        "{}",
        oracle.request_count()
    );
}

#[test]
fn concurrent_callers_get_distinct_timestamps() {
    for seed in 0..20 {
        let (stepper, oracle) = (Stepper::new(seed), Oracle::default());
        let provider = provider(&stepper, &oracle);
        let callers = (0..8).map(|_| {
            let provider = provider.clone();
            async move {
                let mut own = Vec::new();
                for _ in 0..200 {
                    own.push(provider.next().await.unwrap());
                }
                assert!(own.is_sorted());
                own
            }
        });
        let all: Vec<TimeStamp> = stepper.block_on(join_all(callers)).concat();
        let distinct: BTreeSet<TimeStamp> = all.iter().copied().collect();
        assert_eq!(distinct.len(), 1600, "seed {seed}");
    }
}

#[test]
fn an_old_batch_is_renewed_in_use_and_never_used_when_too_old() {
    let (stepper, oracle) = (Stepper::new(2), Oracle::default());
    let provider = provider(&stepper, &oracle);
    take(&stepper, &provider).unwrap();
    assert_eq!(oracle.request_count(), 1);
    stepper.advance(RENEW_AFTER / 2);
    take(&stepper, &provider).unwrap();
    assert_eq!(oracle.request_count(), 1, "still fresh");
    // An idle store fetches nothing.
    stepper.advance(USABLE_MAX / 2);
    assert_eq!(oracle.request_count(), 1);
    // Older than it should be: the batch serves while the next is fetched.
    let before = take(&stepper, &provider).unwrap();
    assert_eq!(before, 7 + 3);
    stepper.advance(Duration::from_millis(2));
    assert_eq!(oracle.request_count(), 2);
    assert!(take(&stepper, &provider).unwrap() > 128 + 7);
    // Too old to be used at all.
    oracle.failing.store(true, Ordering::SeqCst);
    stepper.advance(USABLE_MAX);
    let error = take(&stepper, &provider).unwrap_err().to_string();
    assert!(error.contains("away"), "{error}");
}

#[test]
fn write_lies_above_a_timestamp_that_pd_has_allocated_a_moment_before() {
    let stepper = Stepper::new(3);
    let oracle = Oracle::default();
    let provider = provider(&stepper, &oracle);
    take(&stepper, &provider).unwrap();

    let position = oracle.last.fetch_add(1, Ordering::SeqCst) + 1;
    stepper.advance(Duration::from_millis(25));
    assert!(take(&stepper, &provider).unwrap() > position);
}

#[test]
fn write_after_a_suspend_lies_above_the_timestamps_that_pd_has_allocated_meanwhile() {
    let stepper = Stepper::new(3);
    let oracle = Oracle::default();
    let provider = provider(&stepper, &oracle);
    take(&stepper, &provider).unwrap();
    stepper.advance(Duration::from_millis(1));

    let position = oracle.last.fetch_add(1, Ordering::SeqCst) + 1;
    stepper.virtual_clock().jump_unix(5_000_000_000);

    assert!(take(&stepper, &provider).unwrap() > position);
}

#[test]
fn write_uses_its_batch_however_slow_pd_is() {
    let stepper = Stepper::new(3);
    let runtime = stepper.runtime();

    let timer = runtime.timer.clone();
    let source: TsoSource = Arc::new(move |count| {
        let delay = timer.sleep(USABLE_MAX * 10);
        delay.map(move |()| Ok(u64::from(count).into())).boxed()
    });

    let provider = CausalTs::new(source, &runtime);
    assert_eq!(take(&stepper, &provider).unwrap(), 1);
}

#[test]
fn tso_timeout_fails_the_call_and_the_next_call_retries() {
    let (stepper, oracle) = (Stepper::new(4), Oracle::default());
    let provider = provider(&stepper, &oracle);
    oracle.silent.store(true, Ordering::SeqCst);
    let error = take(&stepper, &provider).unwrap_err().to_string();
    assert!(error.contains("no response in 5 s"), "{error}");
    oracle.silent.store(false, Ordering::SeqCst);
    take(&stepper, &provider).unwrap();
}

#[test]
fn tso_regression_is_rejected() {
    let stepper = Stepper::new(5);
    let responses = Arc::new(Mutex::new(vec![10_000u64, 30_000, 20_000, 20_100]));
    let source: TsoSource = {
        let responses = responses.clone();
        Arc::new(move |_| {
            let next = responses.lock().pop().unwrap();
            futures::future::ready(Ok(TimeStamp::from(next))).boxed()
        })
    };
    let provider = CausalTs::new(source, &stepper.runtime());
    assert_eq!(take(&stepper, &provider).unwrap(), 20_100 - 127);
    // A lower or overlapping batch is rejected; a higher one is accepted.
    provider.flush();
    assert!(take(&stepper, &provider).is_err());
    assert_eq!(take(&stepper, &provider).unwrap(), 30_000 - 127);
    provider.flush();
    assert!(take(&stepper, &provider).is_err());
}

#[test]
fn nothing_from_before_a_flush_is_used_after_it() {
    let (stepper, oracle) = (Stepper::new(6), Oracle::default());
    let provider = provider(&stepper, &oracle);
    take(&stepper, &provider).unwrap();
    provider.flush();
    // As if another leader had used the oracle meanwhile.
    oracle.last.fetch_add(1_000_000, Ordering::SeqCst);
    assert!(take(&stepper, &provider).unwrap() > 1_000_000);

    // A batch that was requested before the flush and arrives after it is discarded.
    let ends = provider.clone();
    let waiting = provider.next();
    provider.flush();
    let waiting = futures::future::join(waiting, async move {
        ends.flush();
    });
    let (ts, ()) = stepper.block_on(waiting);
    assert!(ts.unwrap().into_inner() > 1_000_000);
    assert_eq!(oracle.request_count(), 4);
}

#[test]
fn resolved_timestamp_stays_below_every_write_that_may_still_come() {
    let stepper = Stepper::new(1);
    let oracle = Oracle::default();
    let provider = provider(&stepper, &oracle);
    let now = || TimeStamp::from(oracle.last.fetch_add(1, Ordering::SeqCst) + 1);

    let first = stepper.block_on(provider.next_pending()).unwrap();
    let second = stepper.block_on(provider.next_pending()).unwrap();
    let last_written = second.get();
    drop(second);
    assert_eq!(provider.resolved(now()), first.get().prev());

    // The rest of the batch is below the present.
    drop(first);
    assert_eq!(provider.resolved(now()), last_written);

    // An idle batch is given up instead.
    stepper.advance(USABLE_MAX);
    let idle_at = now();
    assert_eq!(provider.resolved(idle_at), idle_at);
    assert!(take(&stepper, &provider).unwrap() > idle_at.into_inner());
}
