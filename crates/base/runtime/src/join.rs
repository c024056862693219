//! Join handles: the result of a spawned future, or its panic or cancellation. Independent of the
//! executor.

use std::{
    any::Any,
    future::Future,
    panic::{AssertUnwindSafe, resume_unwind},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use futures::{FutureExt, channel::oneshot};

/// Why a task has no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    /// The task was aborted, or its runtime was shut down.
    #[error("task was cancelled")]
    Cancelled,
    /// The task panicked with this message.
    #[error("task panicked: {0}")]
    Panicked(String),
    /// The OS failed to start a thread for the task.
    #[error("task was not started: {0}")]
    NotStarted(String),
}

/// A task that can be aborted.
pub(crate) trait Abort: Send + Sync {
    fn abort(&self);
}

/// A future for the result of a spawned task. Dropping the handle leaves the task running.
pub struct JoinHandle<T> {
    result: oneshot::Receiver<Result<T, JoinError>>,
    task: Option<Arc<dyn Abort>>,
}

impl<T> JoinHandle<T> {
    pub(crate) fn new(
        result: oneshot::Receiver<Result<T, JoinError>>,
        task: Option<Arc<dyn Abort>>,
    ) -> Self {
        Self { result, task }
    }

    /// Returns the handle of a task that never started.
    pub(crate) fn failed(error: JoinError) -> Self {
        let (sender, result) = oneshot::channel();
        // The receiver is still alive, so the send cannot fail.
        let _ = sender.send(Err(error));
        Self { result, task: None }
    }

    /// Drops the task's future, immediately or right after the poll in progress.
    pub fn abort(&self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.result
            .poll_unpin(cx)
            .map(|received| received.unwrap_or(Err(JoinError::Cancelled)))
    }
}

/// Splits a future into the part that an executor runs and the part that a handle awaits. A panic
/// goes to the handle, or to the executor if the handle was dropped, so that it is reported exactly
/// once.
pub(crate) fn observed<F>(
    future: F,
) -> (
    impl Future<Output = ()> + Send + 'static,
    oneshot::Receiver<Result<F::Output, JoinError>>,
)
where
    F: Future<Output: Send + 'static> + Send + 'static,
{
    let (sender, receiver) = oneshot::channel();
    let task = async move {
        match AssertUnwindSafe(future).catch_unwind().await {
            Ok(output) => {
                let _ = sender.send(Ok(output));
            }
            Err(payload) => {
                let error = JoinError::Panicked(panic_message(payload.as_ref()));
                if sender.send(Err(error)).is_err() {
                    resume_unwind(payload);
                }
            }
        }
    };
    (task, receiver)
}

/// Returns the message of a panic payload.
pub fn panic_message(payload: &(dyn Any + Send)) -> String {
    if let Some(message) = payload.downcast_ref::<&str>() {
        (*message).to_owned()
    } else if let Some(message) = payload.downcast_ref::<String>() {
        message.clone()
    } else {
        "(panic without a message)".to_owned()
    }
}
