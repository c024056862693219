//! A multi-producer, single-consumer queue bounded in bytes. A push is rejected when the queue is
//! full, and the consumer takes all items at once. This suits group commit: the batch grows while
//! the consumer is busy. The queue never blocks a producer and never measures items: the producer
//! states their size.

use std::{
    future::poll_fn,
    sync::Arc,
    task::{Poll, Waker},
};

use parking_lot::Mutex;

use crate::wakeups::wake_consumer;

/// The buffers are never shrunk below this many items.
const MIN_CAPACITY: usize = 1024;

/// A queue bounded in bytes. Clones share the queue; at most one of them may wait in
/// [`ByteQueue::pop_all`] at a time.
pub struct ByteQueue<T> {
    state: Arc<Mutex<State<T>>>,
    limit: usize,
}

struct State<T> {
    items: Vec<T>,
    bytes: usize,
    closed: bool,
    consumer: Option<Waker>,
}

/// The reason why a push was rejected, with the item.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PushError<T> {
    /// The item would exceed the byte limit.
    #[error("queue is full")]
    Full(T),
    /// The queue is closed.
    #[error("queue is closed")]
    Closed(T),
}

/// The queue is closed and drained.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("queue is closed")]
pub struct QueueClosed;

impl<T> Clone for ByteQueue<T> {
    fn clone(&self) -> Self {
        Self {
            state: self.state.clone(),
            limit: self.limit,
        }
    }
}

impl<T> ByteQueue<T> {
    /// Creates a queue that holds at most `limit_bytes`, or a single item that is larger.
    #[must_use]
    pub fn new(limit_bytes: usize) -> Self {
        let state = State {
            items: vec![],
            bytes: 0,
            closed: false,
            consumer: None,
        };
        Self {
            state: Arc::new(Mutex::new(state)),
            limit: limit_bytes,
        }
    }

    /// Appends an item of size `bytes`. An empty queue accepts an item of any size, because an item
    /// above the limit would otherwise be rejected forever.
    pub fn push(&self, item: T, bytes: usize) -> Result<(), PushError<T>> {
        self.push_within(self.limit, item, bytes)
    }

    /// Appends an item even if the queue is full. It fails only if the queue is closed.
    pub fn force_push(&self, item: T, bytes: usize) -> Result<(), PushError<T>> {
        self.push_within(usize::MAX, item, bytes)
    }

    fn push_within(&self, limit: usize, item: T, bytes: usize) -> Result<(), PushError<T>> {
        let consumer = {
            let mut state = self.state.lock();
            if state.closed {
                return Err(PushError::Closed(item));
            }
            let total = state.bytes.saturating_add(bytes);
            if total > limit && !state.items.is_empty() {
                return Err(PushError::Full(item));
            }
            state.bytes = total;
            state.items.push(item);
            state.consumer.take()
        };
        if let Some(waker) = consumer {
            wake_consumer(waker);
        }
        Ok(())
    }

    /// Waits until the queue is not empty, then appends all items to `out` in push order. They no
    /// longer count against the limit.
    pub async fn pop_all(&self, out: &mut Vec<T>) -> Result<(), QueueClosed> {
        poll_fn(|cx| {
            let mut state = self.state.lock();
            if !state.items.is_empty() {
                out.append(&mut state.items);
                state.bytes = 0;
                // Shrink, or a single burst would fix the capacity of both buffers forever.
                let capacity = MIN_CAPACITY.max(16 * out.len());
                state.items.shrink_to(capacity);
                out.shrink_to(capacity);
                return Poll::Ready(Ok(()));
            }
            if state.closed {
                return Poll::Ready(Err(QueueClosed));
            }
            state.consumer = Some(cx.waker().clone());
            Poll::Pending
        })
        .await
    }

    /// Rejects further pushes. Queued items can still be popped.
    pub fn close(&self) {
        let consumer = {
            let mut state = self.state.lock();
            state.closed = true;
            state.consumer.take()
        };
        if let Some(waker) = consumer {
            waker.wake();
        }
    }

    /// Returns whether the queue is closed.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.state.lock().closed
    }

    /// Returns the number of queued bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    /// Returns the number of queued items.
    #[must_use]
    pub fn len(&self) -> usize {
        self.state.lock().items.len()
    }

    /// Returns whether the queue is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, executor::block_on};

    use super::*;

    #[test]
    fn capacity_shrinks_after_a_burst() {
        let (queue, mut out) = (ByteQueue::new(usize::MAX), Vec::new());
        for count in [100 * MIN_CAPACITY, 1] {
            (0..count).for_each(|item| queue.push(item, 1).unwrap());
            block_on(queue.pop_all(&mut out)).unwrap();
            assert!(out.drain(..).eq(0..count));
        }
        assert!(out.capacity() + queue.state.lock().items.capacity() <= 2 * MIN_CAPACITY);
    }

    #[test]
    fn queue_is_bounded_and_pops_in_order() {
        let queue = ByteQueue::new(10);
        queue.push("a", 6).unwrap();
        assert_eq!(queue.push("b", 5), Err(PushError::Full("b")));
        queue.push("c", 4).unwrap();
        assert_eq!((queue.bytes(), queue.len()), (10, 2));
        let mut out = vec!["z"];
        block_on(queue.pop_all(&mut out)).unwrap();
        assert_eq!(out, ["z", "a", "c"]);
        assert!(queue.is_empty() && queue.bytes() == 0);
    }

    #[test]
    fn an_item_above_the_limit_passes_alone() {
        let queue = ByteQueue::new(10);
        queue.push(1, usize::MAX).unwrap();
        assert_eq!(queue.push(2, 0), Err(PushError::Full(2)));
        assert_eq!(queue.push(3, usize::MAX), Err(PushError::Full(3)));
        block_on(queue.pop_all(&mut vec![])).unwrap();
        queue.push(2, 1).unwrap();
        assert_eq!(queue.push(3, 11), Err(PushError::Full(3)));
    }

    #[test]
    fn a_waiting_consumer_is_woken() {
        let stepper = crate::Stepper::new(1);
        let queue = ByteQueue::new(10);
        let consumer = queue.clone();
        let handle = stepper.runtime().spawner.spawn(async move {
            let mut out = vec![];
            while consumer.pop_all(&mut out).await.is_ok() {}
            out
        });
        stepper.run_until_stalled();
        queue.push(1, 1).unwrap();
        stepper.run_until_stalled();
        assert!(queue.is_empty());
        queue.push(2, 1).unwrap();
        queue.close();
        assert_eq!(queue.push(3, 1), Err(PushError::Closed(3)));
        assert_eq!(stepper.block_on(handle), Ok(vec![1, 2]));
    }

    #[test]
    fn a_dropped_wait_loses_nothing() {
        let queue = ByteQueue::new(10);
        let mut out = vec![];
        assert!(queue.pop_all(&mut out).now_or_never().is_none());
        queue.push(1, 1).unwrap();
        block_on(queue.pop_all(&mut out)).unwrap();
        assert_eq!(out, [1]);
    }
}
