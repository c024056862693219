//! A broadcast shutdown signal. It only wakes the waiters; each of them decides how to stop.

use std::{
    collections::BTreeMap,
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use parking_lot::Mutex;

#[derive(Default)]
struct State {
    triggered: bool,
    waiters: BTreeMap<u64, Waker>,
    last_id: u64,
}

/// Creates a shutdown trigger and its signal.
#[must_use]
pub fn shutdown_pair() -> (ShutdownTrigger, Shutdown) {
    let state = Arc::new(Mutex::new(State::default()));
    (
        ShutdownTrigger {
            state: state.clone(),
        },
        Shutdown { state },
    )
}

/// Triggers the shutdown signal, explicitly or on drop.
pub struct ShutdownTrigger {
    state: Arc<Mutex<State>>,
}

impl ShutdownTrigger {
    /// Triggers the signal. Further calls have no effect.
    pub fn trigger(&self) {
        let waiters = {
            let mut state = self.state.lock();
            state.triggered = true;
            std::mem::take(&mut state.waiters)
        };
        for waker in waiters.into_values() {
            waker.wake();
        }
    }
}

impl Drop for ShutdownTrigger {
    fn drop(&mut self) {
        self.trigger();
    }
}

/// The shutdown signal. Cheap to clone.
#[derive(Clone)]
pub struct Shutdown {
    state: Arc<Mutex<State>>,
}

impl Shutdown {
    /// Returns whether the signal was triggered.
    #[must_use]
    pub fn is_triggered(&self) -> bool {
        self.state.lock().triggered
    }

    /// Returns a future that completes once the signal is triggered.
    pub fn wait(&self) -> ShutdownWait {
        ShutdownWait {
            state: self.state.clone(),
            id: None,
        }
    }
}

/// The future returned by [`Shutdown::wait`].
#[must_use = "a future does nothing unless awaited"]
pub struct ShutdownWait {
    state: Arc<Mutex<State>>,
    id: Option<u64>,
}

impl Future for ShutdownWait {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = &mut *self;
        let mut state = this.state.lock();
        if state.triggered {
            return Poll::Ready(());
        }
        let id = *this.id.get_or_insert_with(|| {
            state.last_id += 1;
            state.last_id
        });
        state.waiters.insert(id, cx.waker().clone());
        Poll::Pending
    }
}

impl Drop for ShutdownWait {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            let waker = self.state.lock().waiters.remove(&id);
            drop(waker);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, executor::block_on};

    use super::*;

    #[test]
    fn every_waiter_wakes_and_late_ones_need_not_wait() {
        let (trigger, signal) = shutdown_pair();
        let mut waits = [signal.wait(), signal.clone().wait()];
        assert!(waits.iter_mut().all(|wait| wait.now_or_never().is_none()));
        assert!(!signal.is_triggered());
        trigger.trigger();
        assert!(signal.is_triggered());
        for wait in waits {
            block_on(wait);
        }
        block_on(signal.wait());
    }

    #[test]
    fn dropped_trigger_fires_and_dropped_wait_unregisters() {
        let (trigger, signal) = shutdown_pair();
        let mut wait = signal.wait();
        assert!((&mut wait).now_or_never().is_none());
        assert_eq!(signal.state.lock().waiters.len(), 1);
        drop(wait);
        assert_eq!(signal.state.lock().waiters.len(), 0);
        drop(trigger);
        assert!(signal.is_triggered());
    }
}
