//! Starts a watch, and turns the changes that its feed collects into events.
//!
//! Changes wait in a buffer. When the frontier moves, all up to it are handed out.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use runtime::quota::Reservation;
use runtime::{Instant, Runtime, Sleep};
use txn_types::{KeyRange, TimeStamp, span_above};

use super::barrier::WatchBarrier;
use super::buffer::Buffer;
use super::feed::Feed;
use super::options::{Delivery, Start};
use super::stall::{Finding, Suspect, check_leader, check_locks};
use super::wire::WatchHeaders;
use super::{Stall, Watch, WatchEvent, WatchOptions};
use crate::keyspace::KeyMode;
use crate::{Client, Error, KeySpan, Pairs, Result, Scan, Snapshot};

/// The slowest subscriptions are examined once the frontier has stood for this long, and then again
/// at this interval. A store with many subscriptions resolves them once a second.
const EXAMINE_INTERVAL: Duration = Duration::from_millis(1500);
/// The subscriptions that are examined at once.
const SUSPECTS_MAX: usize = 16;
/// An examination is given up after this time.
const EXAMINE_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval of [`WatchEvent::Stalled`].
const STALL_REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// A page of the snapshot ends after this many pairs or bytes.
const PAGE_PAIRS: usize = 1024;
const PAGE_BYTES: usize = 4 << 20;

/// What a watch follows.
#[derive(Clone)]
struct Subject {
    client: Client,
    mode: KeyMode,
    /// Request keys.
    range: KeyRange,
    headers: WatchHeaders,
}

impl Subject {
    fn runtime(&self) -> &Runtime {
        self.client.router().runtime()
    }

    fn feed_from(&self, checkpoint: TimeStamp) -> Feed {
        let Subject {
            client,
            mode,
            range,
            headers,
        } = self.clone();

        Feed::new(client, mode, headers, range, checkpoint)
    }

    /// Returns a new timestamp after which the feed has all changes that a read from now on misses.
    ///
    /// A mere timestamp of PD lacks that in two cases. A range deletion with an older timestamp may
    /// still be running. And a raw write may still take an older timestamp from its store's cache.
    async fn settled_timestamp(&self) -> Result<TimeStamp> {
        let mut attempts = self.client.router().attempts();

        loop {
            let ts = self.client.timestamp().await?;
            let mut feed = self.feed_from(ts);

            let settled = poll_fn(|cx| {
                loop {
                    let is_settled = match self.mode {
                        KeyMode::Txn => feed.is_initialized(),
                        KeyMode::Raw => feed.frontier() > ts,
                    };
                    if is_settled {
                        return Poll::Ready(Ok(()));
                    }

                    std::task::ready!(feed.poll_progress(cx))?;
                    feed.take_committed();
                }
            });

            // A store that hangs must not use up the whole timeout.
            let time_left = attempts.time_left();
            let timeout = time_left.min(EXAMINE_INTERVAL * (attempts.failures() + 1));
            let failure = match self.runtime().timer.timeout(timeout, settled).await {
                Ok(Ok(())) => return Ok(ts),
                Ok(Err(Error::Reset { .. })) => "the range is being deleted or ingested",
                Ok(Err(error)) => return Err(error),
                Err(_) => "a region of the range does not respond",
            };

            feed.distrust_routes();
            attempts
                .back_off(Error::Unavailable(failure.to_owned()))
                .await?;
        }
    }
}

pub(super) async fn start(
    client: Client,
    mode: KeyMode,
    span: KeySpan,
    options: WatchOptions,
) -> Result<Watch> {
    options.validate()?;

    let router = client.router_of(mode);
    if mode == KeyMode::Raw && router.keyspace().id().is_none() {
        let reason = "a watch of raw keys needs API V2: connect with a keyspace";
        return Err(Error::Invalid(reason.to_owned()));
    }
    let range = router.keyspace().request_range(&span);
    let range = range.ok_or_else(|| Error::Invalid("the span of a watch is empty".to_owned()))?;

    let (name, hold) = match options.hold.clone() {
        Some((name, duration)) => (name, Some(duration)),
        None => (format!("{:016x}", router.runtime().rng.u64()), None),
    };
    let subject = Subject {
        client: client.clone(),
        mode,
        range,
        headers: WatchHeaders {
            name: format!("watch-{name}"),
            wants_old_values: options.wants_previous,
            until: None,
        },
    };

    let start_ts = match (options.start, mode) {
        (Start::After(ts), _) => client.snapshot_at(ts).await?.timestamp(),
        (Start::Now, KeyMode::Txn) => client.timestamp().await?,
        (Start::Now, KeyMode::Raw) | (Start::Snapshot, _) => subject.settled_timestamp().await?,
    };
    let barrier = WatchBarrier::set(&client, subject.headers.name.clone(), hold, start_ts).await?;

    let has_snapshot = options.start == Start::Snapshot;
    let delivery = options.delivery;
    let driver = Driver::new(subject, options, barrier, start_ts, span);

    let events = stream::try_unfold(driver, async |mut driver| {
        let event = driver.next_event().await;
        let event = event.inspect_err(|error| driver.barrier.end_after(error))?;
        Ok(Some((event, driver)))
    });
    Ok(Watch {
        events: events.boxed(),
        delivery,
        position: (!has_snapshot).then_some(start_ts),
    })
}

