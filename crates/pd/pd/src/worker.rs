//! A thread for calls that may compute for long, such as lists and watches.
//!
//! They must not run on the threads of gRPC or of the port. Those also carry timestamps and, in an
//! embedded PD, store liveness.

use futures::channel::mpsc;
use futures::future::{BoxFuture, join};
use futures::{FutureExt as _, StreamExt as _};
use runtime::{Runtime, Shutdown};

type Task = BoxFuture<'static, ()>;

/// Runs tasks concurrently on one dedicated thread.
pub(crate) struct Worker {
    tasks: mpsc::UnboundedSender<Task>,
    runtime: Runtime,
}

impl Worker {
    /// Starts the thread. After `stop`, it finishes the tasks that it has, and exits.
    pub(crate) fn start(name: &str, runtime: &Runtime, stop: Shutdown) -> Worker {
        // Each task is an open call, and the port bounds those.
        let (tasks, queue) = mpsc::unbounded::<Task>();

        let closer = tasks.clone();
        let closing = async move {
            stop.wait().await;
            closer.close_channel();
        };
        let running = queue
            .for_each_concurrent(None, std::convert::identity)
            .boxed();

        let thread = join(closing, running).map(drop);
        drop(runtime.spawner.spawn_dedicated(name, thread));

        Worker {
            tasks,
            runtime: runtime.clone(),
        }
    }

    /// Runs `task` on the thread.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        // A call that arrives after the stop must still tell its client to look for the leader.
        if let Err(rejected) = self.tasks.unbounded_send(task.boxed()) {
            drop(self.runtime.spawner.spawn(rejected.into_inner()));
        }
    }
}
