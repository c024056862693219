//! Inline tasks: a task that its caller polls, and that moves to the pool when the caller drops it
//! or the task requests it.
//!
//! A small command has almost nothing to compute, and sending it to a pool costs two thread
//! wake-ups, more than the command itself. So it runs inline, where its caller polls it. `Drop`
//! guarantees that a write runs to completion whatever its caller does. A task that needs disk I/O
//! continues in the pool, with everything that it holds.
//!
//! A pool that shuts down drops its tasks and accepts no new ones. A task that is dropped before it
//! submits a write has written nothing. After that the outcome is unknown, and the caller gets an
//! undetermined result: it must not blindly retry a write that may have been applied.
//!
//! Must never: let a task read files before it has entered the pool, since the caller's thread must
//! not block.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::task::{Context, Poll};

use futures::FutureExt as _;
use futures::channel::oneshot;
use yatp::{Pool, TaskOptions};

use crate::memory::REQUEST_OVERHEAD;
use crate::{Error, Result};

const CALLER: u8 = 0;
/// The task is moving from the caller to the pool.
const LEAVING: u8 = 1;
const POOL: u8 = 2;

/// A task is allocated and moved for each command, and is most of the memory charged for one. This
/// bound catches state that is stored in it twice.
const TASK_BYTES_MAX: usize = REQUEST_OVERHEAD;

/// Where a task runs, and whether it has submitted a write. Clones share their state.
#[derive(Clone, Debug)]
pub(super) struct Place(Arc<Progress>);

#[derive(Debug)]
struct Progress {
    place: AtomicU8,
    /// Whether the task has submitted a write.
    writes: AtomicBool,
}

impl Place {
    /// Starts on the caller's thread.
    pub(super) fn inline() -> Self {
        Self::starting_at(CALLER)
    }

    /// Starts in the pool.
    pub(super) fn pool() -> Self {
        Self::starting_at(POOL)
    }

    fn starting_at(place: u8) -> Self {
        Self(Arc::new(Progress {
            place: AtomicU8::new(place),
            writes: AtomicBool::new(false),
        }))
    }

    /// Marks that the task may have written, even if it is dropped.
    pub(super) fn begin_to_write(&self) {
        self.0.writes.store(true, Ordering::Release);
    }

    /// Returns the error for a task that was dropped without a result.
    fn dropped_error(&self) -> Error {
        if self.0.writes.load(Ordering::Acquire) {
            Error::undetermined()
        } else {
            Error::Closed
        }
    }

    /// Whether it may read files.
    pub(super) fn is_pool(&self) -> bool {
        self.0.place.load(Ordering::Acquire) == POOL
    }

    /// Moves the task to the pool, unless it is there already.
    pub(super) async fn enter_pool(&self) {
        poll_fn(|_| {
            if self.is_pool() {
                return Poll::Ready(());
            }
            // The poller checks this state after `Pending`, so no wake-up is needed.
            self.0.place.store(LEAVING, Ordering::Release);
            Poll::Pending
        })
        .await;
    }

    fn is_leaving(&self) -> bool {
        self.0.place.load(Ordering::Acquire) == LEAVING
    }

    fn entered_pool(&self) {
        self.0.place.store(POOL, Ordering::Release);
    }
}

/// A task in the pool. A task that ends without a result was dropped by a pool that is shutting
/// down.
pub(super) struct Pooled<T> {
    receiver: oneshot::Receiver<Result<T>>,
    place: Place,
}

impl<T> Future for Pooled<T> {
    type Output = Result<T>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<T>> {
        let polled = self.receiver.poll_unpin(cx);
        polled.map(|result| result.unwrap_or_else(|_| Err(self.place.dropped_error())))
    }
}

/// Spawns `task` in the pool, where it runs even if the result is dropped.
pub(super) fn in_pool<T: Send + 'static>(
    pool: &Pool,
    options: TaskOptions,
    place: Place,
    task: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<Pooled<T>> {
    let (sender, receiver) = oneshot::channel();
    let run = task.map(move |result| drop(sender.send(result)));
    pool.spawn(options, run)
        .map_err(|_| place.dropped_error())?;
    Ok(Pooled { receiver, place })
}

/// A task that runs inline until it moves to the pool. Its owner must poll it when it is woken, or
/// drop it: other commands may be waiting for its latches.
pub(super) struct InlineTask<F, T>
where
    F: Future<Output = Result<T>> + Send + 'static,
    T: Send + 'static,
{
    state: State<F, T>,
    pool: Pool,
    options: TaskOptions,
    place: Place,
}

enum State<F, T> {
    Here(Pin<Box<F>>),
    There(Pooled<T>),
    Ended,
}

impl<F, T> InlineTask<F, T>
where
    F: Future<Output = Result<T>> + Send + 'static,
    T: Send + 'static,
{
    /// Runs `task` inline, and on `pool` once it requests that through `place` or is dropped
    /// unfinished.
    pub(super) fn new(task: F, pool: Pool, options: TaskOptions, place: Place) -> Self {
        const { assert!(size_of::<F>() <= TASK_BYTES_MAX, "the task is too large") };
        Self {
            state: State::Here(Box::pin(task)),
            pool,
            options,
            place,
        }
    }

    /// Moves the task to the pool. A closed pool drops it, which releases its admission, and its
    /// latches unless it has submitted a write. A submitted write proceeds regardless.
    fn move_to_pool(&self, task: Pin<Box<F>>) -> Result<Pooled<T>> {
        self.place.entered_pool();
        in_pool(&self.pool, self.options, self.place.clone(), task)
    }
}

