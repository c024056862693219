//! One HTTP watch: its position, and the steps of the parent module that advance it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::{WatchEvent, WatchOptions};
use futures::StreamExt as _;
use txn_types::{KeyRange, TimeStamp};

use super::Watches;
use super::events::{self, EncodedChange, Event};
use super::feeds::{BUFFER_BYTES, Batch, Delivery, Subscription};
use crate::call::{Attempt, Authorizer};
use crate::error::{Code, Result};
use crate::keyspaces::Keyspace;
use crate::limits::CLUSTER_TIMEOUT;
use crate::memory::Reservation;
use crate::query::span_of;

/// An idle watch sends its position at this interval. Load balancers commonly close a connection
/// that is silent for 60 s.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(30);

/// Keeps a feed that fails at once from being restarted in a loop.
const RESUBSCRIBE_PAUSE: Duration = Duration::from_millis(100);

enum Phase {
    /// The caller is told the position next.
    Reporting,
    /// The watcher catches up if it must, and else waits for its subscription.
    Following,
    /// Some commits of a batch are unsent. Each has the indexes of its changes.
    Sending {
        batch: Arc<Batch>,
        commits: BTreeMap<TimeStamp, Vec<usize>>,
        /// Set for the batch of a catch-up. A shared feed bounds its own batches.
        _reservation: Option<Reservation>,
    },
}

pub(super) struct Watcher {
    watches: Arc<Watches>,
    keyspace: Arc<Keyspace>,
    authorizer: Authorizer,
    range: KeyRange,
    /// All changes up to here have been sent.
    position: TimeStamp,
    subscription: Subscription,
    phase: Phase,
}

async fn subscribe(
    watches: &Watches,
    keyspace: &Keyspace,
    range: &KeyRange,
) -> Result<Subscription> {
    // Feeds start one at a time, so the client's own timeouts would add up.
    let subscribed = keyspace.feeds.subscribe(&keyspace.gateway, range);

    match watches.timer.timeout(CLUSTER_TIMEOUT, subscribed).await {
        Ok(subscription) => subscription,
        Err(_) => Err(Code::Unavailable.because("timed out starting the watch")),
    }
}

impl Watcher {
    /// Starts after the timestamp `after`, or else now.
    pub(super) async fn start(
        watches: Arc<Watches>,
        keyspace: Arc<Keyspace>,
        authorizer: Authorizer,
        range: KeyRange,
        after: Option<TimeStamp>,
    ) -> Result<Watcher> {
        let subscription = subscribe(&watches, &keyspace, &range).await?;

        // A timestamp from after the subscription needs no catching up.
        let position = match after {
            Some(ts) => ts,
            None => keyspace.gateway.0.timestamp().await?,
        };

        Ok(Watcher {
            watches,
            keyspace,
            authorizer,
            range,
            position,
            subscription,
            phase: Phase::Reporting,
        })
    }

    /// Returns the next event, unless the caller has lost its role meanwhile.
    pub(super) async fn next_event(&mut self) -> Result<Event> {
        loop {
            if let Some(event) = self.take_event() {
                self.authorizer
                    .check_range(&self.range, Attempt::Repeated)?;
                return Ok(event);
            }

            // The futures of rare steps are boxed. Otherwise each idle watch would keep their room.
            self.phase = match self.position < self.subscription.start_ts {
                true => Box::pin(self.catch_up()).await?,
                false => self.follow().await?,
            };
        }
    }

    /// Returns an event that is ready, or else enters [`Phase::Following`].
    fn take_event(&mut self) -> Option<Event> {
        let event = match &mut self.phase {
            Phase::Following => None,
            Phase::Reporting => Some(events::progress(self.position)),
            Phase::Sending { batch, commits, .. } => {
                if let Some((commit_ts, indexes)) = commits.pop_first() {
                    self.position = commit_ts;

                    let changes = indexes.into_iter().map(|index| &batch.changes[index]);
                    return Some(events::changes(commit_ts, changes));
                }

                self.position = self.position.max(batch.resolved_ts);
                None
            }
        };

        self.phase = Phase::Following;
        event
    }

    /// Collects the changes after the position. The turn ends before any is sent, and at a stall,
    /// so neither a slow client nor a lock keeps other watchers from catching up.
    async fn catch_up(&self) -> Result<Phase> {
        let turn = self.watches.catch_ups.acquire();
        let Ok(_turn) = self.watches.timer.timeout(HEARTBEAT_INTERVAL, turn).await else {
            return Ok(Phase::Reporting);
        };

        let options = WatchOptions::after(self.position).buffer_bytes(BUFFER_BYTES);
        let client = &self.keyspace.gateway.0;
        let mut watch = client.watch(span_of(&self.range), options).await?;

        let mut collected = Vec::new();
        loop {
            match watch.next().await.expect("a watch ends with an error")? {
                WatchEvent::Changes {
                    commit_ts, changes, ..
                } => collected.extend(EncodedChange::all(commit_ts, changes)),
                // Changes come just before their resolved timestamp, so none is lost here.
                WatchEvent::Stalled(_) => return Ok(Phase::Reporting),
                WatchEvent::Resolved { ts, .. }
                    if ts >= self.subscription.start_ts || !collected.is_empty() =>
                {
                    let batch = Batch::new(collected, ts);
                    let reservation = self.watches.caught_up.reserve(batch.bytes)?;
                    return Ok(self.sending(batch, Some(reservation)));
                }
                _ => {}
            }
        }
    }

    /// Waits for the next batch, or until a heartbeat is due.
    async fn follow(&mut self) -> Result<Phase> {
        let mut is_heartbeat_due = false;

        loop {
            match self.subscription.take() {
                Delivery::Batch(batch) => return Ok(self.sending(batch, None)),
                Delivery::Idle(ts) => self.position = self.position.max(ts),
                Delivery::Ended(ts) => {
                    self.position = self.position.max(ts);
                    return Box::pin(self.resubscribe()).await;
                }
                Delivery::Evicted => return Box::pin(self.resubscribe()).await,
            }

            if is_heartbeat_due {
                return Ok(Phase::Reporting);
            }

            let changed = self.subscription.changed();
            let waited = self.watches.timer.timeout(HEARTBEAT_INTERVAL, changed);
            is_heartbeat_due = waited.await.is_err();
        }
    }

    fn sending(&self, batch: Arc<Batch>, reservation: Option<Reservation>) -> Phase {
        let mut commits = BTreeMap::<TimeStamp, Vec<usize>>::new();

        for index in batch.indexes_in(&self.range) {
            let commit_ts = batch.changes[index].commit_ts;

            if commit_ts > self.position {
                commits.entry(commit_ts).or_default().push(index);
            }
        }

        Phase::Sending {
            batch,
            commits,
            _reservation: reservation,
        }
    }

    async fn resubscribe(&mut self) -> Result<Phase> {
        self.watches.timer.sleep(RESUBSCRIBE_PAUSE).await;

        self.subscription = subscribe(&self.watches, &self.keyspace, &self.range).await?;
        Ok(Phase::Reporting)
    }
}
