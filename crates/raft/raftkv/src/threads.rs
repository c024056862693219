//! Starts the threads without which a store cannot work, and reports their panics as fatal.

use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;

use futures::FutureExt as _;
use futures::channel::{mpsc, oneshot};
use kv::OnFatal;
use runtime::{JoinHandle, Runtime, panic_message};

/// Starts the threads of one store.
#[derive(Clone)]
pub(crate) struct Threads {
    pub(crate) runtime: Runtime,
    pub(crate) on_fatal: OnFatal,
    /// Every thread holds a clone, so the receiver completes when all have stopped.
    pub(crate) running: Arc<oneshot::Sender<()>>,
}

impl Threads {
    /// Runs `task` on a dedicated thread, and calls `on_fatal` if it panics.
    pub(crate) fn spawn(
        &self,
        name: &str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        let (on_fatal, running) = (self.on_fatal.clone(), self.running.clone());
        let thread = name.to_owned();
        let guarded = async move {
            let result = AssertUnwindSafe(task).catch_unwind().await;
            drop(running);
            if let Err(panic) = result {
                let message = panic_message(panic.as_ref());
                on_fatal(&format!("thread {thread} panicked: {message}"));
                resume_unwind(panic);
            }
        };
        self.runtime.spawner.spawn_dedicated(name, guarded)
    }

    /// Starts `count` threads, each with its own queue. They stop when the result is dropped.
    pub(crate) fn pool<T, F: Future<Output = ()> + Send + 'static>(
        &self,
        name: &str,
        count: usize,
        run: impl Fn(mpsc::UnboundedReceiver<T>) -> F,
    ) -> Pool<T> {
        let start = |number| {
            let (sender, receiver) = mpsc::unbounded();
            self.spawn(&numbered(name, number), run(receiver));
            sender
        };
        Pool((0..count.max(1)).map(start).collect())
    }
}

/// Returns the name of one thread of a pool. The first has the name of the pool.
pub(crate) fn numbered(name: &str, number: usize) -> String {
    match number {
        0 => name.to_owned(),
        _ => format!("{name}-{number}"),
    }
}

/// The queues of a pool of threads.
pub(crate) struct Pool<T>(Vec<mpsc::UnboundedSender<T>>);

impl<T> Pool<T> {
    /// Queues `work`. All work with the same `key` is done by one thread, in order.
    pub(crate) fn send(&self, key: usize, work: T) {
        // A thread stops before its pool only after a fatal error.
        let _ = self.0[key % self.0.len()].unbounded_send(work);
    }
}
