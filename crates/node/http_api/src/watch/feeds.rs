//! The watches of the `client` crate that the watchers of a keyspace share.
//!
//! A feed covers whole regions, so that watchers of neighbouring keys find it. It hands the changes
//! between two resolved timestamps to its subscribers as one batch, and wakes only those whose
//! range has a change. It never waits for a subscriber.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use client::{Error, Gateway, Watch, WatchEvent, WatchOptions};
use futures::StreamExt as _;
use parking_lot::Mutex;
use runtime::quota::Quota;
use tokio::sync::{Notify, Semaphore};
use txn_types::{KeyRange, TimeStamp};

use super::batch::{Batch, BatchBuilder};
use super::events::{EncodedChange, Values};
use crate::error::Result;
use crate::limits::SHARES;
use crate::query::span_of;

/// Beyond this many feeds, a new one covers all that its watcher's bounds allow.
const REGIONAL_FEEDS_MAX: usize = 16;
/// The feeds of the callers without a share.
const COMMON_FEEDS_MAX: usize = 32;

/// The changes that a watch of the `client` crate may buffer, and also those by which a subscriber
/// may lag behind its feed on a server with enough memory.
pub(super) const BUFFER_BYTES: usize = 32 << 20;

/// A key, and the start timestamp of the transaction that has locked it.
pub(super) type Lock = (Vec<u8>, TimeStamp);

/// Why a feed has failed.
#[derive(Clone, Default)]
pub(super) enum Cause {
    /// A range deletion or an ingest has begun at this key.
    Gap(Vec<u8>),
    /// A transaction somewhere in it is too large.
    Backlog,
    #[default]
    Other,
}

/// What a subscription has for its watcher.
pub(super) enum Delivery {
    Batch(Arc<Batch>),
    /// The range has no further change up to this timestamp.
    Idle(TimeStamp),
    /// The feed has failed. The range has no further change up to this timestamp.
    Ended(TimeStamp, Cause),
    /// The feed waits for the transaction that has locked this key.
    Stalled(Lock),
    /// The subscriber was too slow, and has lost batches.
    Evicted,
}

struct Subscriber {
    range: KeyRange,
    /// The batches that have a change in the range, each with `published_bytes` after it.
    unread: VecDeque<(Arc<Batch>, usize)>,
    unread_lock: Option<Lock>,
    wake: Arc<Notify>,
}

#[derive(Default)]
struct FeedState {
    /// All changes up to here have been published.
    position: TimeStamp,
    published_bytes: usize,
    has_ended: bool,
    cause: Cause,
    last_id: u64,
    subscribers: BTreeMap<u64, Subscriber>,
}

struct Feed {
    range: KeyRange,
    /// A change is serialized once, so all subscribers get the same values.
    values: Values,
    memory: Quota,
    state: Mutex<FeedState>,
}

/// Dropping it unsubscribes.
pub(super) struct Subscription {
    feed: Arc<Feed>,
    id: u64,
    wake: Arc<Notify>,
    /// The subscription has all changes above this timestamp.
    pub(super) start_ts: TimeStamp,
}

impl Subscription {
    pub(super) fn take(&self) -> Delivery {
        let mut state = self.feed.state.lock();
        let Some(subscriber) = state.subscribers.get_mut(&self.id) else {
            return Delivery::Evicted;
        };

        match (subscriber.unread.pop_front(), subscriber.unread_lock.take()) {
            (Some((batch, _)), _) => Delivery::Batch(batch),
            (None, Some(lock)) => Delivery::Stalled(lock),
            (None, None) if state.has_ended => Delivery::Ended(state.position, state.cause.clone()),
            (None, None) => Delivery::Idle(state.position),
        }
    }

    /// Completes once [`take`](Self::take) may have more than [`Delivery::Idle`].
    pub(super) async fn changed(&self) {
        self.wake.notified().await;
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.feed.state.lock().subscribers.remove(&self.id);
    }
}

impl Feed {
    fn new(range: KeyRange, values: Values, position: TimeStamp, memory: Quota) -> Arc<Feed> {
        let state = FeedState {
            position,
            ..FeedState::default()
        };

        Arc::new(Feed {
            range,
            values,
            memory,
            state: Mutex::new(state),
        })
    }

    /// Returns `None` if the feed has ended, or lacks keys of `range`.
    fn subscribe(self: &Arc<Self>, range: &KeyRange) -> Option<Subscription> {
        let is_covered = self.range.intersection(range).as_ref() == Some(range);

        let mut state = self.state.lock();
        if !is_covered || state.has_ended {
            return None;
        }

        let wake = Arc::new(Notify::new());
        let subscriber = Subscriber {
            range: range.clone(),
            unread: VecDeque::new(),
            unread_lock: None,
            wake: wake.clone(),
        };

        state.last_id += 1;
        let id = state.last_id;
        state.subscribers.insert(id, subscriber);

        Some(Subscription {
            feed: self.clone(),
            id,
            wake,
            start_ts: state.position,
        })
    }

