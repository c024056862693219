//! With a slow detector, the last report that it receives must still match the actual waits.

use std::sync::{Arc, Weak, mpsc};
use std::time::Duration;

use api_version::ApiV1;
use engine_mem::MemEngine;
use futures::executor::block_on;
use lock_manager::{DeadlockListener, LockManager, WaitFor};
use parking_lot::Mutex;
use runtime::Runtime;
use storage::{Config, Error, Storage};
use test_tools::requests;

use crate::harness::{Client as _, local_engine, local_region, new_storage};

/// A detector that records a wait only after it has received the end of one.
#[derive(Clone)]
struct Slow {
    waits: Arc<Mutex<Vec<WaitFor>>>,
    ended: mpsc::Sender<()>,
    ended_signal: Arc<Mutex<mpsc::Receiver<()>>>,
}

impl LockManager for Slow {
    fn listen(&self, _: Weak<dyn DeadlockListener>) {}

    fn detect(&self, waits: Vec<WaitFor>) {
        let ended_signal = self
            .ended_signal
            .lock()
            .recv_timeout(Duration::from_secs(60));
        ended_signal.expect("the time of the wait ends");
        self.waits.lock().extend(waits);
    }

    fn forget(&self, waits: Vec<WaitFor>) {
        self.waits.lock().retain(|wait| !waits.contains(wait));
        self.ended.send(()).unwrap();
    }
}

#[test]
fn a_wait_that_ends_before_the_detector_knows_of_it_leaves_no_trace() {
    let runtime = Runtime::system("slow-detector", 2).unwrap();
    let (ended, ended_signal) = mpsc::channel();
    let detector = Slow {
        waits: Arc::default(),
        ended,
        ended_signal: Arc::new(Mutex::new(ended_signal)),
    };
    let local = local_engine(MemEngine::new(), local_region(), &runtime);
    let context = local.region().context();
    let pool = |name: &str| yatp::Builder::new(name).threads(2).build(&runtime).unwrap();
    let storage: Storage<_, _, ApiV1> =
        new_storage(local, detector.clone(), &runtime, pool, &Config::default());
    let acquire = |start| {
        let mut req = requests::pessimistic_lock(["k"], start, start);
        req.set_lock_ttl(0);
        req.set_wait_timeout(1);
        block_on(storage.send(context.clone(), req))
    };
    acquire(10).unwrap();
    let late = acquire(20);
    assert!(
        matches!(late, Err(Error::Mvcc(mvcc::Error::KeyIsLocked(_)))),
        "{late:?}"
    );
    let left = detector.waits.lock().clone();
    assert!(left.is_empty(), "{left:?}");
    block_on(storage.engine().close());
    runtime.shutdown();
}
