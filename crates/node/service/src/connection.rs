//! Keeps a connection that does not read its responses from taking the memory of the others.
//!
//! 1. The unread responses of all streams and calls of a connection are charged to its share of the
//!    store's memory quota.
//! 2. A connection may hold as much as the unread responses of all connections leave free, which is
//!    the *dynamic threshold* of packet switches. So one busy TiDB can use half of the quota, while
//!    stalled connections get a half, a quarter, an eighth, and so on.
//! 3. While a connection is over its share, its streams start few requests, and its reads with
//!    large responses fail with `ServerIsBusy`. A connection that holds nothing is never over its
//!    share, so the largest legal response can always be sent.
//! 4. A stream or call is cancelled if the client does not accept its message in time.

use std::future::Future;
use std::task::{Context, Waker};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{Either, select};
use runtime::quota::{Quota, Reservation};
use runtime::{Sleep, Timer};

/// The granularity of the accounting. A smaller unary response is not counted: gRPC limits the
/// number of calls on a connection.
pub(crate) const LARGE_RESPONSE: usize = 64 << 10;

/// The time that a client has to accept a message, plus a second for each MiB of it. gRPC does not
/// report how much of a message it has sent, so only a whole message counts as progress.
pub(crate) const SEND_TIMEOUT: Duration = Duration::from_secs(30);

/// The client connections of a store.
pub(crate) struct Connections {
    unread_responses: Quota,
    timer: Timer,
}

impl Connections {
    pub(crate) fn new(unread_responses: Quota, timer: Timer) -> Connections {
        Connections {
            unread_responses,
            timer,
        }
    }

    /// Returns the connection from the address `peer`. It takes a lock that all threads share.
    pub(crate) fn get(&self, peer: &str) -> Connection {
        // Responses are forced charges, so this capacity only shows the most that rule 2 allows.
        let capacity = self.unread_responses.capacity() / 2;

        Connection {
            share: self.unread_responses.share(peer, capacity),
            unread_responses: self.unread_responses.clone(),
            timer: self.timer.clone(),
        }
    }
}

/// One client connection. All values for the same address use the same share.
pub(crate) struct Connection {
    share: Quota,
    unread_responses: Quota,
    timer: Timer,
}

impl Connection {
    /// Returns whether the connection holds at least as much as is left for others.
    pub(crate) fn is_over_share(&self) -> bool {
        let all = &self.unread_responses;
        let free = all.capacity().saturating_sub(all.used());

        let held = self.share.used();
        held > 0 && held >= free
    }

    /// Returns the error for a read whose response the connection has no room for.
    pub(crate) fn share_exceeded(&self) -> storage::Error {
        storage::Error::MemoryQuotaExceeded {
            capacity: self.share.capacity(),
        }
    }

    /// Counts `bytes` of responses as unread until the reservation is dropped.
    pub(crate) fn charge(&self, bytes: usize) -> Reservation {
        self.share.charge(bytes)
    }

    /// Returns a future that completes when the client should have accepted a message of `bytes`.
    pub(crate) fn send_deadline(&self, bytes: usize) -> Sleep {
        let transfer_time = Duration::from_secs((bytes >> 20) as u64);
        self.timer.sleep(SEND_TIMEOUT + transfer_time)
    }

    /// Logs that a stream or call of the connection is being cancelled.
    pub(crate) fn log_stall(&self) {
        tracing::warn!(
            peer = self.share.name(),
            unread_bytes = self.share.used(),
            "cancelling a call whose client does not read its responses"
        );
    }

    /// Awaits `sending`, which sends a message of `bytes`, and counts the message as unread
    /// meanwhile. After an error the caller must end its task, which cancels the call.
    pub(crate) async fn send(
        &self,
        bytes: usize,
        mut sending: impl Future<Output = grpcio::Result<()>> + Unpin,
    ) -> grpcio::Result<()> {
        let _unread = self.charge(bytes);

        let deadline = self.send_deadline(bytes);
        if let Either::Left((sent, _)) = select(&mut sending, deadline).await {
            return sent;
        }
        self.log_stall();

        // grpcio cannot cancel a unary call once it has a response, but gRPC cancels a call when
        // its last reference is dropped. The pending send holds the task's waker, and the task
        // holds such a reference. This poll replaces the waker.
        let _ = sending.poll_unpin(&mut Context::from_waker(Waker::noop()));
        Err(grpcio::Error::RemoteStopped)
    }
}

#[cfg(test)]
mod tests {
    use futures::future::pending;
    use runtime::Stepper;

    use super::*;

    fn connections(stepper: &Stepper, capacity: usize) -> Connections {
        let quota = Quota::root("unread-responses", capacity);
        Connections::new(quota, stepper.runtime().timer)
    }

    #[test]
    fn stalled_connections_get_ever_smaller_shares_and_leave_room() {
        let connections = connections(&Stepper::new(1), 64);
        let mut responses = Vec::new();

        let held = ["a", "b", "c"].map(|peer| {
            let connection = connections.get(peer);
            while !connection.is_over_share() {
                responses.push(connection.charge(1));
            }
            connection.share.used()
        });

        assert_eq!(held, [32, 16, 8]);
        assert!(!connections.get("d").is_over_share());
    }

    #[test]
    fn unread_unary_response_is_given_up_and_releases_its_share() {
        let stepper = Stepper::new(1);
        let connections = connections(&stepper, 64);
        let connection = connections.get("a");

        let sent = stepper.block_on(async move { connection.send(100, pending()).await });

        assert!(sent.is_err());
        assert_eq!(connections.unread_responses.used(), 0);
    }
}