    /// Publishes all changes between the position and `resolved_ts`.
    fn publish(&self, changes: BatchBuilder, resolved_ts: TimeStamp) {
        let batch = changes.finish(resolved_ts);

        let mut state = self.state.lock();
        state.position = resolved_ts;
        if batch.changes.is_empty() {
            return;
        }

        state.published_bytes += batch.bytes();
        let published_bytes = state.published_bytes;

        for subscriber in state.subscribers.values_mut() {
            if !batch.indexes_in(&subscriber.range).is_empty() {
                subscriber
                    .unread
                    .push_back((batch.clone(), published_bytes));
                subscriber.wake.notify_one();
            }
        }

        // A subscriber keeps whole batches in memory, so its lag counts the bytes of all ranges.
        let lag_bytes_max = BUFFER_BYTES.min(self.memory.capacity() / SHARES);
        state.subscribers.retain(|_, subscriber| {
            let oldest = subscriber.unread.front();
            oldest.is_none_or(|(_, bytes_then)| published_bytes - bytes_then <= lag_bytes_max)
        });
    }

    /// Ends the feed if it has no subscriber. Returns whether it has ended, for any reason.
    fn end_if_unused(&self) -> bool {
        let mut state = self.state.lock();
        state.has_ended |= state.subscribers.is_empty();
        state.has_ended
    }

    fn report_lock(&self, lock: &Lock) {
        for subscriber in self.state.lock().subscribers.values_mut() {
            subscriber.unread_lock = Some(lock.clone());
            subscriber.wake.notify_one();
        }
    }

    fn end(&self, cause: Cause) {
        let mut state = self.state.lock();
        state.has_ended = true;
        state.cause = cause;

        for subscriber in state.subscribers.values() {
            subscriber.wake.notify_one();
        }
    }

    /// Ends the feed, and frees its unread batches. Their watchers catch up when there is room.
    fn end_for_lack_of_memory(&self) {
        // A subscriber with an unread batch has been woken already.
        let mut state = self.state.lock();
        state
            .subscribers
            .retain(|_, subscriber| subscriber.unread.is_empty());
        drop(state);

        self.end(Cause::Other);
    }

    /// Publishes the events of `watch` until it fails, or no subscriber is left.
    async fn follow(self: Arc<Self>, mut watch: Watch) {
        let mut unresolved = BatchBuilder::new(&self.memory);

        while !self.end_if_unused() {
            match watch.next().await {
                Some(Ok(WatchEvent::Changes {
                    commit_ts, changes, ..
                })) => {
                    let changes = EncodedChange::all(commit_ts, changes, self.values);

                    if unresolved.add_commit(changes).is_err() {
                        self.end_for_lack_of_memory();
                    }
                }
                Some(Ok(WatchEvent::Resolved { ts, .. })) => {
                    self.publish(unresolved, ts);
                    unresolved = BatchBuilder::new(&self.memory);
                }
                Some(Ok(WatchEvent::Stalled(client::Stall {
                    lock: Some(lock), ..
                }))) => self.report_lock(&lock),
                Some(Ok(_)) => {}
                // Each watcher that the error concerns gets it from its private watch.
                Some(Err(Error::Reset { start, .. })) => self.end(Cause::Gap(start)),
                Some(Err(Error::Backlog { limit_bytes, .. })) if limit_bytes < BUFFER_BYTES => {
                    self.end_for_lack_of_memory();
                }
                Some(Err(Error::Backlog { .. })) => self.end(Cause::Backlog),
                Some(Err(_)) | None => self.end(Cause::Other),
            }
        }
    }
}

/// What some callers may start, beside one feed for each range of their grants.
pub(crate) struct FeedQuota {
    slots: Arc<Semaphore>,
    /// Held while a feed starts, so that the watchers that arrive meanwhile share it.
    starting: tokio::sync::Mutex<()>,
}

impl FeedQuota {
    pub(crate) fn new(feeds_max: usize) -> FeedQuota {
        FeedQuota {
            slots: Arc::new(Semaphore::new(feeds_max)),
            starting: tokio::sync::Mutex::default(),
        }
    }
}

/// What a watcher needs of a feed. Each range contains the one before it.
pub(super) struct Scope {
    pub(super) values: Values,
    pub(super) range: KeyRange,
    /// Its feed should have no keys outside of these.
    pub(super) bounds: KeyRange,
    pub(super) granted: KeyRange,
}

/// The feeds of one keyspace.
pub(crate) struct SharedFeeds {
    /// The oldest first.
    feeds: Mutex<Vec<Arc<Feed>>>,
    common_quota: FeedQuota,
}

impl SharedFeeds {
    pub(crate) fn new() -> SharedFeeds {
        SharedFeeds {
            feeds: Mutex::default(),
            common_quota: FeedQuota::new(COMMON_FEEDS_MAX),
        }
    }

