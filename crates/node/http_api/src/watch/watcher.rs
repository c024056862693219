//! One HTTP watch: its position, and the steps of the parent module that advance it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::{Error, WatchEvent, WatchOptions};
use futures::StreamExt as _;
use runtime::quota::Quota;
use txn_types::{KeyRange, TimeStamp};

use super::Watches;
use super::batch::{Batch, BatchBuilder, NoRoom};
use super::events::{self, EncodedChange, Event, Values};
use super::feeds::{BUFFER_BYTES, Cause, Delivery, Lock, Scope, Subscription};
use crate::call::{Attempt, Authorizer, Call};
use crate::error::{Code, Result};
use crate::keyspaces::Keyspace;
use crate::limits::CLUSTER_TIMEOUT;
use crate::query::span_of;
use crate::shares::{Share, take_turn};

/// An idle watch sends its position at this interval. Load balancers commonly close a connection
/// that is silent for 60 s.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(30);

/// Keeps a feed or a catch-up that fails at once from being restarted in a loop.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// After this many keys have held up its feeds, a watcher shares one only with those of its range.
const NARROWINGS_MAX: u8 = 3;

enum Phase {
    /// The caller is told next that this lock holds it back.
    Stalled(Lock),
    /// The caller is told the position next.
    Reporting,
    /// The watcher catches up if it must, and else waits for its subscription.
    Following,
    /// Some commits of a batch are unsent. Each has the indexes of its changes.
    Sending {
        batch: Arc<Batch>,
        commits: BTreeMap<TimeStamp, Vec<usize>>,
    },
}

/// How an attempt to catch up has ended.
enum CatchUp {
    Next(Phase),
    /// It has collected nothing, and can be repeated when this much memory is free.
    NeedsMemory {
        bytes: usize,
    },
}

pub(super) struct Watcher {
    watches: Arc<Watches>,
    keyspace: Arc<Keyspace>,
    authorizer: Authorizer,
    share: Option<Arc<Share>>,
    scope: Scope,
    /// How often its bounds have shrunk since the last heartbeat.
    narrowings: u8,
    /// All changes up to here have been sent.
    position: TimeStamp,
    subscription: Subscription,
    phase: Phase,
}

async fn subscribe(
    watches: &Watches,
    keyspace: &Keyspace,
    scope: &Scope,
    share: Option<&Share>,
) -> Result<Subscription> {
    let own_quota = share.map(|share| &share.feeds);

    // Feeds start one at a time, so the client's own timeouts would add up.
    let subscribed = keyspace
        .feeds
        .subscribe(&keyspace.gateway, scope, own_quota, &watches.memory);

    match watches.timer.timeout(CLUSTER_TIMEOUT, subscribed).await {
        Ok(subscription) => subscription,
        Err(_) => Err(Code::Unavailable.because("timed out starting the watch")),
    }
}

