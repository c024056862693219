//! Counts the requests in flight, so that shutdown can wait for them and for nothing else.
//!
//! gRPC's own drain would also wait for idle connections; those are not counted here.
//!
//! A request increments the count before it checks the closed flag, and shutdown sets the flag
//! before it reads the count. These operations are sequentially consistent, so shutdown waits for
//! every admitted request.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Poll;

use futures::task::AtomicWaker;
use runtime::{Shutdown, ShutdownTrigger, ShutdownWait, shutdown_pair};

struct Shared {
    count: AtomicUsize,
    waiting: AtomicWaker,
    /// Set when no more requests are accepted.
    is_closed: AtomicBool,
    /// Triggered together with `is_closed`, to wake waiters.
    close: ShutdownTrigger,
    closing: Shutdown,
}

impl Default for Shared {
    fn default() -> Self {
        let (close, closing) = shutdown_pair();
        Shared {
            count: AtomicUsize::new(0),
            waiting: AtomicWaker::new(),
            is_closed: AtomicBool::new(false),
            close,
            closing,
        }
    }
}

/// A counter of requests; clones share it.
#[derive(Clone, Default)]
pub struct InFlight {
    shared: Arc<Shared>,
}

/// A guard that counts one request until it is dropped.
pub(crate) struct Request {
    shared: Arc<Shared>,
}

impl InFlight {
    /// Begins a request.
    pub(crate) fn begin(&self) -> Request {
        self.shared.count.fetch_add(1, Ordering::SeqCst);
        Request {
            shared: self.shared.clone(),
        }
    }

    /// Rejects new requests and ends the streams that carry requests. gRPC itself keeps running.
    pub fn close(&self) {
        self.shared.is_closed.store(true, Ordering::SeqCst);
        self.shared.close.trigger();
    }

    /// Returns whether new requests are rejected.
    pub(crate) fn is_closed(&self) -> bool {
        self.shared.is_closed.load(Ordering::SeqCst)
    }

    /// Resolves once new requests are rejected.
    pub(crate) fn closing(&self) -> ShutdownWait {
        self.shared.closing.wait()
    }

    /// Returns the number of requests in flight.
    pub fn count(&self) -> usize {
        self.shared.count.load(Ordering::SeqCst)
    }

    /// Resolves once no request is in flight. Only one caller may wait at a time.
    pub async fn wait_idle(&self) {
        poll_fn(|cx| {
            // Register before checking, so that a request that ends afterwards finds the waker.
            self.shared.waiting.register(cx.waker());
            if self.count() == 0 {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        if self.shared.count.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.shared.waiting.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use futures::task::noop_waker;

    use super::*;

    #[test]
    fn a_wait_ends_with_the_last_request() {
        let in_flight = InFlight::default();
        assert!(in_flight.wait_idle().now_or_never().is_some());
        let (first, second) = (in_flight.begin(), in_flight.begin());
        assert_eq!(in_flight.count(), 2);
        let mut wait_idle = Box::pin(in_flight.wait_idle());
        let waker = noop_waker();
        let mut cx = std::task::Context::from_waker(&waker);
        assert!(wait_idle.poll_unpin(&mut cx).is_pending());
        drop(first);
        assert!(wait_idle.poll_unpin(&mut cx).is_pending());
        drop(second);
        assert!(wait_idle.poll_unpin(&mut cx).is_ready());
    }
}
