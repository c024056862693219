//! Early responses (async apply): responding when a write is committed, before it is applied.
//!
//! An async commit or 1PC prewrite has nothing to wait for once its write cannot be lost: until it
//! is applied, its memory locks block readers and its latches block writers.
//!
//! If the engine ends the event stream of a write without a result, the outcome is unknown. That is
//! not a failure: the write may have been applied.
//! Must never: respond twice, or before the write is committed.

use std::future::Future;
use std::pin::pin;

use futures::channel::oneshot;
use futures::future::{Either, select};
use futures::{Stream, StreamExt as _};
use kv::{Engine, Subscribed, WriteData, WriteEvent, region_error};
use kvproto_core::kvrpcpb::Context;

use super::command::WriteCommand;
use crate::{Error, Result};

/// The sender of an early response, if one is possible.
pub(super) struct Early<T>(Option<oneshot::Sender<T>>);

/// The receiving end.
pub(super) struct EarlyResponse<T>(Option<oneshot::Receiver<T>>);

impl<T> Early<T> {
    /// Returns both ends. They are inactive unless `command` supports an early response and that is
    /// `allowed`.
    pub(super) fn new<C: WriteCommand<Output = T>>(
        command: &C,
        allowed: bool,
    ) -> (Self, EarlyResponse<T>) {
        if !allowed || !command.may_answer_at_commit() {
            return (Self(None), EarlyResponse(None));
        }
        let (sender, receiver) = oneshot::channel();
        (Self(Some(sender)), EarlyResponse(Some(receiver)))
    }

    /// Sends the output, if an early response is possible.
    pub(super) fn notify(&mut self, output: &mut Option<T>) {
        if let Some(early) = self.0.take()
            && let Some(output) = output.take()
        {
            // An error means that the client is gone.
            let _ = early.send(output);
        }
    }
}

impl<T: Send + 'static> EarlyResponse<T> {
    /// Returns the early response, or else the final result.
    pub(super) async fn or(
        self,
        started: Result<impl Future<Output = Result<Option<T>>> + Send>,
    ) -> Result<T> {
        let end = pin!(started?);
        let Some(early) = self.0 else {
            return end.await?.ok_or(Error::Closed);
        };
        // Poll `end` first: it may be the inline task, which sends the early response during the
        // poll.
        match select(end, early).await {
            Either::Left((Ok(Some(output)), _)) => Ok(output),
            // An early response stays valid even if the final result of the write was lost.
            Either::Left((ended, early)) => match early.await {
                Ok(output) => Ok(output),
                Err(_) => Err(ended.err().unwrap_or(Error::Closed)),
            },
            Either::Right((Ok(output), _)) => Ok(output),
            Either::Right((Err(_), end)) => end.await?.ok_or(Error::Closed),
        }
    }
}

/// Submits a write immediately, and calls `committed` as soon as the write is committed.
pub(super) fn write_and_notify<E: Engine, F: FnOnce()>(
    engine: &E,
    ctx: Context,
    data: WriteData,
    committed: Option<F>,
) -> impl Future<Output = kv::Result<()>> + use<E, F> {
    let subscribed = Subscribed {
        committed: committed.is_some(),
        ..Subscribed::default()
    };
    notify_at_commit(engine.async_write(ctx, data, subscribed), committed)
}

async fn notify_at_commit(
    mut events: impl Stream<Item = WriteEvent> + Unpin,
    mut notify: Option<impl FnOnce()>,
) -> kv::Result<()> {
    while let Some(event) = events.next().await {
        match event {
            WriteEvent::Proposed => {}
            WriteEvent::Committed => {
                if let Some(notify) = notify.take() {
                    notify();
                }
            }
            WriteEvent::Finished(result) => return result,
        }
    }
    Err(no_write_result())
}

/// Returns the error for a write whose event stream ended without a result.
pub(super) fn no_write_result() -> kv::Error {
    region_error::undetermined_result("the engine did not report the result of the write").into()
}
