//! Charges PD's large requests and responses to its memory quota.
//!
//! 1. A small message is never charged and never waits. So timestamps, heartbeats and lookups do
//!    not depend on the quota.
//! 2. A large request must fit into the quota, or it is rejected.
//! 3. A large response counts against its connection's share until the client has read it.
//! 4. The size of a response is known only once it is built. So PD builds one while both the share
//!    and the quota have any room left, and then charges all of it. PD builds one list and one
//!    round of watch events at a time, so they exceed the quota by about one of each.
//! 5. PD cancels a call whose client does not read a large response in time.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use futures::lock::{Mutex as TaskMutex, MutexGuard};
use pd_etcd::EtcdError;
use protobuf::Message;
use runtime::Timer;
use runtime::quota::{Quota, Reservation};

use crate::{Error, Result, client_addresses};

/// The largest request or response that needs no room in the memory quota. It fits into the initial
/// HTTP/2 window, so gRPC sends it without waiting for the client.
pub const SMALL_MESSAGE_BYTES: usize = 32 << 10;
/// The share of a connection is the memory quota divided by this.
pub const CONNECTION_SHARE_DIVISOR: usize = 4;
/// How long a read with a large response waits for room in the memory quota.
pub const ROOM_WAIT_MAX: Duration = Duration::from_secs(10);
/// How long a client may take to read a large response, in addition to the time for its bytes.
pub const READ_TIME_BASE: Duration = Duration::from_secs(20);
/// The slowest rate at which a client may read a large response. gRPC reports no progress within a
/// message, so the timeout grows with the size instead.
pub const READ_BYTES_PER_SECOND_MIN: usize = 1 << 20;
/// The memory that the etcd watchers of one connection may hold.
pub const WATCHER_BYTES_MAX: usize = 16 << 20;

/// PD's memory quota, as all connections share it.
pub struct Memory {
    quota: Quota,
    timer: Timer,
    /// Held from the check for room until a large response is built.
    building: TaskMutex<()>,
}

/// The account of one connection.
#[derive(Clone)]
pub struct Connection {
    memory: Arc<Memory>,
    /// The client's address, which names its share in errors and logs.
    peer: String,
}

/// Returns the encoded size of a message.
pub(crate) fn message_bytes<M: Message>(message: &M) -> usize {
    usize::try_from(message.compute_size()).unwrap_or(usize::MAX)
}

impl Memory {
    /// Creates the accounts of one gRPC server, which charge `quota`.
    pub fn new(quota: Quota, timer: Timer) -> Arc<Memory> {
        Arc::new(Memory {
            quota,
            timer,
            building: TaskMutex::new(()),
        })
    }

    /// Returns the account of the connection that gRPC calls `peer`.
    pub fn connection(self: &Arc<Self>, peer: String) -> Connection {
        Connection {
            memory: Arc::clone(self),
            peer: client_addresses::resolve(peer),
        }
    }

    /// Reserves the memory of a large request. It is not part of a connection's share, because PD
    /// finishes a request whatever the client does.
    pub(crate) fn reserve_request(&self, bytes: usize) -> Result<Option<Reservation>> {
        if bytes <= SMALL_MESSAGE_BYTES {
            return Ok(None);
        }

        let reserved = self.quota.reserve(bytes);
        reserved.map(Some).map_err(Error::MemoryQuota)
    }
}

impl Connection {
    fn share(&self) -> Quota {
        let quota = &self.memory.quota;

        quota.share(&self.peer, quota.capacity() / CONNECTION_SHARE_DIVISOR)
    }

    /// Fails if the share or the quota is full.
    fn check_room(&self) -> Result<()> {
        let probe = self.share().reserve(SMALL_MESSAGE_BYTES);

        probe.map(drop).map_err(Error::MemoryQuota)
    }

