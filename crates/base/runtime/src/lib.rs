//! Crate root: the modules and [`Runtime`]. There are two executors, threaded and stepped, and
//! there must never be a third.
#![doc = include_str!("../README.md")]

mod backoff;
mod byte_queue;
mod join;
mod jumps;
mod panics;
mod priority;
pub mod quota;
mod rng;
mod shutdown;
mod spawner;
mod stepper;
pub mod task;
mod threads;
mod time;
mod timer;
mod wakeups;

pub use backoff::Backoff;
pub use byte_queue::{ByteQueue, PushError, QueueClosed};
pub use join::{JoinError, JoinHandle, panic_message};
pub use panics::{abort_on_panic, catch_expected_panic};
pub use priority::Priority;
pub use rng::Rng;
pub use shutdown::{Shutdown, ShutdownTrigger, ShutdownWait, shutdown_pair};
pub use spawner::Spawner;
pub use stepper::{Runnable, Stepper};
pub use time::{Clock, Instant, VirtualClock};
pub use timer::{Elapsed, Sleep, Timer};
pub use wakeups::{deferrable, with_deferred_wakeups};

/// The clock, timer, random source and spawner of a node. Cheap to clone; clones share the runtime.
#[derive(Clone)]
pub struct Runtime {
    /// Monotonic and wall time.
    pub clock: Clock,
    /// Sleeps and timeouts.
    pub timer: Timer,
    /// Random numbers.
    pub rng: Rng,
    /// Spawns tasks.
    pub spawner: Spawner,
}

impl Runtime {
    /// Creates the production runtime: system clocks, OS randomness, `background_threads` threads
    /// (at least one) named after `name`, and a timer thread. The threads run until
    /// [`Runtime::shutdown`].
    pub fn system(name: &str, background_threads: usize) -> std::io::Result<Self> {
        let clock = Clock::system();
        let timers = timer::TimerQueue::new(clock.clone());
        let threads = threads::Threads::start(name, background_threads, timers.clone())?;
        Ok(Self {
            timer: Timer::new(timers, clock.clone()),
            clock,
            rng: Rng::from_os(),
            spawner: Spawner::threads(threads),
        })
    }

    /// Returns the stepper that drives this runtime, if any. Pools use it to choose their executor.
    #[must_use]
    pub fn stepper(&self) -> Option<Stepper> {
        self.spawner.stepper()
    }

    /// Shuts the runtime down: rejects new tasks, lets running polls finish, drops all other
    /// futures, oldest first, and joins all threads except the calling one. A [`Sleep`] of this
    /// runtime never completes afterwards.
    pub fn shutdown(&self) {
        self.spawner.shutdown();
    }
}
