//! All subscriptions of one consumer, as a state machine that the consumer's own task drives.
//!
//! Nothing happens between two steps except that the inbox fills. So a consumer that is blocked
//! delays no other, and its scans wait for it. Each step does a bounded amount of work.

mod gap_checks;
mod range_reads;

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use cluster_control::feeds::{FeedStatus, HoldingLock};
use cluster_control::gap_records::Gap;
use engine_traits::KvEngine;
use fail::fail_point;
use futures::FutureExt as _;
use parking_lot::Mutex;
use raftkv::Unobservable;
use runtime::{Instant, JoinHandle, Sleep};
use txn_types::{Key, KeyRange, TimeStamp};

use self::range_reads::Reading;
use crate::event::{End, Event, Gaps, KeyKinds, ReadPurpose, Request, SubscriptionId};
use crate::gaps::Recorded;
use crate::hub::Hub;
use crate::inbox::{Inbox, Item, Listener, Sequence};
use crate::old_values::OldValues;
use crate::round::Closed;
use crate::subscription::{Phase, Subscription};

/// A step takes about this many bytes from the inbox.
const STEP_BYTES: usize = 1 << 20;
/// The scans that take turns. Each pins a snapshot.
const SCANS_MAX: usize = 4;
/// Further subscriptions are rejected while this many wait for their scan.
const WAITING_MAX: usize = 10_000;
/// The pause before a subscription asks again for a leader that had no lease.
const LEASE_RETRY_PAUSE: Duration = Duration::from_millis(20);

/// A round costs time for each subscription, so each one makes the rounds this much rarer, up to
/// an interval of [`ROUND_INTERVAL_MAX`].
const ROUND_INTERVAL_PER_SUBSCRIPTION: Duration = Duration::from_micros(100);
const ROUND_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The interval while a range deletion or an ingest waits for the consumer.
const HURRIED_ROUND_INTERVAL: Duration = Duration::from_millis(5);

/// The events of a step, in order.
type Events = Vec<(SubscriptionId, Event)>;

/// The progress of a round; see [`crate::round`] for its steps.
enum Round {
    /// The next one begins at this time.
    Idle(Instant),
    /// Steps 1 to 3 are running.
    Closing(JoinHandle<Option<(Closed, Vec<Gap>)>>),
    /// Step 4 is next. The gaps are for [`crate::destroyed`].
    Closed(Closed, Vec<Gap>),
    /// Step 5 ends before this item.
    Draining(Closed, Sequence),
    /// The consumer delivers the resolved timestamps. That may take longer than the interval, so
    /// the interval begins afterwards. Otherwise the rounds would leave no time for other steps.
    Delivering,
}

/// The progress of a read of the gap log, for subscriptions whose scans had ended before it began.
enum GapCheck {
    Idle,
    Reading(Vec<SubscriptionId>, JoinHandle<Recorded>),
    Read(Vec<SubscriptionId>, Recorded),
}

/// The subscriptions of one consumer. Dropping it ends them all.
pub struct Subscriber<E: KvEngine> {
    hub: Hub<E>,
    inbox: Arc<Inbox>,
    gaps: Gaps,
    status: Arc<Mutex<FeedStatus>>,
    next_id: u64,
    /// The requests that have not started. The oldest is next.
    waiting: BTreeMap<SubscriptionId, Request>,
    /// Those whose leader had no lease, and when they ask again.
    deferred: VecDeque<(Instant, SubscriptionId, Request)>,
    started: BTreeMap<SubscriptionId, Subscription<E::Snapshot>>,
    /// The subscriptions that are scanning, in the order of their turns.
    scanning: VecDeque<SubscriptionId>,
    /// Those that need the next read of the gap log.
    unchecked: Vec<SubscriptionId>,
    gap_check: GapCheck,
    reading: Option<Reading<E::Snapshot>>,
    round: Round,
    is_hurried: bool,
    /// The sequence of the next item of the inbox.
    taken: Sequence,
    /// How long commands gather in the inbox after a step, so that one step handles many.
    linger: Duration,
    /// Commands are not taken before this time.
    lingers_until: Instant,
    wake: Option<Sleep>,
    /// The events that have arisen since the last step.
    events: Events,
}

