//! Alternates between scanning rows and the turns of their consumer.
//!
//! Between two turns the read charges the consumer's memory to the quota, and yields if it has had
//! its thread for long enough. There the read pool ends it if its deadline has passed or its caller
//! is gone. Work that cannot be divided that finely runs on a thread of its own.

use std::future::poll_fn;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::{self, Poll};
use std::time::Duration;

use kv::{MeteredRead, Snapshot};
use mvcc::{RangesScanner, Stop};
use runtime::{Clock, Instant};
use tracker::TrackerHandle;
use txn_types::{Key, TimeStamp};

use super::{Caching, RangeOptions};
use crate::own_thread::{Length, OwnThreads, SHORT_WORK_MAX};
use crate::range_budget::RangeBudget;
use crate::reads::yield_now;
use crate::{Result, statistics};

/// A read yields after this time, or after this many keys: virtual time stands still during a poll.
const POLL_TIME: Duration = Duration::from_millis(1);
const POLL_KEYS: usize = 1024;
/// A turn of the consumer counts as this many keys.
const TURN_KEYS: usize = POLL_KEYS / 8;

/// A larger result is encoded on a thread of its own.
const QUICK_RESULT_BYTES_MAX: usize = 16 << 20;

/// Where a turn runs.
pub enum Thread {
    /// In the read pool, where it must end within a few milliseconds.
    Shared,
    /// On a thread of its own, where it must end soon after this flag is set.
    Own(Arc<AtomicBool>),
}

/// What a consumer needs after a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Further rows.
    Rows,
    /// Another turn.
    Turn,
    /// Another turn, with [`Thread::Own`].
    TurnOnOwnThread,
    /// Nothing. It is ready to finish.
    Finish,
}

/// What a consumer with a large plan needs to begin.
pub struct PlanCost {
    /// The size of the plan. Like a scanned row, it raises the memory limit of the read.
    pub encoded_bytes: usize,
    /// The most memory that decoding it takes.
    pub decoded_bytes: usize,
}

/// Takes the rows of [`Storage::read_ranges`](crate::Storage::read_ranges) in batches, and works on
/// each batch in one or more turns.
pub trait TurnConsumer: Send + 'static {
    /// Its result.
    type Output: Send + 'static;

    /// Returns a cost if [`TurnConsumer::begin`] needs a thread of its own.
    fn plan_cost(&self) -> Option<PlanCost> {
        None
    }

    /// Prepares for the rows. Returns `None` if it wants none.
    fn begin(&mut self) -> Option<RangeOptions>;

    /// Takes a row with its raw key. Returns whether the batch is full.
    fn push(&mut self, key: &[u8], value: &[u8], commit_ts: Option<TimeStamp>) -> bool;

    /// Learns that no row follows. Its next turns must lead to [`Next::Finish`].
    fn end_rows(&mut self);

    /// Works on the rows that it has.
    fn run_turn(&mut self, thread: Thread) -> Next;

    /// Returns the memory that it holds, and that its next turn may take.
    fn memory(&self) -> usize;

    /// Waits until it can take another batch.
    fn poll_ready(&mut self, cx: &mut task::Context<'_>) -> Poll<()>;

    /// Returns its result.
    fn finish(self, caching: Caching) -> Self::Output;
}

/// The source of the rows.
pub(super) struct Rows<S: Snapshot> {
    pub(super) scanner: RangesScanner<S>,
    pub(super) metered: MeteredRead,
}

/// The time and the memory of one read.
pub(super) struct Turns<'a> {
    budget: RangeBudget,
    own_threads: &'a OwnThreads,
    clock: &'a Clock,
    tracker: &'a TrackerHandle,

    /// When the read has last got its thread, and the keys that it may scan until it yields.
    resumed_at: Instant,
    keys_left: usize,
    own_thread_time: Duration,
}

