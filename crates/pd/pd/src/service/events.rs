//! A watcher's position in the history of the etcd store, and a follower of one key range, for the
//! streams that watch a single range.

use futures::StreamExt as _;
use futures::channel::mpsc::{self, UnboundedReceiver, UnboundedSender};
use pd_etcd::{EtcdError, EtcdResult, EtcdState, EventBatch, WatchFilter};

use super::Shared;
use super::idle_watchers::{Registration, Wakeup};
use crate::memory::Connection;
use crate::{Error, Result};

/// The most bytes of events that a stream reads at once. Each round waits for the writer's current
/// group, so a smaller round lets a stream fall behind sooner. A larger one takes more memory for
/// each stream that is not read.
const ROUND_BYTES_MAX: usize = 64 << 10;

/// Returns the size at which a round of events ends, if it must stay within `bytes_max`. That
/// leaves room for its last revision, which is never split.
pub(super) fn round_bytes(bytes_max: usize) -> usize {
    ROUND_BYTES_MAX.min(bytes_max / 2)
}

/// Events that a watcher has read and not yet sent.
pub(super) struct Progress {
    pub(super) batch: EventBatch,
    /// The revision of the store at the read.
    pub(super) revision: i64,
    /// Set if the watcher has reached that revision, and is idle from now on.
    pub(super) registration: Option<Registration>,
}

impl Progress {
    fn bytes(&self) -> usize {
        self.batch.bytes()
    }
}

impl Shared {
    /// Completes a batch that a watcher has read from `etcd`: a watcher that has nothing more to
    /// read is registered as idle.
    pub(super) fn progress_of(
        &self,
        etcd: &EtcdState,
        batch: EventBatch,
        interest: &WatchFilter,
        watch_id: i64,
        stream: &UnboundedSender<Wakeup>,
    ) -> Progress {
        let revision = etcd.revision();
        let register = || {
            self.idle_watchers
                .register(etcd, &interest.keys, watch_id, stream)
        };
        let registration = (batch.next_revision > revision).then(register);

        Progress {
            batch,
            revision,
            registration,
        }
    }

    /// Reads durable events. `look` gets the size above which it must give up with
    /// [`EtcdError::ResponseTooLarge`], and then runs again once the connection has room. The wait
    /// has no timeout: an error would end a watch that has done nothing wrong.
    pub(super) async fn read_events<R>(
        &self,
        connection: &Connection,
        look: impl Fn(&EtcdState, usize) -> EtcdResult<R>,
        bytes_of: fn(&R) -> usize,
    ) -> Result<R> {
        // A watcher that is far behind must not keep the thread from the other streams.
        tokio::task::yield_now().await;

        let look = &look;

        loop {
            // The events are charged while the read waits for the disk, too.
            let read_and_charge = move |etcd: &EtcdState| -> EtcdResult<_> {
                let events = look(etcd, connection.response_bytes_max())?;
                let unsent = connection.charge(bytes_of(&events));
                Ok((events, unsent))
            };

            match self.read_etcd(read_and_charge).await {
                Ok((events, _unsent)) => return Ok(events),
                Err(Error::Etcd(EtcdError::ResponseTooLarge)) => {}
                Err(error) => return Err(error),
            }

            tokio::select! {
                biased;
                () = self.stop.wait() => return Err(Error::Stopped),
                room = connection.wait_for_room() => room?,
            }
        }
    }
}

/// A position in history. Nothing is queued: it reads on when its stream is ready for more.
pub(super) struct Follower {
    interest: WatchFilter,
    next: i64,
    /// Set while the follower is idle.
    registration: Option<Registration>,
    wakeup_sender: UnboundedSender<Wakeup>,
    wakeups: UnboundedReceiver<Wakeup>,
}

impl Follower {
    /// Starts at revision `from`; 0 or less means the next revision.
    pub(super) async fn new(shared: &Shared, interest: WatchFilter, from: i64) -> Result<Follower> {
        let next = match from {
            1.. => from,
            _ => shared.read_etcd(|etcd| Ok(etcd.revision() + 1)).await?,
        };
        let (wakeup_sender, wakeups) = mpsc::unbounded();

        Ok(Follower {
            interest,
            next,
            registration: None,
            wakeup_sender,
            wakeups,
        })
    }

    /// Waits for events, and the revision of the store by then. Fails with
    /// [`EtcdError::Compacted`] when history is gone.
    pub(super) async fn next(
        &mut self,
        shared: &Shared,
        connection: &Connection,
    ) -> Result<(EventBatch, i64)> {
        loop {
            self.wait_while_idle(shared).await?;

            let interest = &self.interest;
            let stream = &self.wakeup_sender;
            let from = self.next;
            let look = move |etcd: &EtcdState, bytes_max: usize| -> EtcdResult<Progress> {
                let batch =
                    etcd.events_within(interest, from, round_bytes(bytes_max), bytes_max)?;
                Ok(shared.progress_of(etcd, batch, interest, 0, stream))
            };
            let progress = shared
                .read_events(connection, look, Progress::bytes)
                .await?;

            self.next = progress.batch.next_revision;
            self.registration = progress.registration;

            if !progress.batch.events.is_empty() {
                return Ok((progress.batch, progress.revision));
            }
        }
    }

    async fn wait_while_idle(&mut self, shared: &Shared) -> Result<()> {
        let Some(registration) = self.registration.take() else {
            return Ok(());
        };

        loop {
            let wakeup = tokio::select! {
                biased;
                () = shared.stop.wait() => None,
                wakeup = self.wakeups.next() => wakeup,
            };
            let wakeup = wakeup.ok_or(Error::Stopped)?;

            if registration.is_ended_by(&wakeup) {
                self.next = self.next.max(wakeup.revision);
                return Ok(());
            }
        }
    }
}
