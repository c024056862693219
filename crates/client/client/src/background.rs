//! The tasks that go on after their caller has returned or is gone, such as the release of locks.

use std::sync::Arc;

use futures::channel::oneshot;
use parking_lot::Mutex;
use runtime::Spawner;

/// Counts background tasks, so that a program can wait for them before it exits.
#[derive(Default)]
pub(crate) struct Background(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    tasks: usize,
    /// Dropped when no task is left.
    waiters: Vec<oneshot::Sender<()>>,
}

/// Counts one task until it ends or is cancelled.
struct Counted(Arc<Mutex<State>>);

impl Drop for Counted {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.tasks -= 1;

        let waiters = match state.tasks {
            0 => std::mem::take(&mut state.waiters),
            _ => Vec::new(),
        };
        drop(state);
        drop(waiters);
    }
}

impl Background {
    pub(crate) fn spawn(&self, spawner: &Spawner, task: impl Future<Output = ()> + Send + 'static) {
        self.0.lock().tasks += 1;
        let counted = Counted(self.0.clone());

        drop(spawner.spawn(async move {
            task.await;
            drop(counted);
        }));
    }

    /// Returns once no task is running.
    pub(crate) async fn until_idle(&self) {
        let (waiter, idle) = oneshot::channel();
        {
            let mut state = self.0.lock();
            if state.tasks == 0 {
                return;
            }
            state.waiters.push(waiter);
        }

        // The sender is only ever dropped.
        let _ = idle.await;
    }
}