impl<'a> Turns<'a> {
    pub(super) fn new(
        budget: RangeBudget,
        own_threads: &'a OwnThreads,
        clock: &'a Clock,
        tracker: &'a TrackerHandle,
    ) -> Turns<'a> {
        Turns {
            budget,
            own_threads,
            clock,
            tracker,
            resumed_at: clock.now(),
            keys_left: POLL_KEYS,
            own_thread_time: Duration::ZERO,
        }
    }

    fn resume(&mut self) {
        self.resumed_at = self.clock.now();
        self.keys_left = POLL_KEYS;
    }

    async fn yield_if_due(&mut self) {
        let elapsed = self.clock.now().saturating_duration_since(self.resumed_at);

        if self.keys_left == 0 || elapsed >= POLL_TIME {
            yield_now().await;
            self.resume();
        }
    }

    /// A turn that its flag has ended is repeated, and is then long.
    fn length_of_turn(&self) -> Length {
        match self.own_thread_time < SHORT_WORK_MAX / 2 {
            true => Length::Short,
            false => Length::Long,
        }
    }

    async fn on_own_thread<T: Send + 'static>(
        &mut self,
        length: Length,
        work: impl FnOnce(Arc<AtomicBool>) -> T + Send + 'static,
    ) -> Result<T> {
        let clock = self.clock.clone();
        let timed_work = move |is_cancelled| {
            let began = clock.now();
            let result = work(is_cancelled);
            (result, clock.now().saturating_duration_since(began))
        };

        let (result, time) = self.own_threads.run(length, timed_work).await?;
        self.own_thread_time += time;
        statistics::record_own_thread(self.tracker, time);
        self.resume();
        Ok(result)
    }

    pub(super) async fn begin<C: TurnConsumer>(
        &mut self,
        mut consumer: C,
    ) -> Result<(C, Option<RangeOptions>)> {
        let Some(cost) = consumer.plan_cost() else {
            let options = consumer.begin();
            return Ok((consumer, options));
        };

        self.budget.add_scanned(cost.encoded_bytes);
        self.budget.hold(cost.decoded_bytes)?;
        self.on_own_thread(Length::Short, move |_| {
            let options = consumer.begin();
            (consumer, options)
        })
        .await
    }

    /// Pushes rows until the batch is full, the rows end, or the read must yield.
    fn scan<S: Snapshot>(
        &mut self,
        rows: &mut Rows<S>,
        consumer: &mut impl TurnConsumer,
    ) -> Result<Next> {
        let Rows { scanner, metered } = rows;

        // The counts belong to the thread, so no yield may lie between the two.
        let counts_before = S::thread_read_counts();
        let stop = scanner.lend(&mut self.keys_left, &mut |row| {
            let bytes = row.key.len() + row.value.len();
            self.budget.add_scanned(bytes);
            metered.add_scanned(bytes, || Key::from_raw(row.key));

            match consumer.push(row.key, row.value, row.commit_ts) {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        });
        statistics::record_engine_reads(self.tracker, counts_before, S::thread_read_counts());

        Ok(match stop? {
            Stop::Pause => Next::Rows,
            Stop::Break(()) => Next::Turn,
            Stop::End => {
                consumer.end_rows();
                Next::Turn
            }
        })
    }

    /// Returns the consumer when it is ready to finish.
    pub(super) async fn feed<S: Snapshot, C: TurnConsumer>(
        &mut self,
        rows: &mut Rows<S>,
        mut consumer: C,
    ) -> Result<C> {
        let mut next = Next::Rows;

        loop {
            if next == Next::Rows {
                next = self.scan(rows, &mut consumer)?;
            }

            if next == Next::Turn {
                next = consumer.run_turn(Thread::Shared);
                self.keys_left = self.keys_left.saturating_sub(TURN_KEYS);
            } else if next == Next::TurnOnOwnThread {
                let turn = move |is_cancelled| {
                    let next = consumer.run_turn(Thread::Own(is_cancelled));
                    (consumer, next)
                };
                (consumer, next) = self.on_own_thread(self.length_of_turn(), turn).await?;
            }
            if next == Next::Finish {
                return Ok(consumer);
            }

            self.budget.hold(consumer.memory())?;
            poll_fn(|cx| consumer.poll_ready(cx)).await;
            self.yield_if_due().await;
        }
    }

    pub(super) async fn finish<C: TurnConsumer>(
        mut self,
        consumer: C,
        caching: Caching,
    ) -> Result<C::Output> {
        match consumer.memory() > QUICK_RESULT_BYTES_MAX {
            true => {
                self.on_own_thread(Length::Short, move |_| consumer.finish(caching))
                    .await
            }
            false => Ok(consumer.finish(caching)),
        }
    }
}
