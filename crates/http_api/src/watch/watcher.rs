//! One HTTP watch: its position, and the steps of the parent module that advance it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use client::{Watch, WatchEvent, WatchOptions};
use futures::StreamExt as _;
use tokio::sync::OwnedSemaphorePermit;
use txn_types::{KeyRange, TimeStamp};

use super::Watches;
use super::events::{self, Change};
use super::feeds::{BUFFER_BYTES, Batch, Delivery, Subscription};
use crate::call::{Attempt, Authorizer};
use crate::error::{Code, Result};
use crate::keyspaces::Keyspace;
use crate::limits::CLUSTER_TIMEOUT;
use crate::query::span_of;

/// An idle watch sends its position at this interval. Load balancers commonly close a connection
/// that is silent for 60 s.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(30);

/// Keeps a feed that fails at once from being restarted in a loop.
const RESUBSCRIBE_PAUSE: Duration = Duration::from_millis(100);

enum Phase {
    /// The caller has not been told the position yet.
    Starting,
    /// The position is below the start of the subscription.
    CatchingUp {
        watch: Watch,
        _turn: OwnedSemaphorePermit,
    },
    Following,
    /// Some commits of a batch are unsent. Each has the indexes of its changes.
    Sending {
        batch: Arc<Batch>,
        commits: BTreeMap<TimeStamp, Vec<usize>>,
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
            phase: Phase::Starting,
        })
    }

    /// Returns the next event, unless the caller has lost its role meanwhile.
    pub(super) async fn next_event(&mut self) -> Result<Bytes> {
        loop {
            if let Some(event) = self.step().await? {
                self.authorizer
                    .check_range(&self.range, Attempt::Repeated)?;
                return Ok(event);
            }
        }
    }

    /// The futures of the rare steps are boxed. Otherwise each idle watch would keep room for them.
    async fn step(&mut self) -> Result<Option<Bytes>> {
        let is_behind = self.position < self.subscription.start_ts;

        match &mut self.phase {
            Phase::Starting => {
                self.phase = Phase::Following;
                Ok(Some(events::progress(self.position)))
            }
            Phase::Following if is_behind => Box::pin(self.begin_catching_up()).await,
            Phase::Following => self.follow().await,
            Phase::CatchingUp { watch, .. } if is_behind => {
                let event = watch.next().await.expect("a watch ends with an error");
                Ok(self.catch_up_with(event?))
            }
            Phase::CatchingUp { .. } => {
                self.phase = Phase::Following;
                Ok(None)
            }
            Phase::Sending { batch, commits } => {
                let Some((commit_ts, indexes)) = commits.pop_first() else {
                    self.position = self.position.max(batch.resolved_ts);
                    self.phase = Phase::Following;
                    return Ok(None);
                };

                self.position = commit_ts;
                let changes = indexes.into_iter().map(|index| &batch.changes[index].1);
                Ok(Some(events::changes(commit_ts, changes.collect())))
            }
        }
    }

    async fn begin_catching_up(&mut self) -> Result<Option<Bytes>> {
        let turn = self.watches.catch_ups.clone().acquire_owned();
        let Ok(turn) = self.watches.timer.timeout(HEARTBEAT_INTERVAL, turn).await else {
            return Ok(Some(events::progress(self.position)));
        };

        let options = WatchOptions::after(self.position).buffer_bytes(BUFFER_BYTES);
        let client = &self.keyspace.gateway.0;

        self.phase = Phase::CatchingUp {
            _turn: turn.expect("the semaphore is never closed"),
            watch: client.watch(span_of(&self.range), options).await?,
        };
        Ok(None)
    }

    fn catch_up_with(&mut self, event: WatchEvent) -> Option<Bytes> {
        match event {
            WatchEvent::Changes {
                commit_ts, changes, ..
            } => {
                self.position = commit_ts;

                let changes = Vec::from_iter(changes.into_iter().map(Change::from));
                Some(events::changes(commit_ts, changes.iter().collect()))
            }
            WatchEvent::Resolved { ts, .. } => {
                self.position = ts;
                None
            }
            WatchEvent::Stalled(_) => Some(events::progress(self.position)),
            _ => None,
        }
    }

    /// Waits for the next batch, or returns a heartbeat.
    async fn follow(&mut self) -> Result<Option<Bytes>> {
        let mut is_heartbeat_due = false;

        loop {
            match self.subscription.take() {
                Delivery::Batch(batch) => {
                    self.begin_sending(batch);
                    return Ok(None);
                }
                Delivery::Idle(ts) => self.position = self.position.max(ts),
                Delivery::Ended(ts) => {
                    self.position = self.position.max(ts);
                    return Box::pin(self.resubscribe()).await;
                }
                Delivery::Evicted => return Box::pin(self.resubscribe()).await,
            }

            if is_heartbeat_due {
                return Ok(Some(events::progress(self.position)));
            }

            let changed = self.subscription.changed();
            let waited = self.watches.timer.timeout(HEARTBEAT_INTERVAL, changed);
            is_heartbeat_due = waited.await.is_err();
        }
    }

    fn begin_sending(&mut self, batch: Arc<Batch>) {
        let mut commits = BTreeMap::<TimeStamp, Vec<usize>>::new();

        for index in batch.indexes_in(&self.range) {
            let (commit_ts, _) = batch.changes[index];

            if commit_ts > self.position {
                commits.entry(commit_ts).or_default().push(index);
            }
        }
        self.phase = Phase::Sending { batch, commits };
    }

    async fn resubscribe(&mut self) -> Result<Option<Bytes>> {
        self.watches.timer.sleep(RESUBSCRIBE_PAUSE).await;

        self.subscription = subscribe(&self.watches, &self.keyspace, &self.range).await?;
        Ok(Some(events::progress(self.position)))
    }
}
