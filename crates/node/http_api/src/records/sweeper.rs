//! Finds the deadlines that are due, and has them [reviewed](super::review).
//!
//! Every server does that, so expiry needs no election and outlives any server. A server that meets
//! another one at the same records gives way until its next sweep.
//!
//! It sweeps only the queues that are *active*: those to which it has just written, and those in
//! which a slow survey of all keyspaces has found a deadline near. So an idle server does little.
//!
//! A key that is locked or unavailable must not hold up the others. The records of a batch that has
//! failed are reviewed one by one, and one that fails again moves back in the queue.
//!
//! A record is itself locked while its put waits for such a key. So scans of the queue pass locks,
//! and a loop beside the sweeps releases those of ended transactions.

use std::collections::BTreeSet;
use std::pin::pin;
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use client::{Deadline, Gateway, PassedLocks, Scan};
use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures::future::{join, join_all, select};
use futures::{StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use runtime::{Instant, Runtime};

use super::review::{Competition, postpone, review, time_at};
use crate::error::{Code, Result};
use crate::keyspaces::Keyspaces;
use crate::metrics;

const SWEEP_INTERVAL: Duration = Duration::from_millis(500);

const SURVEY_INTERVAL: Duration = Duration::from_secs(5);
/// Bounds the load of a survey of many keyspaces.
const SURVEY_PAUSE_PER_KEYSPACE: Duration = Duration::from_millis(50);
/// A survey activates a queue that has a review within this time.
const SURVEY_HORIZON_MS: u64 = 10_000;
/// How long a queue then stays active.
const ACTIVE_TIME: Duration = Duration::from_millis(SURVEY_HORIZON_MS + 5000);

/// The records of one transaction, and of all that run at once.
const BATCH_RECORDS: usize = 128;
const PAGE_RECORDS: usize = 4 * BATCH_RECORDS;

/// A review is given up after this time.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(2);

/// The deadlines of one keyspace.
pub(crate) struct DeadlineQueue {
    gateway: Gateway,
    locked_records: PassedLocks,
    /// `None` while the sweeper does not have the queue.
    active_until: Mutex<Option<Instant>>,
    activations: UnboundedSender<Arc<DeadlineQueue>>,
}

/// The sweeper of one server.
pub(crate) struct Sweeper {
    sender: UnboundedSender<Arc<DeadlineQueue>>,
    /// `None` once it runs.
    receiver: Mutex<Option<UnboundedReceiver<Arc<DeadlineQueue>>>>,
}

/// When the next sweep of a queue is due.
#[derive(PartialEq, Eq)]
enum NextSweep {
    AtOnce,
    AfterInterval,
}

impl Sweeper {
    pub(crate) fn new() -> Sweeper {
        let (sender, receiver) = unbounded();

        Sweeper {
            sender,
            receiver: Mutex::new(Some(receiver)),
        }
    }

    pub(crate) fn queue_of(&self, gateway: Gateway) -> Arc<DeadlineQueue> {
        Arc::new(DeadlineQueue {
            gateway,
            locked_records: PassedLocks::default(),
            active_until: Mutex::new(None),
            activations: self.sender.clone(),
        })
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(&self, keyspaces: &Keyspaces) {
        let activations = self.receiver.lock().take().expect("it runs only once");
        let sweeps = activations.for_each_concurrent(None, DeadlineQueue::run_while_active);

        let surveys = async {
            loop {
                note_failure(survey(keyspaces).await);
                keyspaces.runtime().timer.sleep(SURVEY_INTERVAL).await;
            }
        };
        join(sweeps, surveys).await;
    }
}

async fn survey(keyspaces: &Keyspaces) -> Result<()> {
    let timer = &keyspaces.runtime().timer;

    for keyspace in keyspaces.all().await? {
        let queue = &keyspace.deadlines;
        let near_records = note_failure(queue.due_within(SURVEY_HORIZON_MS, 1).await);

        let has_near_record = near_records.is_some_and(|records| !records.is_empty());
        if has_near_record || !queue.locked_records.is_empty() {
            queue.activate();
        }
        timer.sleep(SURVEY_PAUSE_PER_KEYSPACE).await;
    }
    Ok(())
}

/// Every step is tried again, so a failure only delays an expiry.
fn note_failure<T>(outcome: Result<T>) -> Option<T> {
    let error = match outcome {
        Ok(output) => return Some(output),
        Err(error) => error,
    };

    // The message may name a key.
    let code = error.code.name();
    metrics::EXPIRY_FAILURES.with_label_values(&[&code]).inc();
    None
}

impl DeadlineQueue {
    fn runtime(&self) -> &Runtime {
        self.gateway.runtime()
    }

    pub(super) fn activate(self: &Arc<Self>) {
        let until = self.runtime().clock.now() + ACTIVE_TIME;
        let was_active = self.active_until.lock().replace(until).is_some();

        if !was_active {
            // The sweeper is gone while the server stops.
            let _ = self.activations.unbounded_send(self.clone());
        }
    }

    /// Returns whether the queue has been deactivated.
    fn deactivate_if_idle(&self) -> bool {
        let now = self.runtime().clock.now();

        let mut active_until = self.active_until.lock();
        active_until.take_if(|until| *until <= now).is_some()
    }

    async fn run_while_active(self: Arc<Self>) {
        select(pin!(self.sweep_while_active()), pin!(self.resolve_locks())).await;
    }

    async fn resolve_locks(&self) {
        let timer = &self.runtime().timer;

        loop {
            // The next scan finds the locks that remain.
            let resolution = self.locked_records.resolve(&self.gateway.0);
            let _ = timer.timeout(REVIEW_TIMEOUT, resolution).await;

            timer.sleep(SWEEP_INTERVAL).await;
        }
    }

    async fn sweep_while_active(&self) {
        let mut suspects = BTreeSet::new();

        loop {
            if note_failure(self.sweep(&mut suspects).await) == Some(NextSweep::AtOnce) {
                continue;
            }
            if self.deactivate_if_idle() {
                return;
            }

            // Servers that have met should not meet again.
            let jitter = SWEEP_INTERVAL / 100 * self.runtime().rng.below(50) as u32;
            self.runtime().timer.sleep(SWEEP_INTERVAL - jitter).await;
        }
    }

    /// Returns the keys of the first unlocked records whose review is due within `horizon_ms`.
    async fn due_within(&self, horizon_ms: u64, limit: usize) -> Result<Vec<Vec<u8>>> {
        let ts = self.gateway.0.timestamp().await?;
        let span = Deadline::due_at(time_at(&self.gateway, ts) + horizon_ms);

        let snapshot = self
            .gateway
            .snapshot_passing_locks(ts, &self.locked_records);
        let pairs = snapshot.scan(Scan::from(span).keys_only().limit(limit));
        Ok(pairs.map_ok(|(key, _)| key).try_collect().await?)
    }

    /// Reviews a page of records. `suspects` are those whose batch has failed in the last sweep.
    async fn sweep(&self, suspects: &mut BTreeSet<Vec<u8>>) -> Result<NextSweep> {
        let due = self.due_within(0, PAGE_RECORDS).await?;
        let mut next_sweep = match due.len() {
            PAGE_RECORDS => NextSweep::AtOnce,
            _ => NextSweep::AfterInterval,
        };

        let (retried, others): (Vec<_>, Vec<_>) =
            due.into_iter().partition(|key| suspects.contains(key));
        suspects.clear();

        let batches = others.chunks(BATCH_RECORDS);
        let batch_reviews = join_all(batches.clone().map(|batch| self.review_batch(batch)));
        let (outcomes, ()) = join(batch_reviews, self.review_each(retried)).await;

        for (batch, outcome) in batches.zip(outcomes) {
            match note_failure(outcome) {
                Some(Competition::None) => continue,
                Some(Competition::Seen) => {}
                None => suspects.extend(batch.iter().cloned()),
            }
            next_sweep = NextSweep::AfterInterval;
        }
        Ok(next_sweep)
    }

    /// A batch waits for no lock, because it would keep its own locks on other keys meanwhile.
    async fn review_batch(&self, record_keys: &[Vec<u8>]) -> Result<Competition> {
        let transaction = self.gateway.begin_giving_way().await?;

        self.in_time(review(&self.gateway, transaction, record_keys))
            .await
    }

    /// These transactions also resolve the locks of dead clients.
    async fn review_each(&self, record_keys: Vec<Vec<u8>>) {
        let review_one = async |record_key: &Vec<u8>| {
            let transaction = self.gateway.0.begin().await?;
            let review = review(&self.gateway, transaction, slice::from_ref(record_key));

            self.in_time(review).await
        };
        let outcomes = join_all(record_keys.iter().map(review_one)).await;

        let mut failed = Vec::new();
        for (record_key, outcome) in record_keys.into_iter().zip(outcomes) {
            if note_failure(outcome).is_none() {
                failed.push(record_key);
            }
        }

        for batch in failed.chunks(BATCH_RECORDS) {
            note_failure(self.in_time(postpone(&self.gateway, batch)).await);
        }
    }

    /// A dropped transaction is committed or rolled back in the background.
    async fn in_time<T>(&self, review: impl Future<Output = Result<T>>) -> Result<T> {
        match self.runtime().timer.timeout(REVIEW_TIMEOUT, review).await {
            Ok(outcome) => outcome,
            Err(_) => Err(Code::Unavailable.because("a review has timed out")),
        }
    }
}
