//! Records a task from its start or its resume to its end: collects changes, and flushes them.
//!
//! A buffer is sealed together with the checkpoints of that moment, and only those are published
//! when it has been written. Newer checkpoints rest on entries that are still in memory.
//!
//! While a flush runs, the next buffer fills. If that is full too, the recorder stops taking
//! changes. They queue up to the memory quota, and are then found again by a scan.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use change_feed::CatchUp;
use engine_traits::KvEngine;
use futures::channel::mpsc::{UnboundedReceiver, unbounded};
use futures::future::{Either, Fuse, FusedFuture as _, pending, select};
use futures::{FutureExt as _, StreamExt as _, select_biased};
use kvproto::logbackuppb::FlushResult;
use log_format::objects::{ChainId, FlushId};
use runtime::quota::Reservation;
use runtime::{Instant, JoinHandle, Shutdown};
use txn_types::TimeStamp;

use crate::buffer::Buffer;
use crate::flush;
use crate::keeper::Keeper;
use crate::regions::{Checkpoints, Compacted, Regions};
use crate::shared::{FlushWaiter, Shared};
use crate::task::Task;

/// A new leader gets its subscription within this time.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(200);
/// A flush begins after this share of the interval, so that it usually ends within the interval.
const FLUSH_AT: f64 = 0.8;
/// The subscriptions are dropped when the buffer has been full for this long. Their scans pin
/// snapshots, and with them files on disk.
const BLOCKED_TIME_MAX: Duration = Duration::from_secs(30);

/// What a recorder works on.
pub(crate) struct Assignment {
    pub(crate) task: Arc<Task>,
    pub(crate) chain: ChainId,
    /// The supervisor keeps it up to date.
    pub(crate) global_checkpoint: Arc<AtomicU64>,
    pub(crate) flush_requests: UnboundedReceiver<FlushWaiter>,
    pub(crate) stop: Shutdown,
}

/// Why a recorder has ended by itself.
pub(crate) enum Failure {
    Flush(String),
    Compacted(Compacted),
}

/// What a running flush has sealed, besides its entries.
struct Sealed {
    checkpoints: Checkpoints,
    waiters: Vec<FlushWaiter>,
    /// The memory of the entries, until the flush has ended.
    _memory: Reservation,
}

type Writing = JoinHandle<log_format::Result<()>>;

/// What the recorder has waited for.
enum Wakeup {
    /// The outer error says that the thread of the flush was lost.
    Flushed(Result<log_format::Result<()>, String>),
    Tick,
    FlushRequested(FlushWaiter),
    CatchUp(CatchUp),
    Changes,
}

struct Recorder<E: KvEngine> {
    shared: Arc<Shared<E>>,
    task: Arc<Task>,
    global_checkpoint: Arc<AtomicU64>,
    stop: Shutdown,
    regions: Regions<E>,
    keeper: Keeper,
    buffer: Buffer,
    /// The memory of `buffer`.
    memory: Reservation,
    /// The last flush that had anything to write.
    last_flush: FlushId,
    /// When the last flush began.
    sealed_at: Instant,
    /// The callers that wait for the next flush.
    waiters: Vec<FlushWaiter>,
    /// Since when the buffer is full.
    blocked_since: Option<Instant>,
}

/// Runs until it is stopped or fails. It may block on disk reads.
pub(crate) async fn run<E: KvEngine>(
    shared: Arc<Shared<E>>,
    assignment: Assignment,
) -> Result<(), Failure> {
    let Assignment {
        task,
        chain,
        global_checkpoint,
        mut flush_requests,
        stop,
    } = assignment;
    let runtime = shared.runtime().clone();

    let (catch_up_sender, mut catch_ups) = unbounded();
    if task.is_own() {
        let checkpoint = global_checkpoint.load(Ordering::Relaxed).into();
        let begin = pin!(flush::begin_chain(&shared, &task, chain, checkpoint));

        match select(stop.wait(), begin).await {
            Either::Left(_) => return Ok(()),
            Either::Right((begun, _)) => begun.map_err(Failure::Flush)?,
        }
        shared.parts.hub.send_catch_ups_to(catch_up_sender);
    }

    let mut recorder = Recorder {
        keeper: Keeper::new(&shared),
        memory: Reservation::empty(&shared.parts.memory),
        regions: Regions::new(shared.parts.hub.clone(), task.clone()),
        shared,
        task,
        global_checkpoint,
        stop: stop.clone(),
        buffer: Buffer::default(),
        last_flush: FlushId { chain, number: 0 },
        sealed_at: runtime.clock.now(),
        waiters: Vec::new(),
        blocked_since: None,
    };
    let mut stopped = stop.wait().fuse();
    let mut tick = runtime.timer.sleep(Duration::ZERO).fuse();
    let mut flush: Fuse<Writing> = Fuse::terminated();
    let mut sealed = None;

    loop {
        let wakeup = select_biased! {
            () = stopped => return Ok(()),
            written = flush => Wakeup::Flushed(written.map_err(|error| error.to_string())),
            () = tick => Wakeup::Tick,
            waiter = flush_requests.select_next_some() => Wakeup::FlushRequested(waiter),
            catch_up = catch_ups.select_next_some() => Wakeup::CatchUp(catch_up),
            () = pin!(recorder.until_changes().fuse()) => Wakeup::Changes,
        };

        match wakeup {
            Wakeup::Flushed(written) => {
                let written = written.and_then(|result| result.map_err(|error| error.to_string()));
                recorder.finish(sealed.take().expect("a flush was running"), written)?;
            }
            Wakeup::Tick => {
                recorder.tick();
                tick = runtime.timer.sleep(RECONCILE_INTERVAL).fuse();
            }
            Wakeup::FlushRequested(waiter) => recorder.waiters.push(waiter),
            Wakeup::CatchUp(catch_up) => recorder.regions.add_catch_up(catch_up),
            Wakeup::Changes => recorder.take_changes()?,
        }
        recorder
            .regions
            .serve_catch_ups(recorder.global_checkpoint());

        if flush.is_terminated() && recorder.is_flush_due() {
            let (now_sealed, writing) = recorder.seal();
            match writing {
                Some(writing) => {
                    sealed = Some(now_sealed);
                    flush = writing.fuse();
                }
                None => recorder.finish(now_sealed, Ok(()))?,
            }
        }
    }
}