impl<E: KvEngine> Drop for Subscriber<E> {
    fn drop(&mut self) {
        // It would retry for as long as PD is unavailable.
        if let GapCheck::Reading(_, task) = &self.gap_check {
            task.abort();
        }
    }
}

impl<E: KvEngine> Subscriber<E> {
    pub(crate) fn new(
        hub: Hub<E>,
        inbox: Arc<Inbox>,
        status: Arc<Mutex<FeedStatus>>,
        gaps: Gaps,
        linger: Duration,
    ) -> Self {
        let now = hub.now();

        Subscriber {
            hub,
            inbox,
            gaps,
            status,
            next_id: 0,
            waiting: BTreeMap::new(),
            deferred: VecDeque::new(),
            started: BTreeMap::new(),
            scanning: VecDeque::new(),
            unchecked: Vec::new(),
            gap_check: GapCheck::Idle,
            reading: None,
            round: Round::Idle(now),
            is_hurried: false,
            taken: 0,
            linger,
            lingers_until: now,
            wake: None,
            events: Vec::new(),
        }
    }

    /// Adds a subscription. A failure to start it comes as [`Event::Ended`].
    pub fn subscribe(&mut self, mut request: Request) -> SubscriptionId {
        let id = SubscriptionId(self.next_id);
        self.next_id += 1;

        if request.kinds == KeyKinds::All && !self.hub.has_versioned_raw_keys() {
            request.kinds = KeyKinds::Transactional;
        }

        if self.waiting.len() + self.deferred.len() < WAITING_MAX {
            self.waiting.insert(id, request);
        } else {
            self.events.push((id, Event::Ended(End::Busy)));
        }
        id
    }

    /// Ends a subscription, if it still exists, without an event.
    pub fn unsubscribe(&mut self, id: SubscriptionId) {
        self.waiting.remove(&id);
        self.deferred.retain(|(_, other, _)| *other != id);
        self.started.remove(&id);
        self.scanning.retain(|other| *other != id);
        self.reading.take_if(|reading| reading.id == id);

        if self.started.is_empty() {
            self.update_status();
        }
    }

    /// Makes the rounds follow each other closely, or at their usual interval again.
    pub fn set_hurried(&mut self, is_hurried: bool) {
        if is_hurried && !self.is_hurried && matches!(self.round, Round::Idle(_)) {
            self.round = Round::Idle(self.hub.now());
        }
        self.is_hurried = is_hurried;
    }

    /// Returns the start timestamp of a transaction that has locked `range` since before `ts`.
    #[must_use]
    pub fn lock_held_since_before(&self, ts: TimeStamp, range: &KeyRange) -> Option<TimeStamp> {
        let subscriptions = self.started.values();

        subscriptions
            .filter(|subscription| subscription.overlaps(range))
            .find_map(|subscription| subscription.tracker.held_since_before(ts, range))
    }

    /// Returns a reader for the old values of a subscription.
    ///
    /// # Errors
    ///
    /// Fails if the subscription has ended, or is about to.
    pub fn old_values(&self, id: SubscriptionId) -> Result<OldValues<E::Snapshot>, End> {
        let ended = End::Region(Unobservable::RegionNotFound);
        let subscription = self.started.get(&id).ok_or(ended)?;

        let parts = self.hub.parts();
        let snapshot = parts.engine.read_observed(&subscription.observation);
        Ok(OldValues {
            snapshot: snapshot.map_err(End::Region)?,
            safe_point: parts.concurrency.safe_point().clone(),
        })
    }