enum Phase {
    /// These keys of the snapshot are unread.
    Scanning(KeySpan),
    /// All pages are out. They count only once the feed has found no range deletion since.
    Confirming,
    Following,
}

/// The examination of the slowest subscriptions.
enum Examination {
    /// The next one begins when this ends.
    Idle(Sleep),
    Running(BoxFuture<'static, Vec<(Suspect, Finding)>>),
}

struct Driver {
    subject: Subject,
    options: WatchOptions,
    phase: Phase,
    /// It subscribes only when it is polled, so after the snapshot.
    feed: Feed,
    barrier: WatchBarrier,
    /// All changes up to here are in `ready`, or have been handed out.
    position: TimeStamp,
    /// When the position has last advanced.
    advanced_at: Instant,
    /// When a stall may next be reported.
    report_at: Instant,
    examination: Examination,
    buffer: Buffer,
    /// The bytes of `buffer` and of the feed's open transactions, if the watch has a quota.
    memory: Option<Reservation>,
    /// The position at which the feed has subscribed.
    slice_start: TimeStamp,
    ready: VecDeque<WatchEvent>,
}

impl Driver {
    fn new(
        subject: Subject,
        options: WatchOptions,
        barrier: WatchBarrier,
        position: TimeStamp,
        span: KeySpan,
    ) -> Driver {
        let runtime = subject.runtime();
        let now = runtime.clock.now();
        let memory = options.memory_quota.as_ref().map(Reservation::empty);

        Driver {
            phase: match options.start {
                Start::Snapshot => Phase::Scanning(span),
                Start::Now | Start::After(_) => Phase::Following,
            },
            feed: subject.feed_from(position),
            barrier,
            position,
            advanced_at: now,
            report_at: now + STALL_REPORT_INTERVAL,
            examination: Examination::Idle(runtime.timer.sleep(EXAMINE_INTERVAL)),
            buffer: Buffer::default(),
            memory,
            slice_start: position,
            ready: VecDeque::new(),
            subject,
            options,
        }
    }

    async fn next_event(&mut self) -> Result<WatchEvent> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                return Ok(event);
            }

            // The caller asks for more, so it is done with all changes up to the position.
            self.barrier.advance(self.position);