impl<E: KvEngine> Recorder<E> {
    fn now(&self) -> Instant {
        self.shared.runtime().clock.now()
    }

    fn global_checkpoint(&self) -> TimeStamp {
        self.global_checkpoint.load(Ordering::Relaxed).into()
    }

    fn is_full(&self) -> bool {
        let configured_bytes = self.shared.settings.lock().buffer_bytes;

        // The other half is for the buffer that is being flushed.
        let affordable_bytes = self.shared.parts.memory.capacity() / 2;
        self.buffer.bytes >= configured_bytes.min(affordable_bytes)
    }

    async fn until_changes(&mut self) {
        match self.is_full() {
            true => pending().await,
            false => self.regions.ready().await,
        }
    }

    fn take_changes(&mut self) -> Result<(), Failure> {
        let stepped = self.regions.step(&mut self.buffer);
        self.memory.force_resize(self.buffer.bytes);

        stepped.map_err(Failure::Compacted)
    }

    fn tick(&mut self) {
        if self.task.is_own() {
            let digest_interval = self.shared.settings.lock().digest_interval;
            self.regions.start_due_digest(digest_interval);

            if self.regions.leads_first_region() {
                self.keeper.run_if_due(&self.shared);
            }
        }

        if !self.is_full() {
            self.blocked_since = None;
            return self.regions.reconcile(self.global_checkpoint());
        }

        let now = self.now();
        let blocked_since = *self.blocked_since.get_or_insert(now);

        if now - blocked_since >= BLOCKED_TIME_MAX {
            self.blocked_since = None;
            self.regions.unsubscribe_all();
        }
    }

    fn is_flush_due(&self) -> bool {
        let interval = self.shared.settings.lock().flush_interval;

        self.is_full()
            || !self.waiters.is_empty()
            || self.now() >= self.sealed_at + interval.mul_f64(FLUSH_AT)
    }

    /// Takes the buffer and the checkpoints, and starts to write unless the buffer is empty.
    fn seal(&mut self) -> (Sealed, Option<Writing>) {
        let global_checkpoint = self.global_checkpoint();
        let buffer = std::mem::take(&mut self.buffer);
        let no_memory = Reservation::empty(&self.shared.parts.memory);
        let sealed = Sealed {
            checkpoints: self.regions.checkpoints(global_checkpoint),
            waiters: std::mem::take(&mut self.waiters),
            _memory: std::mem::replace(&mut self.memory, no_memory),
        };

        self.sealed_at = self.now();
        self.blocked_since = None;
        if buffer.is_empty() {
            return (sealed, None);
        }

        let regions = sealed.checkpoints.regions.values();
        let resolved_ts = regions.map(|region| region.checkpoint).min();
        let progress = flush::Progress {
            resolved_ts: resolved_ts.unwrap_or(global_checkpoint),
            global_checkpoint,
        };
        self.last_flush.number += 1;

        let write = flush::write(
            self.shared.clone(),
            self.task.clone(),
            self.last_flush,
            buffer,
            progress,
            self.stop.clone(),
        );
        let spawner = &self.shared.runtime().spawner;
        (sealed, Some(spawner.spawn_dedicated("log-flush", write)))
    }

    fn finish(&self, sealed: Sealed, written: Result<(), String>) -> Result<(), Failure> {
        if written.is_ok() {
            let Checkpoints { regions, events } = sealed.checkpoints;
            self.shared.publish(regions, events);
        }

        let mut result = FlushResult::default();
        result.set_task_name(self.task.name.0.clone());
        result.set_success(written.is_ok());
        result.set_error_message(written.clone().err().unwrap_or_default());
        for waiter in sealed.waiters {
            // The caller may have disconnected.
            let _ = waiter.send(result.clone());
        }

        written.map_err(Failure::Flush)
    }
}
