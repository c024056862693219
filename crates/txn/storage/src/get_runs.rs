//! Runs of point gets: a batch of gets, each with its own request context and timestamp, executed
//! as one task of the read pool.
//!
//! Reading a cached key costs about as much as sending a task to another thread, or as taking a
//! snapshot. A caller with many gets therefore submits them as a run, which needs one task, and one
//! snapshot for all gets of a region.
//!
//! 1. Each get is admitted or rejected individually.
//! 2. Every get of the run raises `max_ts` before the first snapshot is taken. An async commit or
//!    1PC that computes its timestamp after the snapshot therefore commits above all of them,
//!    including those that are read last.
//! 3. Sharing a snapshot is correct because all gets of a run arrived before it was taken. Follower
//!    reads and stale reads share one that was taken for all their keys and their newest timestamp.
//! 4. The consumer may apply backpressure between two gets. No snapshot is held meanwhile, since it
//!    would keep the engine from dropping old versions.
//! 5. A snapshot may be delayed because the region has no leader, or the leader has to confirm its
//!    leadership with a quorum. The gets of that region are then detached individually, and the run
//!    continues in another task. This costs nothing when snapshots are ready immediately. A
//!    follower read always waits, so it is not detached if the rest of the run needs the same
//!    snapshot.
//!
//! The steps of each get are those of a single one: see [`crate::get`].
//!
//! Must never: let the failure of one get affect another.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context as TaskContext, Poll};
use std::vec::IntoIter;

use api_version::KvFormat;
use futures::FutureExt as _;
use kv::Engine;
use kvproto_core::kvrpcpb::Context;
use lock_manager::LockManager;
use mvcc::ValueEntry;
use runtime::Instant;
use txn_types::{Key, TimeStamp};
use yatp::TaskOptions;

use crate::get::{GetCommand, PointRead, RawGetCommand};
use crate::read_pool::ReadTicket;
use crate::reads::point_range;
use crate::{Result, Storage, statistics};

/// The state of a [`RunConsumer`] before the next result is produced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// The consumer can accept another result.
    Free,
    /// The consumer is closed and needs no more results.
    Gone,
}

/// Receives the results of a run. If it is dropped before it has received all of them, the store is
/// shutting down and the rest will not arrive.
pub trait RunConsumer<T>: Send + 'static {
    /// Returns `Ready` when the next result may be produced.
    fn poll_room(&mut self, cx: &mut TaskContext<'_>) -> Poll<Readiness>;

    /// Receives the next result, in the order of the run.
    fn consume(&mut self, result: Result<T>);

    /// Called when the next result will be delayed. A consumer that accepts results out of order
    /// returns a separate consumer for that one result, and itself continues with the following
    /// ones. With `None`, the following results wait too.
    fn set_aside(&mut self) -> Option<Box<dyn RunConsumer<T>>> {
        None
    }
}

/// A snapshot and the request context that it was taken for.
struct SharedSnapshot<S> {
    ctx: Context,
    ts: TimeStamp,
    snapshot: S,
    /// Whether it also covers the rest of the run.
    is_for_all: bool,
}

/// Whether reads with these contexts and timestamps can use one snapshot.
fn same_snapshot(a: &Context, a_ts: TimeStamp, b: &Context, b_ts: TimeStamp) -> bool {
    let kind = |ctx: &Context| (ctx.get_replica_read(), ctx.get_stale_read());
    // A replica can serve no stale read at zero, and the maximum raises no `max_ts` on the leader.
    let needs =
        |ctx: &Context, ts: TimeStamp| (ctx.get_isolation_level(), ts.is_zero(), ts.is_max());
    a.get_region_id() == b.get_region_id()
        && a.region_epoch == b.region_epoch
        && a.peer == b.peer
        && a.get_term() == b.get_term()
        && kind(a) == kind(b)
        && (kind(a) == (false, false) || needs(a, a_ts) == needs(b, b_ts))
}

type Admitted<R> = (Result<ReadTicket>, R);

/// Returns the range and timestamp that a snapshot must cover for `read` and for the gets in `rest`
/// that may share it.
fn cover<E: Engine, L, F, R: PointRead<E, L, F>>(
    read: &R,
    rest: &[Admitted<R>],
) -> (Option<(Key, Key)>, TimeStamp) {
    let rest = rest.iter().filter_map(|(ticket, other)| {
        let shares =
            ticket.is_ok() && same_snapshot(read.ctx(), read.ts(), other.ctx(), other.ts());
        shares.then_some(other)
    });
    let single = (read.key(), read.key(), read.ts());
    let (first, last, ts) = rest.fold(single, |(first, last, ts), other| {
        let (key, at) = (other.key(), other.ts());
        (first.min(key), last.max(key), ts.max(at))
    });
    let range = first
        .zip(last)
        .map(|(first, last)| (first.clone(), point_range(last).1));
    (range, ts)
}