    /// Subscribes to a feed that covers the range, and starts one if necessary.
    pub(super) async fn subscribe(
        &self,
        gateway: &Gateway,
        scope: &Scope,
        own_quota: Option<&FeedQuota>,
        memory: &Quota,
    ) -> Result<Subscription> {
        let Scope {
            values,
            range,
            bounds,
            granted,
        } = scope;
        if let Some(subscription) = self.join(scope, bounds) {
            return Ok(subscription);
        }

        let quota = own_quota.unwrap_or(&self.common_quota);
        let starting = quota.starting.lock().await;
        if let Some(subscription) = self.join(scope, bounds) {
            return Ok(subscription);
        }

        let slot = quota.slots.clone().try_acquire_owned().ok();
        if slot.is_none()
            && let Some(mut subscription) = self.join(scope, granted)
        {
            drop(starting);

            // That feed may be held up, so the watcher catches up to the present by itself.
            subscription.start_ts = subscription.start_ts.max(gateway.0.timestamp().await?);
            return Ok(subscription);
        }

        let running = self.feeds.lock().len();
        let covered = if slot.is_none() {
            granted.clone()
        } else if running < REGIONAL_FEEDS_MAX {
            let regions = gateway.widen_to_regions(range).await?;
            regions
                .intersection(bounds)
                .expect("both contain the range")
        } else {
            bounds.clone()
        };

        let options = WatchOptions::now()
            .buffer_bytes(BUFFER_BYTES)
            .memory_quota(memory.clone());
        let options = values.request(options);
        let watch = gateway.watch(span_of(&covered), options).await?;
        let position = watch.position().expect("only a snapshot has no position");

        // The first subscriber joins before the task can find the feed unused.
        let feed = Feed::new(covered, *values, position, memory.clone());
        let subscription = feed.subscribe(range).expect("a new feed covers its range");

        self.feeds.lock().push(feed.clone());
        tokio::spawn(async move {
            feed.follow(watch).await;
            drop(slot);
        });
        Ok(subscription)
    }

    fn join(&self, scope: &Scope, bounds: &KeyRange) -> Option<Subscription> {
        let mut feeds = self.feeds.lock();
        feeds.retain(|feed| !feed.state.lock().has_ended);

        let is_within =
            |feed: &&Arc<Feed>| feed.range.intersection(bounds).as_ref() == Some(&feed.range);
        feeds
            .iter()
            .filter(is_within)
            .filter(|feed| feed.values == scope.values)
            .find_map(|feed| feed.subscribe(&scope.range))
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn publish(feed: &Feed, key: &str, value_bytes: usize, ts: u64) {
        let change = EncodedChange::new(ts.into(), key.into(), Some(vec![b'v'; value_bytes]));

        let mut changes = BatchBuilder::new(&feed.memory);
        changes.add_commit([change]).unwrap();
        feed.publish(changes, ts.into());
    }

    fn feed_of(range: KeyRange) -> Arc<Feed> {
        Feed::new(
            range,
            Values::New,
            1.into(),
            Quota::root("watches", 1 << 30),
        )
    }

    fn subscribe(feed: &Arc<Feed>, prefix: &str) -> Option<Subscription> {
        feed.subscribe(&KeyRange::with_prefix(prefix.as_bytes()))
    }

    #[test]
    fn change_wakes_only_the_subscribers_of_its_key() {
        let feed = feed_of(KeyRange::new(b"a", b"c"));
        let of_a = subscribe(&feed, "a").unwrap();
        let of_b = subscribe(&feed, "b").unwrap();
        assert!(subscribe(&feed, "c").is_none());

        publish(&feed, "a1", 1, 5);

        assert!(of_a.changed().now_or_never().is_some());
        assert!(matches!(of_a.take(), Delivery::Batch(_)));

        assert!(of_b.changed().now_or_never().is_none());
        assert!(matches!(of_b.take(), Delivery::Idle(ts) if ts == 5.into()));
    }

    #[test]
    fn slow_subscriber_is_evicted_and_an_idle_one_is_not() {
        let feed = feed_of(KeyRange::default());
        let slow = subscribe(&feed, "a").unwrap();
        let idle = subscribe(&feed, "b").unwrap();

        publish(&feed, "a1", 1, 2);
        publish(&feed, "c1", BUFFER_BYTES, 3);

        assert!(matches!(slow.take(), Delivery::Evicted));
        assert!(matches!(idle.take(), Delivery::Idle(_)));
    }

    #[test]
    fn feed_without_memory_frees_its_unread_batches() {
        let feed = feed_of(KeyRange::default());
        let slow = subscribe(&feed, "a").unwrap();
        let idle = subscribe(&feed, "b").unwrap();

        publish(&feed, "a1", 1000, 2);
        assert!(feed.memory.used() > 1000);

        feed.end_for_lack_of_memory();
        assert_eq!(feed.memory.used(), 0);
        assert!(matches!(slow.take(), Delivery::Evicted));
        assert!(matches!(idle.take(), Delivery::Ended(ts, _) if ts == 2.into()));
    }

    #[test]
    fn failed_feed_delivers_its_batches_before_its_end() {
        let feed = feed_of(KeyRange::default());
        let subscription = subscribe(&feed, "a").unwrap();

        publish(&feed, "a1", 1, 2);
        feed.end(Cause::Other);

        assert!(matches!(subscription.take(), Delivery::Batch(_)));
        assert!(matches!(subscription.take(), Delivery::Ended(ts, _) if ts == 2.into()));
        assert!(subscribe(&feed, "a").is_none());
    }
}