impl<F, T> Future for InlineTask<F, T>
where
    F: Future<Output = Result<T>> + Send + 'static,
    T: Send + 'static,
{
    type Output = Result<T>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<T>> {
        // Take the task out while it runs: if it panics, unwinding drops it and it is not polled
        // again.
        let mut pooled = match std::mem::replace(&mut self.state, State::Ended) {
            State::Here(mut task) => {
                if let Poll::Ready(result) = task.as_mut().poll(cx) {
                    return Poll::Ready(result);
                }
                if !self.place.is_leaving() {
                    self.state = State::Here(task);
                    return Poll::Pending;
                }
                match self.move_to_pool(task) {
                    Ok(pooled) => pooled,
                    Err(error) => return Poll::Ready(Err(error)),
                }
            }
            State::There(pooled) => pooled,
            State::Ended => panic!("polled after completion"),
        };
        let polled = pooled.poll_unpin(cx);
        if polled.is_pending() {
            self.state = State::There(pooled);
        }
        polled
    }
}

impl<F, T> Drop for InlineTask<F, T>
where
    F: Future<Output = Result<T>> + Send + 'static,
    T: Send + 'static,
{
    fn drop(&mut self) {
        if let State::Here(task) = std::mem::replace(&mut self.state, State::Ended) {
            drop(self.move_to_pool(task));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use runtime::Stepper;

    use super::*;

    struct Bench {
        stepper: Stepper,
        pool: Pool,
        ended: Arc<AtomicUsize>,
    }

    impl Bench {
        fn new() -> Self {
            let stepper = Stepper::new(7);
            let pool = yatp::Builder::new("carried").build_stepped(&stepper);
            Self {
                stepper,
                pool,
                ended: Arc::default(),
            }
        }

        /// Returns a task that waits for the sender, and then enters the pool if `enters` is set.
        fn inline_task(
            &self,
            enters: bool,
        ) -> (
            oneshot::Sender<()>,
            InlineTask<impl Future<Output = Result<()>> + Send + use<>, ()>,
        ) {
            let (go, gone) = oneshot::channel();
            let ended = Arc::clone(&self.ended);
            let place = Place::inline();
            let here = place.clone();
            let task = async move {
                gone.await.unwrap();
                if enters {
                    here.enter_pool().await;
                    assert!(here.is_pool());
                }
                ended.fetch_add(1, Ordering::Relaxed);
                Ok(())
            };
            let pool = self.pool.clone();
            (
                go,
                InlineTask::new(task, pool, TaskOptions::default(), place),
            )
        }

        fn ended(&self) -> usize {
            self.stepper.run_until_stalled();
            self.ended.load(Ordering::Relaxed)
        }
    }

    #[test]
    fn task_runs_inline_and_only_once() {
        let bench = Bench::new();
        let (go, mut inline) = bench.inline_task(false);
        assert!((&mut inline).now_or_never().is_none());
        go.send(()).unwrap();
        assert_eq!(bench.ended(), 0, "the pool must not run it");
        assert!((&mut inline).now_or_never().is_some());
        drop(inline);
        assert_eq!(bench.ended(), 1);
    }

    #[test]
    fn dropped_task_continues_in_the_pool() {
        let bench = Bench::new();
        let (go_first, first) = bench.inline_task(false);
        let (go_second, mut second) = bench.inline_task(true);
        assert!((&mut second).now_or_never().is_none());
        drop((first, second));
        assert_eq!(bench.ended(), 0);
        go_first.send(()).unwrap();
        go_second.send(()).unwrap();
        assert_eq!(bench.ended(), 2);
    }

    #[test]
    fn task_that_enters_the_pool_returns_its_result_to_the_caller() {
        let bench = Bench::new();
        let (go, mut inline) = bench.inline_task(true);
        go.send(()).unwrap();
        assert!((&mut inline).now_or_never().is_none());
        assert_eq!(bench.ended.load(Ordering::Relaxed), 0);
        assert_eq!(bench.ended(), 1, "without another poll of its caller");
        assert!(matches!((&mut inline).now_or_never(), Some(Ok(()))));
    }

    #[test]
    fn task_that_enters_a_closed_pool_fails() {
        let bench = Bench::new();
        let (go, mut inline) = bench.inline_task(true);
        go.send(()).unwrap();
        bench.pool.shutdown();
        let ended = (&mut inline).now_or_never();
        assert!(matches!(ended, Some(Err(Error::Closed))), "{ended:?}");
        assert_eq!(bench.ended(), 0);
    }

    #[test]
    fn a_task_that_panics_is_not_polled_again() {
        let bench = Bench::new();
        let task = async { panic!("on purpose") };
        let place = Place::inline();
        let pool = bench.pool.clone();
        let mut inline: InlineTask<_, ()> =
            InlineTask::new(task, pool, TaskOptions::default(), place);
        let caught = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            (&mut inline).now_or_never()
        }));
        assert!(caught.is_err());
        drop(inline);
        assert_eq!(bench.ended(), 0);
    }
}
