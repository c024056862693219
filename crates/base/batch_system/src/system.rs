//! The system: the state shared by its threads and routers, its start and its shutdown.
//!
//! Each polling thread is a task of the runtime: a dedicated thread, or under a stepper a task
//! whose steps the seed orders (see `round`). Shutdown follows the same steps whatever triggers it:
//!
//! 1. The tasks are aborted, by [`BatchSystem::shutdown`] or by the runtime's shutdown. A poll in
//!    progress finishes first, and with threads a poll is an entire round.
//! 2. Each task drops its [`Worker`], and the last one drops [`End`]. No machine is in a round any
//!    more, and they are closed and dropped one by one.
//! 3. Then the callers waiting in `shutdown` return.

use std::{
    convert::Infallible,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    thread::{self, ThreadId},
};

use futures::FutureExt;
use parking_lot::Mutex;
use runtime::{JoinError, JoinHandle, Runtime, Stepper, panic_message};

use crate::{
    Config, Machine, Panicked, Poller, Router,
    mailbox::{Closed, Mailbox, Remains},
    order::Order,
    ready::Ready,
    registry::Registry,
    round::Worker,
};

/// The reason why a system did not start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A thread did not start.
    #[error("failed to start a thread of {name}: {source}")]
    Thread {
        /// Name of the system.
        name: String,
        /// The runtime's error.
        source: JoinError,
    },
}

/// Result of starting a system.
pub type Result<T> = std::result::Result<T, Error>;

/// Owns the threads of a system. Dropping it shuts the system down.
pub struct BatchSystem<M: Machine> {
    core: Arc<Core<M>>,
    tasks: Vec<JoinHandle<()>>,
    /// Closed when the shutdown is complete. Nothing is ever sent.
    ended: Mutex<mpsc::Receiver<Infallible>>,
}

impl<M: Machine> BatchSystem<M> {
    /// Starts polling on the executor of `runtime`: threads named after `name`, or its stepper.
    /// `new_poller` creates the poller of each thread from the thread's number, and a new one after
    /// a panic.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Thread`] if a thread cannot be started.
    pub fn start<P: Poller<M>>(
        runtime: &Runtime,
        name: &str,
        config: Config,
        new_poller: impl Fn(&Router<M>, usize) -> P + Send + Sync + 'static,
    ) -> Result<(Router<M>, Self)> {
        let new_poller: NewPoller<M> =
            Box::new(move |router, thread| Box::new(new_poller(router, thread)));
        let stepper = runtime.stepper();
        let order = match stepper {
            Some(_) => Order::Seeded(runtime.rng.fork()),
            None => Order::Arrival,
        };
        let core = Core::new(name, config, order, stepper, new_poller);
        let (workers, ended) = core.workers();
        let mut system = Self {
            core: core.clone(),
            tasks: Vec::new(),
            ended: Mutex::new(ended),
        };
        for (thread, worker) in workers.into_iter().enumerate() {
            let mut task = runtime
                .spawner
                .spawn_dedicated(&format!("{name}-{thread}"), worker.work());
            // A worker never ends by itself.
            if let Some(Err(source)) = (&mut task).now_or_never() {
                // The workers that are left are dropped before `system`, which waits for that.
                return Err(Error::Thread {
                    name: name.to_owned(),
                    source,
                });
            }
            system.tasks.push(task);
        }
        Ok((Router::new(core), system))
    }

    /// Returns the number of panics since the start.
    #[must_use]
    pub fn panics(&self) -> u64 {
        self.core.panics.load(Ordering::Relaxed)
    }

    /// Stops the system. Rounds in progress are completed (under a stepper they are aborted), then
    /// all machines are dropped with their undelivered messages. Returns when that is done. If a
    /// thread of this system calls it, the shutdown completes after that thread's round instead.
    /// Further calls have no effect.
    pub fn shutdown(&self) {
        for task in &self.tasks {
            task.abort();
        }
        let is_own = self.core.threads.lock().contains(&thread::current().id());
        if !is_own {
            // The only possible result is that the channel is closed.
            let _ = self.ended.lock().recv();
        }
    }
}