impl Watcher {
    /// Starts after the timestamp `after`, or else now.
    pub(super) async fn start(
        watches: Arc<Watches>,
        call: Call,
        range: KeyRange,
        after: Option<TimeStamp>,
    ) -> Result<Watcher> {
        let values = match call.query.flag("previous")? {
            true => Values::NewAndPrevious,
            false => Values::New,
        };
        let Call {
            keyspace,
            authorizer,
            share,
            ..
        } = call;

        let granted = authorizer.granted_around(&range);
        let scope = Scope {
            values,
            range,
            bounds: granted.clone(),
            granted,
        };
        let subscription = subscribe(&watches, &keyspace, &scope, share.as_deref()).await?;

        // A timestamp from after the subscription needs no catching up.
        let position = match after {
            Some(ts) => ts,
            None => keyspace.gateway.0.timestamp().await?,
        };

        Ok(Watcher {
            watches,
            keyspace,
            authorizer,
            share,
            scope,
            narrowings: 0,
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
                    .check_range(&self.scope.range, Attempt::Repeated)?;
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
            Phase::Stalled((key, start_ts)) => Some(events::stalled(
                self.position,
                std::mem::take(key),
                *start_ts,
            )),
            Phase::Reporting => Some(events::progress(self.position)),
            Phase::Sending { batch, commits } => {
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

    /// Collects the changes after the position, or waits until the memory for them is free.
    async fn catch_up(&self) -> Result<Phase> {
        let needed_bytes = match self.try_catch_up().await? {
            CatchUp::Next(phase) => return Ok(phase),
            CatchUp::NeedsMemory { bytes } => bytes,
        };

        self.watches.timer.sleep(RETRY_PAUSE).await;

        // The watcher only waits for the room. Its next attempt reserves what it really needs.
        let room = self.catch_up_memory().reserve_when_free(needed_bytes);
        match self.watches.timer.timeout(HEARTBEAT_INTERVAL, room).await {
            Ok(Ok(_)) | Err(_) => Ok(Phase::Reporting),
            Ok(Err(exceeded)) => Err(Code::Backlog.because(format!(
                "a commit is too large for this server ({exceeded}): list the keys, and watch \
                 after that timestamp"
            ))),
        }
    }

    /// Returns the quota for the changes that this watcher collects by itself.
    fn catch_up_memory(&self) -> &Quota {
        match &self.share {
            Some(share) => &share.catch_up_memory,
            None => &self.watches.memory,
        }
    }

    /// The turn ends before any change is sent, and at a stall, so neither a slow client nor a lock
    /// keeps other watchers from catching up.
    async fn try_catch_up(&self) -> Result<CatchUp> {
        let own_turns = self.share.as_ref().map(|share| &share.catch_ups);
        let turn = take_turn(own_turns, &self.watches.catch_ups);
        let Ok(_turn) = self.watches.timer.timeout(HEARTBEAT_INTERVAL, turn).await else {
            return Ok(CatchUp::Next(Phase::Reporting));
        };

        let values = self.scope.values;
        let options = WatchOptions::after(self.position)
            .buffer_bytes(BUFFER_BYTES)
            .memory_quota(self.watches.memory.clone());
        let client = &self.keyspace.gateway.0;
        let span = span_of(&self.scope.range);
        let mut watch = client.watch(span, values.request(options)).await?;

        let mut collected = BatchBuilder::new(self.catch_up_memory());
        let resolved_ts = loop {
            let event = match watch.next().await.expect("a watch ends with an error") {
                // The quota has cut the buffer short. A full one may be enough.
                Err(Error::Backlog { limit_bytes, .. }) if limit_bytes < BUFFER_BYTES => {
                    return Ok(CatchUp::NeedsMemory {
                        bytes: BUFFER_BYTES,
                    });
                }
                event => event?,
            };

            match event {
                WatchEvent::Changes {
                    commit_ts, changes, ..
                } => {
                    let changes = EncodedChange::all(commit_ts, changes, values);
                    let Err(NoRoom { needed_bytes }) = collected.add_commit(changes) else {
                        continue;
                    };

                    // Commits arrive in order, so the batch can end before this one.
                    match collected.last_commit_ts() {
                        Some(last_commit_ts) => break last_commit_ts,
                        None => {
                            return Ok(CatchUp::NeedsMemory {
                                bytes: needed_bytes,
                            });
                        }
                    }
                }
                // Changes come just before their resolved timestamp, so none is lost here.
                WatchEvent::Stalled(stall) => {
                    let phase = stall.lock.map_or(Phase::Reporting, Phase::Stalled);
                    return Ok(CatchUp::Next(phase));
                }
                WatchEvent::Resolved { ts, .. }
                    if ts >= self.subscription.start_ts || collected.last_commit_ts().is_some() =>
                {
                    break ts;
                }
                _ => {}
            }
        };

        Ok(CatchUp::Next(self.sending(collected.finish(resolved_ts))))
    }

    /// Waits for the next batch, or until a heartbeat is due.
    async fn follow(&mut self) -> Result<Phase> {
        let mut is_heartbeat_due = false;

        loop {
            match self.subscription.take() {
                Delivery::Batch(batch) => return Ok(self.sending(batch)),
                Delivery::Idle(ts) => self.position = self.position.max(ts),
                Delivery::Stalled((key, start_ts)) if self.scope.range.contains(&key) => {
                    return Ok(Phase::Stalled((key, start_ts)));
                }
                Delivery::Stalled((key, _)) => {
                    self.exclude(key);
                    return Box::pin(self.resubscribe()).await;
                }
                Delivery::Ended(ts, cause) => {
                    self.position = self.position.max(ts);

                    match cause {
                        Cause::Gap(key) => self.exclude(key),
                        Cause::Backlog => self.scope.bounds = self.scope.range.clone(),
                        Cause::Other => {}
                    }
                    return Box::pin(self.resubscribe()).await;
                }
                Delivery::Evicted => return Box::pin(self.resubscribe()).await,
            }

            if is_heartbeat_due {
                self.narrowings = 0;
                return Ok(Phase::Reporting);
            }

            let changed = self.subscription.changed();
            let waited = self.watches.timer.timeout(HEARTBEAT_INTERVAL, changed);
            is_heartbeat_due = waited.await.is_err();
        }
    }

    /// Narrows the bounds to the side of `key` on which the range is.
    fn exclude(&mut self, mut key: Vec<u8>) {
        self.narrowings = self.narrowings.saturating_add(1);

        if self.narrowings >= NARROWINGS_MAX {
            self.scope.bounds = self.scope.range.clone();
        } else if key < self.scope.range.start {
            key.push(0);
            self.scope.bounds.start = key;
        } else if !self.scope.range.ends_after(&key) {
            self.scope.bounds.end = key;
        }
    }

    fn sending(&self, batch: Arc<Batch>) -> Phase {
        let mut commits = BTreeMap::<TimeStamp, Vec<usize>>::new();

        for index in batch.indexes_in(&self.scope.range) {
            let commit_ts = batch.changes[index].commit_ts;

            if commit_ts > self.position {
                commits.entry(commit_ts).or_default().push(index);
            }
        }

        Phase::Sending { batch, commits }
    }

    async fn resubscribe(&mut self) -> Result<Phase> {
        self.watches.timer.sleep(RETRY_PAUSE).await;

        self.subscription = subscribe(
            &self.watches,
            &self.keyspace,
            &self.scope,
            self.share.as_deref(),
        )
        .await?;
        Ok(Phase::Reporting)
    }
}