impl<E: Engine, L: LockManager, F: KvFormat> Storage<E, L, F> {
    /// Executes independent gets as one task of the read pool, with one snapshot per region.
    ///
    /// `consumer` receives one result for each get, with the same values and errors as
    /// [`Storage::get`]. The failure of one get does not affect the others.
    ///
    /// # Examples
    ///
    /// A transaction has committed `a = 1` at timestamp 20.
    ///
    /// ```
    /// # mod setup { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/doc/setup.in")); }
    /// # use setup::tracker;
    /// # let store = setup::Store::new();
    /// # let setup::Store { stepper, storage, ctx } = &store;
    /// # store.put(b"a", b"1", 20)?;
    /// use std::sync::mpsc;
    /// use std::task::{Context, Poll};
    /// use mvcc::ValueEntry;
    /// use storage::{GetCommand, Readiness, RunConsumer};
    /// use txn_types::{Key, TimeStamp};
    ///
    /// struct Forwarder(mpsc::Sender<storage::Result<Option<ValueEntry>>>);
    ///
    /// impl RunConsumer<Option<ValueEntry>> for Forwarder {
    ///     fn poll_room(&mut self, _: &mut Context<'_>) -> Poll<Readiness> {
    ///         // An unbounded channel applies no backpressure.
    ///         Poll::Ready(Readiness::Free)
    ///     }
    ///
    ///     fn consume(&mut self, result: storage::Result<Option<ValueEntry>>) {
    ///         self.0.send(result).expect("an open channel");
    ///     }
    /// }
    ///
    /// let ts = TimeStamp::new(30);
    /// let get = |key: &[u8]| GetCommand::new(ctx.clone(), Key::from_raw(key), ts, tracker());
    ///
    /// let (sender, receiver) = mpsc::channel();
    /// storage.get_run(vec![get(b"missing"), get(b"a")], Forwarder(sender));
    /// stepper.run_until_stalled();
    ///
    /// let entries: Vec<_> = receiver.try_iter().collect::<storage::Result<_>>()?;
    /// assert!(matches!(&entries[..], [None, Some(entry)] if entry.value == b"1"));
    /// # Ok::<(), storage::Error>(())
    /// ```
    pub fn get_run(&self, gets: Vec<GetCommand>, consumer: impl RunConsumer<Option<ValueEntry>>) {
        self.start_run(gets, consumer);
    }

    /// Executes independent raw gets as one task of the read pool, with one snapshot per region.
    ///
    /// `consumer` receives one result for each get, with the same values and errors as
    /// [`Storage::raw_get`]. The failure of one get does not affect the others.
    pub fn raw_get_run(
        &self,
        gets: Vec<RawGetCommand>,
        consumer: impl RunConsumer<Option<Vec<u8>>>,
    ) {
        self.start_run(gets, consumer);
    }

    fn start_run<R: PointRead<E, L, F>>(
        &self,
        reads: Vec<R>,
        mut consumer: impl RunConsumer<R::Output>,
    ) {
        let submitted = self.scheduler.clock().now();
        let admitted: Vec<Admitted<R>> = reads
            .into_iter()
            .map(|read| {
                let ticket = self.admit_read(R::KIND, read.ctx(), read.ts(), read.key_len());
                (ticket, read)
            })
            .collect();
        // Use the highest priority in the run, so that no get is delayed by its neighbours.
        let options = admitted
            .iter()
            .filter_map(|(ticket, _)| ticket.as_ref().ok())
            .map(ReadTicket::options)
            .min_by_key(|options| options.priority as usize);
        let Some(options) = options else {
            for (ticket, _) in admitted {
                if let Err(error) = ticket {
                    consumer.consume(Err(error));
                }
            }
            return;
        };
        let this = self.clone();
        // A pool that is closed drops the task, and the consumer with it.
        let _ = self.reads.spawn(options, async move {
            this.execute_run(admitted, submitted, consumer).await;
        });
    }

    async fn execute_run<R: PointRead<E, L, F>>(
        self,
        mut run: Vec<Admitted<R>>,
        submitted: Instant,
        consumer: impl RunConsumer<R::Output>,
    ) {
        let clock = self.scheduler.clock();
        for (ticket, read) in &mut run {
            if let Err(error) = self.check_stale_read(read.ctx(), read.ts()).await {
                *ticket = Err(error);
            }
        }

        // Refresh the limit once for the run. A get that still exceeds it is rejected individually.
        let newest = run
            .iter()
            .map(|(_, read)| read.ts())
            .filter(|ts| !ts.is_max());
        let newest = newest.max().unwrap_or_default();
        self.concurrency_manager.renew_limit_for(newest).await;
        for (ticket, read) in &mut run {
            if let Ok(admitted) = ticket {
                let prepared = admitted.check(clock).and_then(|()| read.prepare(&self));
                if let Err(error) = prepared {
                    *ticket = Err(error);
                }
            }
        }
        self.read_run(run.into_iter(), submitted, consumer, true)
            .await;
    }