impl<M: Machine> Drop for BatchSystem<M> {
    fn drop(&mut self) {
        self.shutdown();
    }
}

pub(crate) type NewPoller<M> = Box<dyn Fn(&Router<M>, usize) -> Box<dyn Poller<M>> + Send + Sync>;

/// The state shared by threads and routers.
pub(crate) struct Core<M: Machine> {
    name: String,
    pub(crate) config: Config,
    pub(crate) order: Order,
    pub(crate) stepper: Option<Stepper>,
    new_poller: NewPoller<M>,
    pub(crate) registry: Registry<M>,
    pub(crate) ready: Ready<M>,
    /// The threads that run machines or the shutdown. A shutdown called from one of them must not
    /// wait.
    pub(crate) threads: Mutex<Vec<ThreadId>>,
    panics: AtomicU64,
    /// The number of messages rejected by full mailboxes.
    pub(crate) rejected: AtomicU64,
}

impl<M: Machine> Core<M> {
    pub(crate) fn new(
        name: &str,
        config: Config,
        order: Order,
        stepper: Option<Stepper>,
        new_poller: NewPoller<M>,
    ) -> Arc<Self> {
        Arc::new(Self {
            name: name.to_owned(),
            config: config.at_least_one(),
            order,
            stepper,
            new_poller,
            registry: Registry::new(),
            ready: Ready::new(),
            threads: Mutex::default(),
            panics: AtomicU64::new(0),
            rejected: AtomicU64::new(0),
        })
    }

    /// The workers, and a channel that is closed when the end is over. To be called once.
    pub(crate) fn workers(self: &Arc<Self>) -> (Vec<Worker<M>>, mpsc::Receiver<Infallible>) {
        let (ending, ended) = mpsc::channel();
        let end = Arc::new(End {
            core: self.clone(),
            _ending: ending,
        });
        let worker = |thread| Worker::new(self.clone(), thread, end.clone());
        ((0..self.config.threads).map(worker).collect(), ended)
    }

    pub(crate) fn new_poller(self: &Arc<Self>, thread: usize) -> Box<dyn Poller<M>> {
        (self.new_poller)(&Router::new(self.clone()), thread)
    }

    /// Closes a mailbox. False when it was closed before.
    pub(crate) fn close(&self, mailbox: &Mailbox<M>) -> bool {
        match mailbox.close() {
            Closed::Now(remains) => self.discard(mailbox.id(), remains),
            Closed::AfterRound => {}
            Closed::Before => return false,
        }
        true
    }

    /// Drops a machine that is over, then its messages, and makes its id free.
    pub(crate) fn discard(&self, id: u64, remains: Remains<M>) {
        if let Err(payload) = catch_unwind(AssertUnwindSafe(|| drop(remains))) {
            self.report(&Panicked {
                id: Some(id),
                message: panic_message(payload.as_ref()),
                lost: vec![id],
            });
        }
        self.registry.remove(id);
    }

    /// Counts and reports a panic.
    pub(crate) fn report(&self, panicked: &Panicked) {
        self.panics.fetch_add(1, Ordering::Relaxed);
        if let Some(stepper) = &self.stepper {
            let Panicked { id, message, .. } = panicked;
            let place = match id {
                Some(id) => format!("machine {id}"),
                None => "end of a round".to_owned(),
            };
            stepper.record_panic(format!("{}: {place}: {message}", self.name));
        }
        if let Some(handler) = &self.config.on_panic {
            handler(panicked);
        }
    }
}

/// Dropped with the last worker.
pub(crate) struct End<M: Machine> {
    core: Arc<Core<M>>,
    /// Closes the channel when the end is over.
    _ending: mpsc::Sender<Infallible>,
}

impl<M: Machine> Drop for End<M> {
    fn drop(&mut self) {
        let core = &self.core;
        core.threads.lock().push(thread::current().id());
        core.registry.close();
        for mailbox in core.registry.all() {
            core.close(&mailbox);
        }
        core.ready.clear();
    }
}
