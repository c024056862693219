//! Consumers for the results of a run of gets.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use storage::{Readiness, Result, RunConsumer};

/// Fails the test on an error.
pub(crate) struct Succeeds;

impl<T> RunConsumer<T> for Succeeds {
    fn poll_room(&mut self, _: &mut Context<'_>) -> Poll<Readiness> {
        Poll::Ready(Readiness::Free)
    }

    fn consume(&mut self, result: Result<T>) {
        result.map(drop).unwrap();
    }
}

/// Collects results, up to its capacity.
pub(crate) struct Results<T>(pub(crate) Arc<Mutex<Taken<T>>>);

pub(crate) struct Taken<T> {
    pub(crate) results: Vec<Result<T>>,
    pub(crate) capacity: usize,
    pub(crate) gone: bool,
    pub(crate) dropped: bool,
    waker: Option<Waker>,
}

impl<T> Results<T> {
    pub(crate) fn with_capacity(capacity: usize) -> Self {
        Results(Arc::new(Mutex::new(Taken {
            results: Vec::new(),
            capacity,
            gone: false,
            dropped: false,
            waker: None,
        })))
    }

    pub(crate) fn change(&self, change: impl FnOnce(&mut Taken<T>)) {
        let mut taken = self.0.lock();
        change(&mut taken);
        if let Some(waker) = taken.waker.take() {
            waker.wake();
        }
    }

    pub(crate) fn consumer(&self) -> Consumer<T> {
        Consumer(Results(self.0.clone()))
    }
}

pub(crate) struct Consumer<T>(Results<T>);

impl<T: Send + 'static> RunConsumer<T> for Consumer<T> {
    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<Readiness> {
        let mut taken = self.0.0.lock();
        if taken.gone {
            return Poll::Ready(Readiness::Gone);
        }
        if taken.results.len() < taken.capacity {
            return Poll::Ready(Readiness::Free);
        }
        taken.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    fn consume(&mut self, result: Result<T>) {
        self.0.0.lock().results.push(result);
    }
}

impl<T> Drop for Consumer<T> {
    fn drop(&mut self) {
        self.0.0.lock().dropped = true;
    }
}
