//! Signal handling and process exit. SIGTERM or SIGINT requests a graceful shutdown, and a second
//! signal forces an exit.

use std::io;

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

/// The signals that stop a server. They are caught from the moment this value is created.
///
/// # Examples
///
/// The `main` function of a program that runs a node until it is told to stop:
///
/// ```no_run
/// use server::Node;
/// use server::config::Config;
/// use server::signal::{self, StopSignals};
///
/// let signals = StopSignals::register()?;
/// let node = Node::start(Config::default())?;
///
/// let signal_name = signals.wait()?;
/// assert!(["SIGTERM", "SIGINT"].contains(&signal_name));
///
/// futures::executor::block_on(node.shutdown());
/// signal::exit(0);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct StopSignals(Signals);

impl StopSignals {
    /// Installs the signal handlers. Call it before announcing readiness: a supervisor may send a
    /// signal immediately afterwards and must get a graceful shutdown.
    pub fn register() -> io::Result<StopSignals> {
        Signals::new([SIGINT, SIGTERM]).map(StopSignals)
    }

    /// Blocks until SIGTERM or SIGINT arrives and returns its name. A second signal then exits the
    /// process immediately with status 1.
    pub fn wait(mut self) -> io::Result<&'static str> {
        let name = match self.0.forever().next() {
            Some(SIGINT) => "SIGINT",
            _ => "SIGTERM",
        };
        // Exits from inside the signal handler, so it works even if the shutdown hangs.
        for signal in [SIGINT, SIGTERM] {
            signal_hook::flag::register_conditional_shutdown(signal, 1, armed())?;
        }
        Ok(name)
    }
}

fn armed() -> std::sync::Arc<std::sync::atomic::AtomicBool> {
    std::sync::Arc::new(std::sync::atomic::AtomicBool::new(true))
}

/// Exits the process without running C++ static destructors or `atexit` handlers. Everything must
/// be closed and flushed first.
///
/// A thread that has used RocksDB and exits while RocksDB's static objects are being destroyed
/// locks a destroyed mutex, and RocksDB aborts the process: a graceful shutdown would look like a
/// crash.
pub fn exit(status: i32) -> ! {
    signal_hook::low_level::exit(status)
}
