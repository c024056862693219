//! Async apply: applies committed entries outside the event loops.
//!
//! The apply threads take their tasks from one queue. A region submits its next task only after it
//! has the result of the previous one, so any thread may run any task, and the region's entries are
//! still applied in log order.
//!
//! A thread works in rounds:
//!
//! 1. It waits for tasks. The round takes no more than are queued then, so later arrivals do not
//!    delay the results.
//! 2. It takes the tasks one at a time, and applies each to the write batch of its shard. Idle
//!    threads do the same, so no task waits for a busy thread.
//! 3. It writes each shard's batch to the engine, and passes the results to the shard's event loop.

mod queue;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use engine_traits::KvEngine;
use futures::FutureExt as _;
use raftstore::{ApplyTask, Applying, Error, Result};
use runtime::JoinHandle;

use self::queue::{ApplyQueue, Order};
use crate::results::{Finished, Results};
use crate::threads::Threads;

/// The threads of a store that applies only large batches asynchronously.
const FEW_THREADS: usize = 2;

/// A thread writes its batches as soon as they have this size together. While the engine stalls,
/// each of their bytes is in memory three times: in the decoded command, in the batch, and in the
/// engine's copy of the batch.
const UNWRITTEN_BYTES_MAX: usize = 2 << 20;

/// The apply threads. Dropping this stops them after the rounds in progress. The store applies the
/// entries of the remaining tasks after its next start.
pub(crate) struct Appliers {
    queue: Arc<ApplyQueue<ApplyTask>>,
    threads: Vec<JoinHandle<()>>,
}

impl Appliers {
    /// Starts `count` threads, or [`FEW_THREADS`] if that is 0.
    pub(crate) fn start<E: KvEngine>(
        engine: &E,
        count: usize,
        results: &Results<E>,
        threads: &Threads,
    ) -> Result<Self> {
        let count = if count == 0 { FEW_THREADS } else { count };

        let is_stepped = threads.runtime.stepper().is_some();
        let order = if is_stepped {
            Order::Seeded(threads.runtime.rng.fork())
        } else {
            Order::Fifo
        };

        let mut appliers = Appliers {
            queue: Arc::new(ApplyQueue::new(order)),
            threads: Vec::new(),
        };
        for number in 0..count {
            let applier = Applier {
                number,
                queue: appliers.queue.clone(),
                batches: (0..results.shards())
                    .map(|_| Applying::new(engine.clone()))
                    .collect(),
                results: results.clone(),
                is_stepped,
            };
            let mut thread = threads.spawn(&format!("apply-{number}"), applier.run());

            // An applier never returns, so only a thread that did not start has a result.
            if let Some(Err(error)) = (&mut thread).now_or_never() {
                let message = format!("failed to start a thread of apply: {error}");
                return Err(Error::Engine(engine_traits::Error::Io(message)));
            }
            appliers.threads.push(thread);
        }
        Ok(appliers)
    }

    /// Returns a function that submits tasks.
    pub(crate) fn submitter(&self) -> impl FnMut(ApplyTask) + Send + 'static + use<> {
        let queue = self.queue.clone();

        move |task| queue.push(task)
    }
}

impl Drop for Appliers {
    fn drop(&mut self) {
        for thread in &self.threads {
            thread.abort();
        }
    }
}

/// The state of one apply thread.
struct Applier<E: KvEngine> {
    number: usize,
    queue: Arc<ApplyQueue<ApplyTask>>,
    /// The write batch of each shard. Empty after a disk failure.
    batches: Vec<Applying<E>>,
    results: Results<E>,
    is_stepped: bool,
}

impl<E: KvEngine> Applier<E> {
    /// Runs rounds until the thread is aborted.
    async fn run(mut self) {
        loop {
            let round_size = self.queue.next_round(self.number).await;

            for _ in 0..round_size {
                // Other threads may have taken the remaining tasks.
                let Some(task) = self.queue.pop() else {
                    break;
                };
                self.apply(task);

                // The stepper switches tasks only where they yield. Here it can interleave the
                // rounds of two threads, or crash the store before the write.
                if self.is_stepped {
                    yield_now().await;
                }
            }
            self.write_batches();

            // An abort takes effect only between two polls, and under load the queue is never
            // empty.
            yield_now().await;
        }
    }

    /// Applies a task to the batch of its shard.
    fn apply(&mut self, task: ApplyTask) {
        let shard = self.results.shard_of(task.region_id());
        let Some(batch) = self.batches.get_mut(shard) else {
            return;
        };

        if let Err(error) = batch.add(task) {
            return self.fail(&error);
        }

        let unwritten_bytes: usize = self.batches.iter().map(Applying::unwritten_bytes).sum();
        if unwritten_bytes >= UNWRITTEN_BYTES_MAX {
            self.write_batches();
        }
    }

    /// Writes the batch of each shard, and passes the results to its event loop.
    fn write_batches(&mut self) {
        for (shard, batch) in self.batches.iter_mut().enumerate() {
            if batch.is_empty() {
                continue;
            }

            match batch.finish() {
                Ok(applied) => self.results.push(shard, Finished::Applied(applied)),
                Err(error) => return self.fail(&error),
            }
        }
    }

    /// Stops the store. The batches are discarded, because one may hold a part of a task.
    fn fail(&mut self, error: &Error) {
        self.batches.clear();
        self.results.fail(error);
    }
}

/// Returns to the executor once.
async fn yield_now() {
    let mut has_yielded = false;

    poll_fn(|cx| {
        if has_yielded {
            return Poll::Ready(());
        }

        has_yielded = true;
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
