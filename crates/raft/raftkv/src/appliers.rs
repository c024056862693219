//! Async apply: applies committed entries outside the event loops.
//!
//! Each region has a stateless applier, created on its first task. The appliers share a few
//! threads, and those of one shard that have work at the same time share one write to the engine
//! (`batch_system`).

use std::sync::Arc;

use batch_system::{BatchSystem, Config, Held, Machine, Panicked, Poller, RegisterError, Router};
use batch_system::{SendError, Turn};
use engine_traits::KvEngine;
use futures::channel::oneshot;
use raftstore::{ApplyTask, Applying, Error, Result};

use crate::results::{Finished, Results};
use crate::threads::Threads;

/// The threads of a store that applies only large batches asynchronously.
const FEW_THREADS: usize = 2;

/// A thread writes its batches as soon as they have this size together. While the engine stalls,
/// each of their bytes is in memory three times: in the decoded command, in the batch, and in the
/// engine's copy of the batch.
const UNWRITTEN_BYTES_MAX: usize = 2 << 20;

/// The apply threads. Dropping this stops them after the rounds in progress.
pub(crate) struct Appliers {
    router: Router<Applier>,
    _threads: BatchSystem<Applier>,
}

struct Applier;

impl Machine for Applier {
    type Message = ApplyTask;
}

impl Appliers {
    pub(crate) fn start<E: KvEngine>(
        engine: &E,
        count: usize,
        results: &Results<E>,
        threads: &Threads,
    ) -> Result<Self> {
        let on_fatal = threads.on_fatal.clone();
        let config = Config {
            threads: if count == 0 { FEW_THREADS } else { count },
            // Committed entries must be applied and callers are waiting for them, so a panic is
            // fatal.
            on_panic: Some(Arc::new(move |it: &Panicked| on_fatal(&it.message))),
            ..Config::default()
        };
        let template = Round {
            engine: engine.clone(),
            by_shard: Vec::new(),
            results: results.clone(),
            running: threads.running.clone(),
        };
        let template = parking_lot::Mutex::new(template);
        let new_round = move |_: &Router<Applier>, _| template.lock().another();
        let started = BatchSystem::start(&threads.runtime, "apply", config, new_round);
        let (router, _threads) =
            started.map_err(|error| Error::Engine(engine_traits::Error::Io(error.to_string())))?;
        Ok(Appliers { router, _threads })
    }

    /// Returns a function that submits tasks.
    pub(crate) fn submitter(&self) -> impl FnMut(ApplyTask) + Send + 'static + use<> {
        let router = self.router.clone();
        move |task| submit(&router, task)
    }
}

fn submit(router: &Router<Applier>, task: ApplyTask) {
    let region_id = task.region_id();
    // A region has at most one task in flight, so no mailbox is ever full.
    let Err(SendError::NoMachine(task) | SendError::Full(task)) =
        router.force_send(region_id, task)
    else {
        return;
    };
    match router.register(region_id, Applier) {
        Ok(()) | Err(RegisterError::Taken(_)) => {}
        // The store is stopping. The entries are applied after the next start.
        Err(RegisterError::Stopped(_)) => return,
    }
    let submitted = router.force_send(region_id, task);
    assert!(submitted.is_ok(), "region {region_id} has lost its applier");
}

/// The state of one apply thread.
struct Round<E: KvEngine> {
    engine: E,
    /// Empty after a disk failure.
    by_shard: Vec<Applying<E>>,
    results: Results<E>,
    /// Declared last: the engine must be released before the store counts as stopped.
    running: Arc<oneshot::Sender<()>>,
}

impl<E: KvEngine> Round<E> {
    fn another(&self) -> Self {
        let shards = 0..self.results.shards();
        Round {
            engine: self.engine.clone(),
            by_shard: shards.map(|_| Applying::new(self.engine.clone())).collect(),
            results: self.results.clone(),
            running: self.running.clone(),
        }
    }

    /// Writes the batch of each shard, and passes the results to its event loop.
    fn write_batches(&mut self) {
        for shard in 0..self.by_shard.len() {
            let applying = self.by_shard.get_mut(shard);
            let applying = applying.filter(|applying| !applying.is_empty());

            match applying.map(Applying::finish) {
                Some(Ok(applied)) => self.results.push(shard, Finished::Applied(applied)),
                Some(Err(error)) => self.fail(&error),
                None => {}
            }
        }
    }

    fn fail(&mut self, error: &Error) {
        self.by_shard.clear();
        self.results.fail(error);
    }
}

impl<E: KvEngine> Poller<Applier> for Round<E> {
    fn handle(&mut self, id: u64, _applier: &mut Applier, tasks: &mut Vec<ApplyTask>) -> Turn {
        for task in tasks.drain(..) {
            let applying = self.by_shard.get_mut(self.results.shard_of(id));
            if let Some(Err(error)) = applying.map(|applying| applying.add(task)) {
                self.fail(&error);
            }
        }

        let unwritten_bytes: usize = self.by_shard.iter().map(Applying::unwritten_bytes).sum();
        if unwritten_bytes >= UNWRITTEN_BYTES_MAX {
            self.write_batches();
        }

        Turn::Wait
    }

    fn end_round(&mut self, _appliers: &mut [Held<Applier>]) {
        self.write_batches();
    }
}
