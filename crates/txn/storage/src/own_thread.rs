//! Runs work that cannot yield in time on a thread of its own, so that it blocks no thread of the
//! read pool.
//!
//! The kernel preempts such a thread. The work must poll its flag, and end soon after that is set.
//! Short and long work have separate limits, so that a row that is merely large never waits for
//! rows that take hours.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt as _;
use futures::channel::mpsc::{self, UnboundedReceiver, UnboundedSender};
use futures::future::{Either, select};
use futures::lock::Mutex;
use runtime::{JoinError, Priority, Runtime};

use crate::{Error, Result};

/// The threads of each [`Length`]. Further work waits. There are more than cores, so that a few
/// endless requests delay other long ones but do not block them.
const THREADS_MAX: usize = 32;

/// The flag of short work is set after this time.
pub(crate) const SHORT_WORK_MAX: Duration = Duration::from_millis(100);

/// How long work may take.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Length {
    /// Up to [`SHORT_WORK_MAX`].
    Short,
    /// Until its request is cancelled. It gets a small share of the CPU while other threads are
    /// busy.
    Long,
}

/// A semaphore. That of tokio would make every program that embeds the storage depend on tokio.
#[derive(Clone)]
struct Permits {
    /// Has one message for each free permit.
    free: Arc<Mutex<UnboundedReceiver<()>>>,
    release: UnboundedSender<()>,
}

/// The right to run one thread. Dropping it makes it free.
struct Permit(UnboundedSender<()>);

impl Permits {
    fn new() -> Permits {
        let (release, free) = mpsc::unbounded();
        for _ in 0..THREADS_MAX {
            release.unbounded_send(()).expect("the receiver exists");
        }

        Permits {
            free: Arc::new(Mutex::new(free)),
            release,
        }
    }

    async fn acquire(&self) -> Permit {
        self.free.lock().await.next().await;

        Permit(self.release.clone())
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        // The receiver is gone only if the storage is.
        let _ = self.0.unbounded_send(());
    }
}

/// Sets its flag when it is dropped.
struct CancelOnDrop(Arc<AtomicBool>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Starts the threads. Clones share their limits.
#[derive(Clone)]
pub(crate) struct OwnThreads {
    runtime: Runtime,
    short: Permits,
    long: Permits,
}

impl OwnThreads {
    pub(crate) fn new(runtime: &Runtime) -> OwnThreads {
        OwnThreads {
            runtime: runtime.clone(),
            short: Permits::new(),
            long: Permits::new(),
        }
    }

    /// Runs `work`, whose argument becomes true if its time is over or the returned future is
    /// dropped.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        length: Length,
        work: impl FnOnce(Arc<AtomicBool>) -> T + Send + 'static,
    ) -> Result<T> {
        let permit = match length {
            Length::Short => self.short.acquire().await,
            Length::Long => self.long.acquire().await,
        };

        let is_cancelled = Arc::new(AtomicBool::new(false));
        let cancel = CancelOnDrop(is_cancelled.clone());

        let task = async move {
            let _permit = permit;
            work(is_cancelled)
        };
        let spawner = &self.runtime.spawner;
        let thread = pin!(match length {
            Length::Short => spawner.spawn_dedicated("slow-read", task),
            Length::Long => Priority::Lowest.spawn(spawner, "slow-read", task),
        });

        let result = match length {
            Length::Long => thread.await,
            Length::Short => {
                match select(thread, pin!(self.runtime.timer.sleep(SHORT_WORK_MAX))).await {
                    Either::Left((result, _)) => result,
                    Either::Right(((), thread)) => {
                        drop(cancel);
                        thread.await
                    }
                }
            }
        };

        result.map_err(|error| match error {
            JoinError::NotStarted(_) => Error::SchedTooBusy,
            JoinError::Cancelled | JoinError::Panicked(_) => Error::Closed,
        })
    }
}