    /// Returns the size of the largest response that PD may build now.
    pub(crate) fn response_bytes_max(&self) -> usize {
        match self.check_room() {
            Ok(()) => usize::MAX,
            Err(_) => SMALL_MESSAGE_BYTES,
        }
    }

    /// Waits until neither the share nor the quota is full.
    pub(crate) async fn wait_for_room(&self) -> Result<()> {
        let share = self.share();
        let probe = share.reserve_when_free(SMALL_MESSAGE_BYTES).await;

        probe.map(drop).map_err(Error::MemoryQuota)
    }

    /// Charges a large response.
    ///
    /// # Errors
    ///
    /// [`Error::MemoryQuota`] if the share or the quota is full.
    pub fn admit(&self, bytes: usize) -> Result<Option<Reservation>> {
        if bytes <= SMALL_MESSAGE_BYTES {
            return Ok(None);
        }

        self.check_room()?;
        Ok(Some(self.charge(bytes)))
    }

    /// Charges a response that has been admitted.
    pub(crate) fn charge(&self, bytes: usize) -> Reservation {
        self.share().charge(bytes)
    }

    /// Builds the response to a read, and waits for room if it is large. The caller charges the
    /// response before it waits for anything else.
    ///
    /// `read` runs once or twice, so it must change nothing. It gets a size above which it may give
    /// up with [`EtcdError::ResponseTooLarge`].
    pub(crate) async fn build<R, F>(
        &self,
        read: impl Fn(usize) -> F,
        bytes_of: fn(&R) -> usize,
    ) -> Result<R>
    where
        F: Future<Output = Result<R>>,
    {
        match read(SMALL_MESSAGE_BYTES).await {
            Ok(response) if self.admit(bytes_of(&response)).is_ok() => return Ok(response),
            // A call holds no response while it waits.
            Ok(_) | Err(Error::Etcd(EtcdError::ResponseTooLarge)) => {}
            Err(error) => return Err(error),
        }

        let waiting = self.memory.timer.timeout(ROOM_WAIT_MAX, self.next_turn());
        let Ok(turn) = waiting.await else {
            self.check_room()?;
            return Err(Error::Busy);
        };

        let _turn = turn?;
        read(usize::MAX).await
    }

