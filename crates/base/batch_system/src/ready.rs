//! The ready queue of machines, and the threads that wait for it.
//!
//! No wake-up is lost. A thread parks only if it found the queue empty, and registers its waker
//! under the same lock. A thread that adds a machine does so under that lock and takes a waker. So
//! either the parking thread saw the machine, or its waker is there to be called. A thread that was
//! woken, or is not parked, checks the queue before it parks.
//!
//! Threads take machines one at a time. A machine that no thread has started is available to any
//! idle thread, however long other rounds take.

use std::{collections::VecDeque, future::poll_fn, sync::Arc, task::Poll, task::Waker};

use crate::{Machine, mailbox::Mailbox, order::Order, sync::Mutex};

pub(crate) struct Ready<M: Machine>(Mutex<State<M>>);

struct State<M: Machine> {
    /// The ready machines, oldest first.
    waiting: VecDeque<Arc<Mailbox<M>>>,
    /// The parked threads that have not been woken yet, by number. The last to park is at the end
    /// and is woken first, because its caches are warm.
    idle: Vec<(usize, Waker)>,
}

impl<M: Machine> Ready<M> {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(State {
            waiting: VecDeque::new(),
            idle: Vec::new(),
        }))
    }

    /// Adds a machine that has begun to wait, and wakes a thread for it.
    pub(crate) fn push(&self, mailbox: Arc<Mailbox<M>>) {
        let mut state = self.0.lock();
        state.waiting.push_back(mailbox);
        let idle = state.idle.pop();
        drop(state);
        if let Some((_, waker)) = idle {
            waker.wake();
        }
    }

    /// Adds machines that have more to do after a round. The calling thread looks at the queue
    /// next, so others are woken for all but one of them.
    pub(crate) fn push_after_round(&self, mailboxes: Vec<Arc<Mailbox<M>>>) {
        let Some(others) = mailboxes.len().checked_sub(1) else {
            return;
        };
        let mut state = self.0.lock();
        state.waiting.extend(mailboxes);
        let awake = state.idle.len().saturating_sub(others);
        let idle = state.idle.split_off(awake);
        drop(state);
        for (_, waker) in idle {
            waker.wake();
        }
    }

    /// Takes the machine that is next.
    pub(crate) fn pop(&self, order: &Order) -> Option<Arc<Mailbox<M>>> {
        let mut state = self.0.lock();
        let next = order.next(state.waiting.len());
        state.waiting.remove(next)
    }

    /// Parks `thread` until machines are ready, and returns their number.
    pub(crate) async fn wait(&self, thread: usize) -> usize {
        poll_fn(|cx| {
            let mut state = self.0.lock();
            state.idle.retain(|(idle, _)| *idle != thread);
            if state.waiting.is_empty() {
                state.idle.push((thread, cx.waker().clone()));
                return Poll::Pending;
            }
            Poll::Ready(state.waiting.len())
        })
        .await
    }

    /// Machines that wait.
    pub(crate) fn len(&self) -> usize {
        self.0.lock().waiting.len()
    }

    /// Forgets everything, once no thread will come any more and all machines are gone.
    pub(crate) fn clear(&self) {
        let mut state = self.0.lock();
        state.waiting.clear();
        state.idle.clear();
    }
}
