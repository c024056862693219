//! Runs work that cannot yield in time on a thread of its own, so that it blocks no thread of the
//! read pool.
//!
//! The kernel preempts such a thread, and gives it a small share while other threads are busy. The
//! work must poll its flag, and end soon after its request is cancelled.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::StreamExt as _;
use futures::channel::mpsc::{self, UnboundedReceiver, UnboundedSender};
use futures::lock::Mutex;
use runtime::{JoinError, Runtime};

use crate::{Error, Result};

/// Further work waits. There are more than cores, so that a few endless requests delay the others
/// but do not block them.
const THREADS_MAX: usize = 32;

/// Starts the threads. Clones share their limit.
#[derive(Clone)]
pub(crate) struct OwnThreads {
    runtime: Runtime,
    /// Has one message for each thread that may start.
    free: Arc<Mutex<UnboundedReceiver<()>>>,
    release: UnboundedSender<()>,
}

/// The right to run one thread.
struct Permit(UnboundedSender<()>);

impl Drop for Permit {
    fn drop(&mut self) {
        // The receiver is gone only if the storage is.
        let _ = self.0.unbounded_send(());
    }
}

/// Sets its flag when the future that awaits the work is dropped.
struct CancelOnDrop(Arc<AtomicBool>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Gives the calling thread about a tenth of the share of a normal one. On other systems than Linux
/// the call would affect the whole process.
fn lower_priority() {
    #[cfg(target_os = "linux")]
    let _ = rustix::process::nice(10);
}

impl OwnThreads {
    pub(crate) fn new(runtime: &Runtime) -> OwnThreads {
        let (release, free) = mpsc::unbounded();
        for _ in 0..THREADS_MAX {
            drop(Permit(release.clone()));
        }

        OwnThreads {
            runtime: runtime.clone(),
            free: Arc::new(Mutex::new(free)),
            release,
        }
    }

    /// Runs `work`, whose argument becomes true if the returned future is dropped.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(Arc<AtomicBool>) -> T + Send + 'static,
    ) -> Result<T> {
        self.free.lock().await.next().await;
        let permit = Permit(self.release.clone());

        let is_cancelled = Arc::new(AtomicBool::new(false));
        let _cancel = CancelOnDrop(is_cancelled.clone());

        // Under a stepper the work runs on the stepper's thread.
        let is_real_thread = self.runtime.stepper().is_none();
        let thread = self
            .runtime
            .spawner
            .spawn_dedicated("slow-read", async move {
                let _permit = permit;
                if is_real_thread {
                    lower_priority();
                }
                work(is_cancelled)
            });

        thread.await.map_err(|error| match error {
            JoinError::NotStarted(_) => Error::SchedTooBusy,
            JoinError::Cancelled | JoinError::Panicked(_) => Error::Closed,
        })
    }
}