    /// Reads the rest of a run. If a get has to wait for its snapshot, the following gets continue
    /// without it. `may_wait` allows the one wait of a run of follower reads.
    async fn read_run<R: PointRead<E, L, F>>(
        self,
        mut run: IntoIter<Admitted<R>>,
        submitted: Instant,
        mut consumer: impl RunConsumer<R::Output>,
        mut may_wait: bool,
    ) {
        let clock = self.scheduler.clock();
        let mut shared = None;
        while let Some((ticket, read)) = run.next() {
            let readiness = poll_fn(|cx| {
                let readiness = consumer.poll_room(cx);
                if readiness.is_pending() {
                    shared = None;
                }
                readiness
            });
            if readiness.await == Readiness::Gone {
                return;
            }

            let begun = clock.now();
            let ticket = match ticket.and_then(|ticket| ticket.check(clock).map(|()| ticket)) {
                Ok(ticket) => ticket,
                Err(error) => {
                    consumer.consume(self.end_read(&read, submitted, begun, Err(error)));
                    continue;
                }
            };

            let fits = |shared: &&SharedSnapshot<E::Snap>| {
                same_snapshot(&shared.ctx, shared.ts, read.ctx(), read.ts())
            };
            let snapshot = match shared.as_ref().filter(fits) {
                Some(shared) => Ok(shared.snapshot.clone()),
                None => {
                    let (range, ts) = cover(&read, run.as_slice());
                    let taken = pin!(self.run_snapshot(&read, range, ts));
                    let mut taken = pin!(self.reads.wait_for(&ticket, taken));
                    let shares = |(_, other): &Admitted<R>| {
                        same_snapshot(read.ctx(), read.ts(), other.ctx(), other.ts())
                    };
                    let waits = std::mem::take(&mut may_wait)
                        && read.ctx().get_replica_read()
                        && run.as_slice().iter().all(shares);
                    let taken = match futures::poll!(taken.as_mut()) {
                        Poll::Ready(taken) => taken,
                        Poll::Pending if waits => taken.await,
                        Poll::Pending => match consumer.set_aside() {
                            None => taken.await,
                            Some(mut single) => {
                                self.spawn_rest(ticket.options(), run, submitted, consumer);
                                let result = taken.await;
                                let result =
                                    result.and_then(|taken| read.read(&self, taken.snapshot));
                                return single
                                    .consume(self.end_read(&read, submitted, begun, result));
                            }
                        },
                    };
                    taken.map(|taken| {
                        let snapshot = taken.snapshot.clone();
                        shared = taken.is_for_all.then_some(taken);
                        snapshot
                    })
                }
            };
            let result = snapshot.and_then(|snapshot| read.read(&self, snapshot));
            consumer.consume(self.end_read(&read, submitted, begun, result));
        }
    }

    /// Spawns a new task for the rest of a run.
    fn spawn_rest<R: PointRead<E, L, F>>(
        &self,
        options: TaskOptions,
        run: IntoIter<Admitted<R>>,
        submitted: Instant,
        consumer: impl RunConsumer<R::Output>,
    ) {
        if run.len() == 0 {
            return;
        }
        let rest = self
            .clone()
            .read_run(run, submitted, consumer, false)
            .boxed();
        // A pool that is closed drops the task, and the consumer with it.
        let _ = self.reads.spawn(options, rest);
    }

    fn end_read<R: PointRead<E, L, F>>(
        &self,
        read: &R,
        submitted: Instant,
        begun: Instant,
        result: Result<R::Output>,
    ) -> Result<R::Output> {
        if let Err(error) = &result {
            error.log_corruption(R::KIND);
        }
        let ended = self.scheduler.clock().now();
        statistics::record_read(read.tracker(), submitted, begun, ended);
        result
    }

    /// Takes a snapshot for `read`, if possible one that also covers the given range and timestamp.
    async fn run_snapshot<R: PointRead<E, L, F>>(
        &self,
        read: &R,
        range: Option<(Key, Key)>,
        ts: TimeStamp,
    ) -> Result<SharedSnapshot<E::Snap>> {
        let shared = |snapshot, is_for_all| SharedSnapshot {
            ctx: read.ctx().clone(),
            ts,
            snapshot,
            is_for_all,
        };
        // Use the newest timestamp: a snapshot that serves it also serves the older reads.
        if let Ok(snapshot) = self.snapshot_for(read, ts, range).await {
            return Ok(shared(snapshot, true));
        }
        // Another get of the run may have a key outside the region, or be rejected.
        let own = read.key().map(point_range);
        let snapshot = self.snapshot_for(read, read.ts(), own).await?;
        Ok(shared(snapshot, false))
    }
}
