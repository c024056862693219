//! The subscriptions of a task: one for each region that the store leads and the task overlaps.
//!
//! A subscription starts from what is known to be safe for its keys. That is the global checkpoint,
//! or more where an earlier subscription of this store has got further: its entries are flushed or
//! in the buffer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use change_feed::{CatchUp, End, Event, Gaps, Hub, KeyKinds, Request, Subscriber, SubscriptionId};
use cluster_control::feeds::FeedKind;
use cluster_control::range_checkpoints::RangeCheckpoints;
use engine_traits::KvEngine;
use kvproto::logbackuppb::FlushEvent;
use kvproto::metapb::Region;
use log_format::GapReport;
use runtime::Instant;
use txn_types::{KeyRange, TimeStamp};

use crate::buffer::{Buffer, Source};
use crate::metrics;
use crate::range_reads::{DigestPass, Reading};
use crate::shared::FlushedRegion;
use crate::task::Task;

/// No client waits for single entries, so the commands of this time are handled together.
const LINGER: Duration = Duration::from_millis(50);
/// The subscriptions that are added at once. The subscriber rejects more than 10,000.
const STARTS_MAX: usize = 2_000;

/// The pause after the memory quota has ended subscriptions. Each new scan logs the long values of
/// all locks again, so the pause doubles while that goes on.
const BACKOFF_MIN: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

struct Followed {
    source: Source,
    /// The bounds of the region.
    bounds: KeyRange,
    /// Every commit up to here is flushed or in the buffer.
    checkpoint: TimeStamp,
}

/// The checkpoints that hold once a buffer is in the storage.
pub(crate) struct Checkpoints {
    pub(crate) regions: BTreeMap<u64, FlushedRegion>,
    pub(crate) events: Vec<FlushEvent>,
}

/// GC has passed the checkpoint of a subscription.
pub(crate) struct Compacted {
    pub(crate) safe_point: TimeStamp,
}

pub(crate) struct Regions<E: KvEngine> {
    hub: Hub<E>,
    task: Arc<Task>,
    subscriber: Subscriber<E>,
    followed: BTreeMap<SubscriptionId, Followed>,
    /// The checkpoints of the subscriptions that have ended, and the global one.
    known: RangeCheckpoints,
    /// The regions that the store leads, as of `changes`.
    led: Vec<Region>,
    changes: Option<u64>,
    /// Whether a region of `led` may lack its subscription.
    is_incomplete: bool,
    /// No subscription starts before this time.
    backs_off_until: Instant,
    last_backoff: Duration,
    /// The gaps that wait for the checkpoints of their ranges.
    catch_ups: Vec<CatchUp>,
    reading: Option<Reading>,
    read_count: u64,
    digests: DigestPass,
}

fn subscriber_for<E: KvEngine>(hub: &Hub<E>, task: &Task) -> Subscriber<E> {
    // BR replays range deletions and ingests from TiDB's DDL jobs.
    let gaps = match task.is_own() {
        true => Gaps::Copied,
        false => Gaps::Ignored,
    };

    hub.subscriber(FeedKind::LogBackup, task.name.0.clone(), gaps, LINGER)
}

impl<E: KvEngine> Regions<E> {
    pub(crate) fn new(hub: Hub<E>, task: Arc<Task>) -> Self {
        let now = hub.parts().runtime.clock.now();

        Regions {
            subscriber: subscriber_for(&hub, &task),
            hub,
            task,
            followed: BTreeMap::new(),
            known: RangeCheckpoints::default(),
            led: Vec::new(),
            changes: None,
            is_incomplete: true,
            backs_off_until: now,
            last_backoff: Duration::ZERO,
            catch_ups: Vec::new(),
            reading: None,
            read_count: 0,
            digests: DigestPass::new(now),
        }
    }

    fn now(&self) -> Instant {
        self.hub.parts().runtime.clock.now()
    }

    pub(crate) fn leads_first_region(&self) -> bool {
        self.led.iter().any(|region| region.start_key.is_empty())
    }

