//! Reads gRPC's sockets while its own threads are too busy to.
//!
//! A gRPC thread looks at the sockets only when its completion queue is empty, and then handles one
//! of them. Under overload the queue is refilled by the requests that have been read already. So a
//! heartbeat can lie in its socket for seconds, and a store that serves at full speed counts as
//! dead. Once it is read, a heartbeat waits only for the few events ahead of it in the queue.
//!
//! All completion queues of a process share one set of sockets, so waiting on an empty queue polls
//! them all. A thread that did so permanently would take most events, and have to wake another
//! thread for each.

#![allow(unsafe_code, reason = "grpcio has no wait with a deadline")]

use std::ptr::null_mut;
use std::time::Duration;

use grpcio::Environment;
use grpcio_sys::{
    gpr_clock_type, gpr_time_from_millis, grpc_completion_queue_create_for_next,
    grpc_completion_queue_destroy, grpc_completion_queue_next,
};
use parking_lot::Mutex;
use runtime::Instant;

/// The duration of a poll. It delays the heartbeats to the other stores.
const POLL_MILLIS: i64 = 5;

/// The heartbeats to many stores are due together, and one poll serves all of them.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(crate) struct SocketPoller {
    last_poll: Mutex<Option<Instant>>,
}

impl SocketPoller {
    /// Blocks for a few milliseconds, unless it has just done so.
    pub(crate) fn poll_if_due(&self, env: &Environment, now: Instant) {
        let mut last_poll = self.last_poll.lock();
        if last_poll.is_some_and(|last_poll| now < last_poll + POLL_INTERVAL_MIN) {
            return;
        }
        *last_poll = Some(now);
        drop(last_poll);

        wait_on_empty_queue(env);
    }
}

fn wait_on_empty_queue(_initialized: &Environment) {
    // SAFETY: an environment has initialized the library for good. The argument must be null.
    let queue = unsafe { grpc_completion_queue_create_for_next(null_mut()) };

    // SAFETY: it only converts a number.
    let timeout = unsafe { gpr_time_from_millis(POLL_MILLIS, gpr_clock_type::GPR_TIMESPAN) };

    // SAFETY: the queue is valid. No operation names it, so it returns no event that owns memory.
    unsafe { grpc_completion_queue_next(queue, timeout, null_mut()) };

    // SAFETY: the queue is empty, no thread waits on it, and it is not used again.
    unsafe { grpc_completion_queue_destroy(queue) };
}