    /// Waits until there is room, and no other large response is being built.
    async fn next_turn(&self) -> Result<MutexGuard<'_, ()>> {
        loop {
            self.wait_for_room().await?;

            // The calls that were ahead may have taken the room.
            let turn = self.memory.building.lock().await;
            if self.check_room().is_ok() {
                return Ok(turn);
            }
        }
    }

    /// Runs `sending`, which sends responses of `bytes`, and charges them until it completes.
    ///
    /// # Errors
    ///
    /// If the client does not read them in time, this fails as if the client had left. The caller
    /// must then drop its sink, which cancels the call and frees gRPC's copy.
    pub async fn until_read<E: From<grpcio::Error>>(
        &self,
        bytes: usize,
        sending: impl Future<Output = std::result::Result<(), E>>,
    ) -> std::result::Result<(), E> {
        if bytes <= SMALL_MESSAGE_BYTES {
            return sending.await;
        }

        let _unread = self.charge(bytes);
        let transfer_time = Duration::from_secs((bytes / READ_BYTES_PER_SECOND_MIN) as u64);
        let timeout = READ_TIME_BASE + transfer_time;

        let mut sending = pin!(sending);
        if let Ok(sent) = self.memory.timer.timeout(timeout, sending.as_mut()).await {
            return sent;
        }

        tracing::warn!(
            peer = %self.peer,
            bytes,
            "client does not read its response, cancelling the call"
        );

        // gRPC cancels a unary call that has a response only when its last reference is dropped.
        // The pending send holds the waker of the call's task, and that task holds a reference.
        // This poll replaces the waker.
        let _ = sending.poll(&mut Context::from_waker(Waker::noop()));
        Err(grpcio::Error::RemoteStopped.into())
    }

    /// Charges an etcd watcher, unless the watchers of this connection, or all of them, hold too
    /// much already. Unread responses do not count here: they must not keep a watch from starting.
    pub(crate) fn admit_watcher(&self, bytes: usize) -> Option<Reservation> {
        let quota = &self.memory.quota;
        let all_watchers = quota.child("watchers", quota.capacity() / 2);
        let own_watchers = all_watchers.share(&self.peer, WATCHER_BYTES_MAX);

        let fits = |watchers: &Quota| watchers.used() + bytes <= watchers.capacity();
        (fits(&all_watchers) && fits(&own_watchers)).then(|| own_watchers.charge(bytes))
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, poll_fn, ready};
    use std::task::Poll;

    use futures::FutureExt as _;
    use runtime::Stepper;

    use super::*;

    const MIB: usize = 1 << 20;

    fn memory(stepper: &Stepper) -> Arc<Memory> {
        Memory::new(Quota::root("pd", 8 * MIB), stepper.runtime().timer)
    }

    /// Builds a response that is represented by its size.
    async fn list(connection: &Connection, bytes: usize) -> Result<usize> {
        connection.build(|_| ready(Ok(bytes)), |bytes| *bytes).await
    }

    #[test]
    fn unread_response_holds_back_only_the_large_responses_of_its_connection() {
        let stepper = Stepper::new(1);
        let memory = memory(&stepper);
        let careless = memory.connection("careless".to_owned());
        let other = memory.connection("other".to_owned());

        let _unread = careless.charge(3 * MIB);

        assert_eq!(list(&other, MIB).now_or_never(), Some(Ok(MIB)));
        assert_eq!(list(&careless, 100).now_or_never(), Some(Ok(100)));

        let Err(Error::MemoryQuota(exceeded)) = stepper.block_on(list(&careless, MIB)) else {
            panic!("a list beyond the share was served");
        };
        assert_eq!(&*exceeded.name, "careless");
    }

    #[test]
    fn full_quota_rejects_large_requests_and_delays_lists_until_it_has_room() {
        let stepper = Stepper::new(1);
        let memory = memory(&stepper);
        let other = memory.connection("other".to_owned());

        let unread = memory.connection("careless".to_owned()).charge(9 * MIB);

        assert!(memory.reserve_request(MIB).is_err());
        assert!(memory.reserve_request(100).is_ok());
        assert!(other.admit_watcher(100).is_some());

        let mut waiting = Box::pin(list(&other, MIB));
        assert_eq!(waiting.as_mut().now_or_never(), None);

        drop(unread);
        assert_eq!(stepper.block_on(waiting), Ok(MIB));
    }

    #[test]
    fn response_that_is_never_read_is_charged_until_its_timeout() {
        let stepper = Stepper::new(1);
        let memory = memory(&stepper);
        let connection = memory.connection("careless".to_owned());

        let never_read = pending::<grpcio::Result<()>>();
        let mut sending = Box::pin(connection.until_read(MIB, never_read));

        assert!(sending.as_mut().now_or_never().is_none());
        assert_eq!(memory.quota.used(), MIB);

        assert!(stepper.block_on(sending).is_err());
        assert_eq!(memory.quota.used(), 0);
    }

    #[test]
    fn send_that_has_timed_out_keeps_no_waker_of_its_task() {
        let stepper = Stepper::new(1);
        let connection = memory(&stepper).connection("careless".to_owned());

        // Like a pending send of gRPC, it keeps the waker of its last poll.
        let mut wakers = Vec::new();
        let never_read = poll_fn(|context| {
            wakers.push(context.waker().clone());
            Poll::<grpcio::Result<()>>::Pending
        });

        let sent = stepper.block_on(connection.until_read(MIB, never_read));
        assert!(sent.is_err());

        let task_waker = wakers.first().unwrap();
        let kept_waker = wakers.last().unwrap();
        assert!(!kept_waker.will_wake(task_waker));
    }
}
