//! With a slow detector, the last report that it receives must still match the actual waits.

use std::sync::{Arc, Weak, mpsc};
use std::time::Duration;

use api_version::ApiV1;
use concurrency_manager::ConcurrencyManager;
use engine_mem::MemEngine;
use futures::executor::block_on;
use kv::LocalEngine;
use kvproto_core::kvrpcpb::{Mutation, Op, PessimisticLockRequest};
use lock_manager::{DeadlockListener, LockManager, WaitFor};
use parking_lot::Mutex;
use runtime::Runtime;
use storage::{AcquirePessimisticLock, Config, Error, Storage};
use txn_types::TimeStamp;

use crate::harness::{local_region, tracker};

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
    let local = LocalEngine::new(
        MemEngine::new(),
        local_region(),
        &runtime,
        kv::Config::default(),
        Arc::new(|reason: &str| panic!("the engine failed: {reason}")),
    );
    let context = local.region().context();
    let pool = |name: &str| yatp::Builder::new(name).threads(2).build(&runtime).unwrap();
    let storage: Storage<_, _, ApiV1> = Storage::new(
        local,
        detector.clone(),
        ConcurrencyManager::new(TimeStamp::zero()),
        &runtime,
        pool("read"),
        pool("sched"),
        &Config::default(),
    );
    let acquire = |start| {
        let mut req = PessimisticLockRequest::default();
        req.set_context(context.clone());
        req.set_start_version(start);
        req.set_for_update_ts(start);
        req.set_primary_lock(b"k".to_vec());
        req.set_wait_timeout(1);
        let mut mutation = Mutation::default();
        mutation.set_op(Op::PessimisticLock);
        mutation.set_key(b"k".to_vec());
        req.mut_mutations().push(mutation);
        let command = AcquirePessimisticLock::try_from(req).unwrap();
        block_on(storage.sched_txn_command(command, tracker()))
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