    /// Keeps a gap waiting until the log has the commits before it, or rejects it for an old lock.
    pub(crate) fn add_catch_up(&mut self, catch_up: CatchUp) {
        if self.task.hull_within(&catch_up.range).is_none() {
            return;
        }

        let old_lock = self
            .subscriber
            .lock_held_since_before(catch_up.oldest_tolerated_lock, &catch_up.range);
        match old_lock {
            Some(start_ts) => {
                // The gap may have stopped waiting.
                let _ = catch_up.done.send(start_ts);
            }
            None => self.catch_ups.push(catch_up),
        }
    }

    /// Works towards the catch-ups, and ends those that are done.
    pub(crate) fn serve_catch_ups(&mut self, global_checkpoint: TimeStamp) {
        if self.catch_ups.is_empty() {
            return;
        }
        self.reconcile(global_checkpoint);

        self.catch_ups.retain(|catch_up| {
            let is_behind = |followed: &Followed| {
                followed.checkpoint < catch_up.ts
                    && followed.bounds.intersection(&catch_up.range).is_some()
            };
            !catch_up.done.is_canceled() && self.followed.values().any(is_behind)
        });
        self.subscriber.set_hurried(!self.catch_ups.is_empty());
    }

    pub(crate) fn start_due_digest(&mut self, interval: Duration) {
        if self.subscriber.is_reading() {
            return;
        }

        let sources = || self.followed.values().map(|followed| followed.source);
        let region_ids = sources().map(|source| source.region_id);

        if let Some(region_id) = self.digests.next_region(self.now(), interval, region_ids)
            && let Some(source) = sources().find(|source| source.region_id == region_id)
        {
            self.subscriber.read_for_digest(source.id);
        }
        self.note_end_of_digest();
    }

    fn note_end_of_digest(&mut self) {
        if !self.subscriber.is_reading() {
            self.digests.note_idle(self.now());
        }
    }

    fn back_off(&mut self) {
        let now = self.now();
        if now < self.backs_off_until {
            return;
        }

        let is_repeated = now - self.backs_off_until < BACKOFF_MAX;
        let pause = match is_repeated {
            true => (self.last_backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX),
            false => BACKOFF_MIN,
        };
        if pause == BACKOFF_MAX {
            tracing::warn!("the log backup keeps exceeding its share of cdc.sink-memory-quota");
        }

        self.last_backoff = pause;
        self.backs_off_until = now + pause;
    }

    /// Subscribes to the regions that have no subscription.
    pub(crate) fn reconcile(&mut self, global_checkpoint: TimeStamp) {
        let engine = &self.hub.parts().engine;
        if let Some(led) = engine.led_regions_if_changed(&mut self.changes) {
            self.led = led;
            self.is_incomplete = true;
        }
        if self.now() < self.backs_off_until || !std::mem::take(&mut self.is_incomplete) {
            return;
        }

        self.known.raise_all(global_checkpoint);
        let followed = self.followed.values();
        let followed = BTreeSet::from_iter(followed.map(|followed| followed.source.region_id));
        let mut starts = 0;

        for region in self
            .led
            .iter()
            .filter(|region| !followed.contains(&region.id))
        {
            let bounds = KeyRange::new(region.get_start_key(), region.get_end_key());
            let Some(range) = self.task.hull_within(&bounds) else {
                continue;
            };
            if starts == STARTS_MAX {
                self.is_incomplete = true;
                return;
            }
            starts += 1;

            let request = Request {
                region_id: region.id,
                version: region.get_region_epoch().get_version(),
                checkpoint: self.known.min_within(&range),
                range,
                until: TimeStamp::max(),
                kinds: KeyKinds::All,
            };
            let followed = Followed {
                checkpoint: request.checkpoint,
                source: Source {
                    region_id: request.region_id,
                    version: request.version,
                    term: 0,
                    copy_number: None,
                    id: self.subscriber.subscribe(request),
                },
                bounds,
            };
            self.followed.insert(followed.source.id, followed);
        }
    }

    /// Ends all subscriptions, which frees their queued commands and their snapshots.
    pub(crate) fn unsubscribe_all(&mut self) {
        for id in Vec::from_iter(self.followed.keys().copied()) {
            self.forget(id);
        }

        self.subscriber = subscriber_for(&self.hub, &self.task);
    }