            match &self.phase {
                Phase::Scanning(unread) => self.read_page(unread.clone()).await?,
                Phase::Confirming | Phase::Following => {
                    poll_fn(|cx| self.poll_progress(cx)).await?;
                    self.collect()?;
                }
            }
        }
    }

    async fn read_page(&mut self, unread: KeySpan) -> Result<()> {
        let client = &self.subject.client;
        let snapshot = Snapshot::new(client.clone(), self.position);
        let raw = client.raw();

        let scan = Scan::from(unread.clone()).limit(PAGE_PAIRS).bypass_cache();
        let mut found: Pairs<'_> = match self.subject.mode {
            KeyMode::Txn => snapshot.scan(scan),
            KeyMode::Raw => raw.scan(scan),
        };

        let mut pairs = Vec::new();
        let mut bytes = 0;
        while bytes < PAGE_BYTES
            && let Some((key, value)) = found.try_next().await?
        {
            bytes += key.len() + value.len();
            pairs.push((key, value));
        }

        let is_full = pairs.len() == PAGE_PAIRS || bytes >= PAGE_BYTES;
        self.phase = match pairs.last() {
            Some((last_key, _)) if is_full => Phase::Scanning(span_above(unread, last_key)),
            _ => Phase::Confirming,
        };

        if !pairs.is_empty() {
            let ts = self.position;
            self.ready.push_back(WatchEvent::Snapshot { ts, pairs });
        }
        self.note_progress();
        Ok(())
    }

    fn note_progress(&mut self) {
        self.advanced_at = self.subject.runtime().clock.now();
        self.report_at = self.advanced_at + STALL_REPORT_INTERVAL;
    }

    fn poll_progress(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let has_examined = self.poll_examination(cx).is_ready();

        match self.feed.poll_progress(cx) {
            Poll::Pending if has_examined => Poll::Ready(Ok(())),
            progress => progress,
        }
    }

    /// Moves the feed's new changes to the buffer, and the complete ones on to `ready`.
    fn collect(&mut self) -> Result<()> {
        let keyspace = self.subject.client.router_of(self.subject.mode).keyspace();

        for (commit_ts, mut change) in self.feed.take_committed() {
            change.key = keyspace.user_key(change.key);
            self.buffer.insert(commit_ts, change);
        }

        let slice_end = self.buffer.slice_end.unwrap_or(TimeStamp::max());
        let frontier = self.feed.frontier().min(slice_end);
        let has_advanced = frontier > self.position;
        if has_advanced && matches!(self.phase, Phase::Confirming) {
            self.phase = Phase::Following;
            self.ready
                .push_back(WatchEvent::Resolved { ts: self.position });
        }

        match (&self.phase, self.options.delivery) {
            (Phase::Following, Delivery::Early) => self.release_up_to(TimeStamp::max()),
            _ => self.release_up_to(frontier),
        }
        if has_advanced {
            self.position = frontier;
            self.ready.push_back(WatchEvent::Resolved { ts: frontier });
            self.note_progress();
        }

        if self.position == slice_end {
            self.begin_next_slice();
        }

        let limit_bytes = self.buffer_bytes_max();
        let room_bytes = limit_bytes.checked_sub(self.feed.unmatched_bytes());
        let fits = room_bytes.is_some_and(|bytes| self.buffer.shrink_to(bytes));

        if let Some(memory) = &mut self.memory {
            memory.force_resize(self.buffer.bytes() + self.feed.unmatched_bytes());
        }

        // What is complete is delivered first.
        if !fits && self.ready.is_empty() {
            return Err(Error::Backlog { limit_bytes });
        }
        Ok(())
    }

    /// Returns what the watch may buffer now.
    fn buffer_bytes_max(&self) -> usize {
        let Some(memory) = &self.memory else {
            return self.options.buffer_bytes;
        };

        let affordable_bytes = memory.bytes() + memory.quota().available();
        affordable_bytes.min(self.options.buffer_bytes)
    }

    /// Asks the stores for twice as much time as the last slice had, unless that is all there is.
    fn begin_next_slice(&mut self) {
        let length_ms = self.position.physical() - self.slice_start.physical() + 1;

        // Like a time of day, this timestamp counts for no position of another history.
        let end = TimeStamp::compose(self.position.physical() + 2 * length_ms, 0);
        let end = (end < self.feed.frontier()).then_some(end);

        self.slice_start = self.position;
        self.buffer.slice_end = end;
        self.subject.headers.until = end;
        self.feed = self.subject.feed_from(self.position);
    }

    fn release_up_to(&mut self, ts: TimeStamp) {
        while let Some((commit_ts, changes)) = self.buffer.pop_up_to(ts) {
            self.ready
                .push_back(WatchEvent::Changes { commit_ts, changes });
        }
    }

    fn poll_examination(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let runtime = self.subject.runtime().clone();

        match &mut self.examination {
            Examination::Idle(pause) => {
                std::task::ready!(pause.poll_unpin(cx));

                let due_at = self.advanced_at + EXAMINE_INTERVAL;
                self.examination = match runtime.clock.now() < due_at {
                    true => Examination::Idle(runtime.timer.sleep_until(due_at)),
                    false => self.examine(),
                };
            }
            Examination::Running(findings) => {
                let findings = std::task::ready!(findings.poll_unpin(cx));
                self.act_on(findings);
            }
        }
        Poll::Ready(())
    }

    fn examine(&self) -> Examination {
        // Regions that are far ahead of the frontier are not to blame.
        let physical = self.position.physical() + EXAMINE_INTERVAL.as_millis() as u64;
        let suspects = self
            .feed
            .suspects(TimeStamp::compose(physical, 0), SUSPECTS_MAX);

        let examine_one = |suspect| {
            let subject = self.subject.clone();

            async move {
                let client = &subject.client;
                let finding = async {
                    match (check_leader(client, &suspect).await, subject.mode) {
                        (Finding::Nothing, KeyMode::Txn) => check_locks(client, &suspect).await,
                        (finding, _) => Ok(finding),
                    }
                };

                // After a failure the next examination tries again.
                let finding = subject
                    .runtime()
                    .timer
                    .timeout(EXAMINE_TIMEOUT, finding)
                    .await;
                (
                    suspect,
                    finding
                        .ok()
                        .and_then(Result::ok)
                        .unwrap_or(Finding::Nothing),
                )
            }
        };
        Examination::Running(join_all(suspects.into_iter().map(examine_one)).boxed())
    }

    fn act_on(&mut self, findings: Vec<(Suspect, Finding)>) {
        let runtime = self.subject.runtime().clone();
        let keyspace = self.subject.client.keyspace();

        let mut pause = EXAMINE_INTERVAL;
        let mut stall = Stall {
            position: self.position,
            region_id: None,
            lock: None,
        };

        for (suspect, finding) in findings {
            let is_slowest = suspect.resolved_ts <= self.position && stall.lock.is_none();
            if is_slowest {
                stall.region_id = Some(suspect.route.region.get_id());
            }

            match finding {
                Finding::LeaderLeft { store_id } => self.feed.close_stream(store_id),
                Finding::LocksResolved => pause = Duration::ZERO,
                Finding::Locked(lock) if is_slowest => {
                    stall.lock = Some((keyspace.user_key(lock.key), lock.lock_version.into()));
                }
                Finding::Locked(_) | Finding::Nothing => {}
            }
        }

        let is_urgent = self.options.reports_locks_at_once && stall.lock.is_some();
        if is_urgent || runtime.clock.now() >= self.report_at {
            self.report_at = runtime.clock.now() + STALL_REPORT_INTERVAL;
            self.ready.push_back(WatchEvent::Stalled(stall));
        }
        self.examination = Examination::Idle(runtime.timer.sleep(pause));
    }
}