    /// Waits until a step has work to do. It may be cancelled at any time.
    pub async fn ready(&mut self) {
        // A long scan would otherwise keep the thread from the other consumers.
        let mut has_yielded = false;

        poll_fn(|cx| {
            let work = self.poll_work(cx);
            let may_return = has_yielded;
            has_yielded = true;

            if may_return || work.is_pending() {
                return work;
            }
            cx.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
    }

    fn poll_work(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.poll_tasks(cx);

        if matches!(self.round, Round::Delivering) {
            self.round = self.next_round();
        }

        let has_work = !self.events.is_empty()
            || !self.waiting.is_empty()
            || !self.scanning.is_empty()
            || self.reading.is_some()
            || matches!(self.round, Round::Closed(..) | Round::Draining(..))
            || matches!(self.gap_check, GapCheck::Read(..));
        if has_work {
            return Poll::Ready(());
        }

        // While it lingers, the inbox has no waker, so a Raft thread wakes no task.
        let is_lingering = self.hub.now() < self.lingers_until;
        if !is_lingering && self.inbox.poll_items(cx).is_ready() {
            return Poll::Ready(());
        }

        let next_round = match self.round {
            Round::Idle(at) if !self.started.is_empty() => Some(at),
            _ => None,
        };
        let next_retry = self.deferred.front().map(|(at, _, _)| *at);
        let end_of_lingering = is_lingering.then_some(self.lingers_until);

        let deadlines = [next_round, next_retry, end_of_lingering];
        match deadlines.into_iter().flatten().min() {
            Some(deadline) => self.poll_deadline(deadline, cx),
            None => Poll::Pending,
        }
    }

    fn poll_deadline(&mut self, deadline: Instant, cx: &mut Context<'_>) -> Poll<()> {
        self.wake.take_if(|wake| wake.deadline() != deadline);

        let timer = &self.hub.parts().runtime.timer;
        let wake = self.wake.get_or_insert_with(|| timer.sleep_until(deadline));
        wake.poll_unpin(cx).map(|()| self.wake = None)
    }

    fn poll_tasks(&mut self, cx: &mut Context<'_>) {
        if let Round::Closing(task) = &mut self.round
            && let Poll::Ready(closed) = task.poll_unpin(cx)
        {
            self.round = match closed.ok().flatten() {
                Some((closed, recorded)) => Round::Closed(closed, recorded),
                None => self.next_round(),
            };
        }

        if let GapCheck::Reading(ids, task) = &mut self.gap_check
            && let Poll::Ready(gaps) = task.poll_unpin(cx)
        {
            // The task is cancelled only when the store stops.
            self.gap_check = match gaps {
                Ok(gaps) => GapCheck::Read(std::mem::take(ids), gaps),
                Err(_) => GapCheck::Idle,
            };
        }
    }

    /// Does some work, and returns what has happened. It may read from disk.
    pub fn step(&mut self) -> Events {
        self.find_late_destructions();
        self.confirm_leaders();
        self.take_items();
        self.start_subscription();
        self.continue_scan();
        self.continue_read();
        self.check_gaps();
        self.finish_round();
        self.begin_round_if_due();

        std::mem::take(&mut self.events)
    }

    fn end(&mut self, id: SubscriptionId, end: End) {
        self.unsubscribe(id);
        self.events.push((id, Event::Ended(end)));
    }

    fn take_items(&mut self) {
        let Ok((first, items)) = self.inbox.take(STEP_BYTES) else {
            for id in Vec::from_iter(self.started.keys().copied()) {
                self.end(id, End::Congested);
            }
            return;
        };

        self.taken = first + items.len() as Sequence;
        if !items.is_empty() && !self.inbox.has_items() {
            self.lingers_until = self.hub.now() + self.linger;
        }

        for (sequence, item) in (first..).zip(items) {
            self.handle_item(sequence, item);
        }
    }

    fn handle_item(&mut self, sequence: Sequence, item: Item) {
        match item {
            Item::Applied(id, mut applied) => {
                let Some(subscription) = self.started.get_mut(&id) else {
                    return;
                };

                if self.gaps == Gaps::Copied
                    && let Some(gap) = subscription.replace_backdated(&mut applied)
                {
                    self.events.push((id, gap));
                    self.reading.take_if(|reading| {
                        reading.id == id && reading.read.purpose == ReadPurpose::Digest
                    });
                }

                if self.gaps == Gaps::Reported
                    && let Some(gap) = subscription.reset_if_backdated(&applied)
                {
                    self.events.push((id, gap));
                    return;
                }

                let mut emit = |event| self.events.push((id, event));
                if let Err(end) = subscription.handle_applied(applied, &mut emit) {
                    self.end(id, end);
                }
            }
            Item::Ended(id, reason) => {
                // The item may stem from an earlier attempt to start.
                let subscription = self.started.get(&id);
                if subscription.is_some_and(|subscription| subscription.first_item <= sequence) {
                    self.end(id, End::Region(reason));
                }
            }
            Item::Gap(gap) => {
                self.reading.take_if(|Reading { read, .. }| {
                    read.purpose == ReadPurpose::Digest && gap.within(&read.range).is_some()
                });

                for (id, subscription) in &mut self.started {
                    if subscription.first_item <= sequence && subscription.overlaps(&gap.range) {
                        let event = subscription.handle_gap(&gap, self.gaps);
                        self.events.extend(event.map(|event| (*id, event)));
                    }
                }
            }
        }
    }

    fn start_subscription(&mut self) {
        let now = self.hub.now();
        while let Some((_, id, request)) = self.deferred.pop_front_if(|(at, _, _)| *at <= now) {
            self.waiting.insert(id, request);
        }

        if self.scanning.len() < SCANS_MAX
            && let Some((id, request)) = self.waiting.pop_first()
        {
            match self.try_start(id, &request) {
                Ok(()) => self.scanning.push_front(id),
                Err(End::Region(Unobservable::NoLease)) => {
                    self.deferred
                        .push_back((now + LEASE_RETRY_PAUSE, id, request));

                    // Otherwise the rounds keep it up to date.
                    if self.started.is_empty() {
                        self.update_status();
                    }
                }
                Err(end) => self.end(id, end),
            }
        }
    }

    fn try_start(&mut self, id: SubscriptionId, request: &Request) -> Result<(), End> {
        let parts = self.hub.parts();

        // As for a read at the checkpoint, no async commit may choose a timestamp up to there.
        let raised = parts
            .concurrency
            .update_max_ts(request.checkpoint, "change_feed");
        if raised.is_err() || request.checkpoint.is_max() {
            self.hub.renew_max_ts_limit(request.checkpoint);
            return Err(End::CheckpointInFuture);
        }

        // Both precede the snapshot. A gap that neither covers has finished before it.
        let first_item = self.inbox.end();
        let unfinished_gaps = self.hub.gaps().unfinished();

        let listener = Box::new(Listener {
            id,
            range: request.range.clone(),
            inbox: self.inbox.clone(),
        });
        let observed = parts
            .engine
            .observe(request.region_id, request.version, listener);
        let observed = observed.map_err(End::Region)?;
        let mut subscription =
            Subscription::new(request, observed, first_item, self.inbox.account());

        let term = subscription.observation.term();
        self.events.push((id, Event::Started { term }));

        for gap in &unfinished_gaps {
            let event = subscription.handle_gap(gap, self.gaps);
            self.events.extend(event.map(|event| (id, event)));
        }
        self.started.insert(id, subscription);
        Ok(())
    }

    fn continue_scan(&mut self) {
        let Some(id) = self.scanning.pop_front() else {
            return;
        };
        let subscription = self.started.get_mut(&id);
        let subscription = subscription.expect("an ended subscription has no scan");

        let safe_point = self.hub.parts().concurrency.safe_point();
        let mut emit = |event| self.events.push((id, event));
        let is_complete = subscription.continue_scan(safe_point, &mut emit);

        match (is_complete, self.gaps) {
            (Err(end), _) => self.end(id, end),
            (Ok(false), _) => self.scanning.push_back(id),
            (Ok(true), Gaps::Reported | Gaps::Copied | Gaps::OfAllKeys) => {
                subscription.phase = Phase::CheckingGaps;
                self.unchecked.push(id);
            }
            (Ok(true), Gaps::Ignored) => {
                subscription.phase = Phase::Live;
                self.events.push((id, Event::Initialized));
            }
        }
    }

    fn next_round(&self) -> Round {
        let interval_min = match self.is_hurried {
            true => HURRIED_ROUND_INTERVAL,
            false => self.hub.limits().round_interval,
        };
        let count = u32::try_from(self.started.len()).unwrap_or(u32::MAX);

        let interval = interval_min + ROUND_INTERVAL_PER_SUBSCRIPTION * count;
        Round::Idle(self.hub.now() + interval.min(ROUND_INTERVAL_MAX).max(interval_min))
    }

    fn begin_round_if_due(&mut self) {
        let is_due = matches!(self.round, Round::Idle(at) if at <= self.hub.now());

        if is_due && !self.started.is_empty() {
            self.update_status();

            let gaps_after = self.oldest_position_in_destroyed_ranges();
            self.round = Round::Closing(self.hub.close(gaps_after));
        }
    }

    /// Step 4 of a round.
    fn confirm_leaders(&mut self) {
        let Round::Closed(closed, _) = self.round else {
            return;
        };

        let engine = &self.hub.parts().engine;
        let gaps_in_flight = match self.gaps {
            Gaps::Reported | Gaps::Copied => self.hub.gaps().in_flight(),
            Gaps::OfAllKeys | Gaps::Ignored => Vec::new(),
        };

        let mut ended = Vec::new();
        for (id, subscription) in &mut self.started {
            let gaps = gaps_in_flight.iter();
            let overlapping = gaps.filter(|gap| subscription.overlaps(&gap.range));
            let first_start = overlapping.fold(TimeStamp::max(), |first, gap| first.min(gap.ts));

            let is_confirmed = subscription.is_live()
                && !first_start.is_zero()
                && (engine.confirm_leader(&mut subscription.observation) || assumes_lease());
            subscription.confirmed_until = is_confirmed.then(|| first_start.prev());

            if is_confirmed && let Err(end) = subscription.check_large_txn(engine) {
                ended.push((*id, end));
            }
        }
        for (id, end) in ended {
            self.end(id, end);
        }

        self.round = Round::Draining(closed, self.inbox.end());
        if overtakes_queued_commands() {
            self.resolve_all(closed);
        }
    }

    /// Ends step 5, if the inbox has been taken far enough.
    fn finish_round(&mut self) {
        if let Round::Draining(closed, end) = self.round
            && (self.taken >= end || self.started.is_empty())
        {
            self.resolve_all(closed);
        }
    }

    fn resolve_all(&mut self, closed: Closed) {
        for (id, subscription) in &mut self.started {
            if let Some(ts) = subscription.resolve(closed) {
                self.events.push((*id, Event::Resolved(ts)));

                if self.gaps == Gaps::Copied {
                    subscription.copy_destroyed_ranges();
                }
            }
        }
        self.start_due_copy();

        self.round = Round::Delivering;
        fail_point!("change_feed_interval_includes_delivery", |_| {
            self.round = self.next_round();
        });
    }

    fn update_status(&self) {
        let subscriptions = self.started.values();
        let slowest = subscriptions.min_by_key(|subscription| subscription.complete_until());

        let lock = slowest.and_then(|slowest| {
            let (start_ts, key) = slowest.oldest_lock()?;
            let key = Key::raw_from_encoded(key).unwrap_or_else(|_| key.to_vec());

            (start_ts <= slowest.complete_until()).then(|| HoldingLock {
                start_ts: start_ts.into_inner(),
                key: hex::encode_upper(key),
            })
        });

        let of_started = slowest.map(|slowest| (slowest.complete_until(), slowest.region_id));
        let of_deferred = self
            .deferred
            .iter()
            .map(|(_, _, request)| (request.checkpoint, request.region_id));
        let (resolved_ts, slowest_region) = of_deferred.chain(of_started).min().unwrap_or_default();

        let mut status = self.status.lock();
        status.regions = self.started.len();
        status.starting_regions = self.waiting.len() + self.deferred.len() + self.scanning.len();
        status.resolved_ts = resolved_ts.into_inner();
        status.slowest_region = slowest_region;
        status.lock = lock;
    }
}

/// Returns false, except in a mutant with which the simulator proves its check.
fn assumes_lease() -> bool {
    fail_point!("change_feed_lease_not_confirmed", |_| true);
    false
}

/// Returns false, except in the mutant that skips step 5 of a round.
fn overtakes_queued_commands() -> bool {
    fail_point!("change_feed_resolved_ts_overtakes", |_| true);
    false
}
