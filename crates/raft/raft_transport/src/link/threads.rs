//! The threads that read links. They run nothing that blocks, and start with their first link.

use std::io;

use http_port::EventLoop;
use parking_lot::Mutex;
use runtime::{Runtime, Shutdown};
use tokio::runtime::Handle;

/// Event loops that get new tasks in turn.
pub(crate) struct LinkThreads {
    name: &'static str,
    count: usize,
    runtime: Runtime,
    shutdown: Shutdown,
    /// The loop of the latest task is the last.
    started: Mutex<Vec<Handle>>,
}

impl LinkThreads {
    pub(crate) fn new(
        name: &'static str,
        count: usize,
        runtime: &Runtime,
        shutdown: &Shutdown,
    ) -> LinkThreads {
        LinkThreads {
            name,
            count,
            runtime: runtime.clone(),
            shutdown: shutdown.clone(),
            started: Mutex::default(),
        }
    }

    /// Runs `task` until the shutdown. Fails if the process has no file descriptor left.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> io::Result<()> {
        self.next_loop()?.spawn(task);
        Ok(())
    }

    fn next_loop(&self) -> io::Result<Handle> {
        if self.shutdown.is_triggered() {
            return Err(io::Error::other("the node is stopping"));
        }

        let mut started = self.started.lock();
        let event_loop = match started.len() < self.count {
            true => EventLoop::start(self.name, &self.runtime, &self.shutdown)?.handle,
            false => started.remove(0),
        };

        started.push(event_loop.clone());
        Ok(event_loop)
    }
}
