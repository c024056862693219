//! A tokio runtime on a thread of its own, apart from the threads of the data path.

use std::io;

use runtime::{JoinHandle, Runtime, Shutdown};
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Handle};

/// A running event loop.
pub struct EventLoop {
    /// Spawns tasks on it.
    pub handle: Handle,
    /// Resolves after the loop has stopped and dropped its tasks, and with them their sockets.
    pub thread: JoinHandle<()>,
}

impl EventLoop {
    /// Starts a thread with this name, which runs until `stop` is triggered.
    pub fn start(name: &str, runtime: &Runtime, stop: &Shutdown) -> io::Result<EventLoop> {
        let event_loop = Builder::new_current_thread().enable_all().build()?;
        let handle = event_loop.handle().clone();

        // The future blocks its thread in tokio's event loop.
        let stopped = stop.wait();
        let thread = runtime.spawner.spawn_dedicated(name, async move {
            event_loop.block_on(stopped);
            drop(event_loop);
        });

        Ok(EventLoop { handle, thread })
    }

    /// Makes this loop watch a bound socket.
    pub fn register(&self, listener: std::net::TcpListener) -> io::Result<TcpListener> {
        let _entered = self.handle.enter();

        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener)
    }
}