    fn forget(&mut self, id: SubscriptionId) {
        if let Some(followed) = self.followed.remove(&id) {
            self.known.raise(&followed.bounds, followed.checkpoint);
            self.is_incomplete = true;
        }
    }

    pub(crate) async fn ready(&mut self) {
        self.subscriber.ready().await;
    }

    /// Moves the events of one step into `buffer`.
    pub(crate) fn step(&mut self, buffer: &mut Buffer) -> Result<(), Compacted> {
        let entries_before = buffer.entries;
        let mut result = Ok(());

        for (id, event) in self.subscriber.step() {
            let Some(followed) = self.followed.get_mut(&id) else {
                continue;
            };

            match event {
                Event::Started { term } => followed.source.term = term,
                Event::Scanned(chunk) => {
                    for scanned in chunk {
                        buffer.add_scanned(&self.task, followed.source, scanned);
                    }
                }
                Event::Applied(command) => {
                    buffer.add_applied(&self.task, followed.source, &command)
                }
                Event::Initialized => {}
                Event::Gap { gap, .. } if self.task.hull_within(&gap.range).is_none() => {}
                Event::Gap {
                    gap,
                    complete_until,
                } => buffer.annex.gaps.push(GapReport {
                    range: gap.range,
                    ts: gap.ts.into_inner(),
                    complete_until: complete_until.into_inner(),
                    ended_at: gap.end.unwrap_or_default().into_inner(),
                }),
                Event::ReadStarted(read) => {
                    self.read_count += 1;
                    self.reading = Some(Reading::new(read, self.read_count));
                }
                Event::Read(chunk) => {
                    let reading = self.reading.as_mut().expect("a read has started");
                    for found in chunk {
                        reading.add(&self.task, followed.source, found, buffer);
                    }
                }
                Event::ReadDone(read) => {
                    let reading = self.reading.take().expect("a read has started");
                    reading.finish(read, buffer);
                }
                Event::Resolved(ts) => followed.checkpoint = followed.checkpoint.max(ts),
                Event::Ended(End::Congested) => {
                    self.back_off();
                    self.forget(id);
                }
                Event::Ended(end) => {
                    result = result.and(check_end(followed, end));
                    self.forget(id);
                }
            }
        }

        self.note_end_of_digest();

        if buffer.entries > entries_before {
            metrics::ENTRIES.observe((buffer.entries - entries_before) as f64);
        }
        result
    }

    /// Returns the checkpoints for a buffer that is sealed now.
    pub(crate) fn checkpoints(&mut self, global_checkpoint: TimeStamp) -> Checkpoints {
        let event_of = |range: &KeyRange, checkpoint: TimeStamp| {
            let mut event = FlushEvent::default();
            event.set_start_key(range.start.clone());
            event.set_end_key(range.end.clone());
            event.set_checkpoint(checkpoint.into_inner());
            event
        };

        // An ended subscription still helps: its region may move on before any flush finds it.
        self.known.raise_all(global_checkpoint);
        let ended = self.known.within(&KeyRange::default());
        let ended = ended.iter().filter(|(_, ts)| *ts > global_checkpoint);
        let mut events = Vec::from_iter(ended.map(|(range, ts)| event_of(range, *ts)));

        let mut regions = BTreeMap::new();
        for Followed {
            source,
            bounds,
            checkpoint,
        } in self.followed.values()
        {
            let flushed = FlushedRegion {
                version: source.version,
                checkpoint: *checkpoint,
            };
            regions.insert(source.region_id, flushed);
            events.push(event_of(bounds, *checkpoint));
        }
        Checkpoints { regions, events }
    }
}

fn check_end(followed: &Followed, end: End) -> Result<(), Compacted> {
    let region_id = followed.source.region_id;

    match end {
        End::Compacted(below) => {
            return Err(Compacted {
                safe_point: below.safe_point,
            });
        }
        End::Unreadable(reason) => {
            // The error of an MVCC reader quotes the key.
            tracing::warn!(
                region_id,
                reason = %logger::Redacted(reason),
                "failed to read a region for the log backup"
            );
        }
        End::Region(_) | End::Congested | End::Busy | End::CheckpointInFuture => {}
    }
    Ok(())
}
