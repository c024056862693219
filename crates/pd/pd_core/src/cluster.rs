//! Runs the metadata state machine: one writer task, any number of readers, group commit.
//!
//! 1. A mutation is a job for the writer task, the only task that changes the state. Jobs wait in a
//!    queue bounded by bytes. The writer takes queued jobs into one group until their writes reach
//!    [`GROUP_BYTES_MAX`].
//! 2. Each job of a group plans under the read lock, on a state that includes the changes of the
//!    jobs before it. A plan that is [too large](crate::planned_writes) is rejected. Otherwise its
//!    changes are applied immediately under the write lock.
//! 3. The group's writes then go to disk as one atomic batch, with no lock held. The batch is
//!    synced if any change requires it. Region metadata alone does not, because region leaders
//!    report it again.
//! 4. Only then do the callers get their results, including the rejected callers: a rejection may
//!    be caused by a change of this group.
//! 5. If the last job has more writes than a batch takes, and a crash may lose them, they follow in
//!    further batches before the next group.
//!
//! The state may therefore be one group ahead of the disk. A reader whose result must survive a
//! crash uses [`Cluster::read_durable`], which waits for the group that it observed.
//!
//! The writer applies a large deletion of clients' etcd keys in steps, and lets readers in between
//! them: a gRPC thread that waits for the lock serves no timestamps. [`Cluster::read`] may
//! therefore see a part of such a deletion, but [`Cluster::read_durable`] never does. The writer
//! also frees compacted history in steps, which no reader can tell.
//!
//! If there are many regions, the writer loads them in pages between its groups, so that a new PD
//! leader serves timestamps at once. Readers of regions wait for [`Cluster::regions_loaded`].
//!
//! After a failed write the state of the disk is unknown: the fatal handler is called, and if it
//! returns, the writer exits and accepts no further mutation.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::channel::oneshot;
use futures::future::{Either, select};
use parking_lot::{RwLock, RwLockWriteGuard};
use pd_etcd::meta_store::{GROUP_BYTES_MAX, MetaBatch, MetaStore};
use pd_etcd::{Error, EtcdChange, EtcdLimits, FatalHandler, KeyWrite, Result};
use runtime::{ByteQueue, Clock, JoinHandle, PushError, Runtime, Shutdown, Timer};
use tokio::sync::watch;

use crate::change::{Change, Durability};
use crate::metrics::{METADATA_GROUP_JOBS, METADATA_WRITE_SECONDS};
use crate::planned_writes::PlannedWrites;
use crate::state::PdState;

/// The maximum bytes of queued mutations.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// The overhead of a queued mutation, in addition to its request.
const JOB_BYTES: usize = 512;
/// The maximum number of mutations in one group.
const GROUP_JOBS_MAX: usize = 1024;
/// The number of regions that are loaded before PD serves, which takes about 40 ms.
const REGIONS_AT_START: usize = 16_384;
/// The pause between two pages of regions, in which readers get the lock.
const PAGE_PAUSE: Duration = Duration::from_millis(1);

/// The number of etcd keys that the writer deletes or compacts before it lets readers in.
const KEYS_PER_STEP: usize = 1024;
/// The prefix of PD's own documents in the etcd store.
const DOCUMENTS_PREFIX: &[u8] = b"/pd/";

type Job = Box<dyn FnOnce(&mut Writer, &mut Group) + Send>;

/// Called with the result of a group's write.
type Done = Box<dyn FnOnce(Result<()>) + Send>;

/// A handle to the metadata. Clones share it.
#[derive(Clone)]
pub struct Cluster {
    shared: Arc<RwLock<Shared>>,
    jobs: ByteQueue<Job>,
    durable: watch::Receiver<u64>,
    has_all_regions: watch::Receiver<bool>,
    store: Arc<dyn MetaStore>,
}

struct Shared {
    state: PdState,
    /// The number of the last group that applied a change that must be synced.
    applied: u64,
    /// Whether group `applied` is between two steps of a deletion.
    is_deleting: bool,
}

/// How long a write waits before it is tried again on a full disk.
const FULL_DISK_PAUSE: Duration = Duration::from_secs(1);

/// The state of the writer task.
struct Writer {
    shared: Arc<RwLock<Shared>>,
    jobs: ByteQueue<Job>,
    store: Arc<dyn MetaStore>,
    clock: Clock,
    timer: Timer,
    on_fatal: FatalHandler,
    /// The number of the last synced group.
    durable: watch::Sender<u64>,
    has_all_regions: watch::Sender<bool>,
}

/// The accumulated result of a group of jobs.
struct Group {
    number: u64,
    batch: MetaBatch,
    /// The [overflow](PlannedWrites::overflow) of the last job.
    overflow: Vec<MetaBatch>,
    durability: Durability,
    done: Vec<Done>,
    /// The error after which the writer exits, once the group is written.
    failure: Option<Error>,
}

impl Group {
    /// Returns whether the next job must wait for another group.
    fn is_full(&self) -> bool {
        // The writes of a further job would overtake the overflow.
        !self.overflow.is_empty()
            || self.batch.bytes() >= GROUP_BYTES_MAX
            || self.done.len() >= GROUP_JOBS_MAX
    }
}

impl Cluster {
    /// Loads the state and starts the writer task. On `stop` the task finishes the current group
    /// and exits.
    pub fn start(
        store: Arc<dyn MetaStore>,
        etcd_limits: EtcdLimits,
        on_fatal: FatalHandler,
        runtime: &Runtime,
        stop: Shutdown,
    ) -> Result<(Cluster, JoinHandle<()>)> {
        let mut state = PdState::load_up_to(&*store, REGIONS_AT_START)?;
        let (has_all_regions, loaded) = watch::channel(state.has_all_regions());
        state.etcd_mut().set_limits(etcd_limits);
        state.etcd_mut().begin(runtime.clock.now());
        let shared = Arc::new(RwLock::new(Shared {
            state,
            applied: 0,
            is_deleting: false,
        }));
        let jobs = ByteQueue::new(QUEUE_BYTES_MAX);
        let read = Arc::clone(&store);
        let (durable, seen) = watch::channel(0);
        let mut writer = Writer {
            shared: Arc::clone(&shared),
            jobs: jobs.clone(),
            store,
            clock: runtime.clock.clone(),
            timer: runtime.timer.clone(),
            on_fatal,
            durable,
            has_all_regions,
        };
        let task = runtime.spawner.spawn_dedicated("pd-meta", async move {
            let queue = writer.jobs.clone();
            let mut gathered = Vec::new();
            loop {
                if *writer.has_all_regions.borrow() {
                    let next = Box::pin(queue.pop_all(&mut gathered));
                    let Either::Left((Ok(()), _)) = select(next, stop.wait()).await else {
                        return;
                    };
                } else if stop.is_triggered() {
                    return;
                } else {
                    writer.timer.sleep(PAGE_PAUSE).await;
                    let _ = queue.pop_all(&mut gathered).now_or_never();
                    gathered.push(Box::new(Writer::load_regions));
                }
                let mut rest = gathered.drain(..).peekable();
                while rest.peek().is_some() {
                    if writer.run(&mut rest, &stop).await.is_err() {
                        return;
                    }
                }
            }
        });
        let cluster = Cluster {
            shared,
            jobs,
            durable: seen,
            has_all_regions: loaded,
            store: read,
        };
        Ok((cluster, task))
    }

    /// Reads the state, which may be ahead of the disk. Suits data that is reported again after a
    /// crash, such as stores and regions.
    pub fn read<R>(&self, look: impl FnOnce(&PdState) -> R) -> R {
        look(&self.shared.read().state)
    }

    /// Waits until all regions are in memory. Fails if the writer has exited before.
    pub async fn regions_loaded(&self) -> Result<()> {
        if *self.has_all_regions.borrow() {
            return Ok(());
        }
        let mut loaded = self.has_all_regions.clone();
        let waited = loaded.wait_for(|has_all| *has_all).await;
        waited.map(drop).map_err(|_| Error::Stopped)
    }

    /// Like [`Cluster::read_bootstrapped`], once all regions are in memory.
    pub async fn read_regions<R>(&self, look: impl FnOnce(&PdState) -> Result<R>) -> Result<R> {
        self.regions_loaded().await?;
        self.read_bootstrapped(look)
    }

    /// Reads the state, or fails if the cluster is not bootstrapped.
    pub fn read_bootstrapped<R>(&self, look: impl FnOnce(&PdState) -> Result<R>) -> Result<R> {
        self.read(|state| {
            state.check_bootstrapped()?;
            look(state)
        })
    }

    /// Reads the state, then waits until the observed state is on disk and no other PD leader can
    /// have changed it meanwhile.
    pub async fn read_durable<R>(&self, look: impl FnOnce(&PdState) -> Result<R>) -> Result<R> {
        let (outcome, applied) = loop {
            let deleting_group = {
                let shared = self.shared.read();
                if !shared.is_deleting {
                    break (look(&shared.state), shared.applied);
                }
                shared.applied
            };

            self.wait_until_durable(deleting_group).await?;
        };

        self.wait_until_durable(applied).await?;
        if !self.store.is_sole() {
            self.store.confirm_sole().await?;
        }
        outcome
    }

    async fn wait_until_durable(&self, group: u64) -> Result<()> {
        let mut durable = self.durable.clone();
        let reached = durable.wait_for(|number| *number >= group).await;

        reached.map(drop).map_err(|_| Error::Stopped)
    }

    /// Waits until a group that `seen` has not observed is on disk. Fails once the writer has
    /// exited.
    pub async fn next_group(seen: &mut watch::Receiver<u64>) -> Result<()> {
        seen.changed().await.map_err(|_| Error::Stopped)
    }

    /// Returns a receiver for [`Cluster::next_group`] that has observed all groups so far.
    pub fn groups(&self) -> watch::Receiver<u64> {
        let mut groups = self.durable.clone();
        groups.mark_unchanged();
        groups
    }

    /// Sets the limits of the etcd store. They are settings, not state: nothing is written.
    pub fn set_etcd_limits(&self, limits: EtcdLimits) {
        self.shared.write().state.etcd_mut().set_limits(limits);
    }

    /// Sets the stores' `storage.max-key-size`, which limits split keys. Until then PD assumes its
    /// largest value. Nothing is written.
    pub fn set_max_key_size(&self, max_key_size: usize) {
        self.shared.write().state.set_max_key_size(max_key_size);
    }

    /// Plans a change, makes it durable, and returns the plan's result. A plan beyond
    /// [`CHANGE_BYTES_MAX`](pd_etcd::meta_store::CHANGE_BYTES_MAX) fails and changes nothing.
    pub async fn mutate<R: Send + 'static>(
        &self,
        plan: impl FnOnce(&PdState) -> Result<(Vec<Change>, R)> + Send + 'static,
    ) -> Result<R> {
        self.mutate_sized(0, plan).await
    }

    /// Like [`Cluster::mutate`] for a plan that holds a request of `bytes`.
    pub async fn mutate_sized<R: Send + 'static>(
        &self,
        bytes: usize,
        plan: impl FnOnce(&PdState) -> Result<(Vec<Change>, R)> + Send + 'static,
    ) -> Result<R> {
        let (reply, outcome) = oneshot::channel();
        let job: Job = Box::new(move |writer, group| {
            let planned = writer.plan(plan, group);
            // The change stays applied even if the caller has gone away.
            let done = move |written: Result<()>| drop(reply.send(written.and(planned)));
            group.done.push(Box::new(done));
        });
        match self.jobs.push(job, bytes.saturating_add(JOB_BYTES)) {
            Ok(()) => outcome.await.unwrap_or(Err(Error::Stopped)),
            Err(PushError::Full(_)) => Err(Error::Busy),
            Err(PushError::Closed(_)) => Err(Error::Stopped),
        }
    }
}

impl Writer {
    /// Takes the jobs of one group from `jobs`, and runs them from planning to the results. An
    /// error ends the writer: the disk has failed, or the node is stopping while the disk is full.
    async fn run(&mut self, jobs: &mut impl Iterator<Item = Job>, stop: &Shutdown) -> Result<()> {
        let mut group = Group {
            number: *self.durable.borrow() + 1,
            batch: MetaBatch::default(),
            overflow: Vec::new(),
            durability: Durability::Memory,
            done: Vec::new(),
            failure: None,
        };

        self.compact_overdue_history(&mut group);

        while !group.is_full()
            && let Some(job) = jobs.next()
        {
            job(self, &mut group);
        }
        METADATA_GROUP_JOBS.observe(group.done.len() as f64);

        let Group {
            number,
            batch,
            overflow,
            durability,
            done,
            failure,
        } = group;

        let written = self.write_with_space(number, batch, durability, stop).await;
        for done in done {
            done(written.clone());
        }
        written?;

        for batch in overflow {
            self.write_with_space(number, batch, Durability::Repeated, stop)
                .await?;
        }
        failure.map_or(Ok(()), Err)
    }

    /// Writes a batch. On a full disk, waits for free space or for `stop`.
    async fn write_with_space(
        &mut self,
        number: u64,
        batch: MetaBatch,
        durability: Durability,
        stop: &Shutdown,
    ) -> Result<()> {
        let mut written = self.write(number, &batch, durability).await;

        // Memory is already ahead of the disk and no caller relies on the batch yet, so it is safe
        // to wait.
        while let Err(Error::Store(engine_traits::Error::NoSpace(_))) = written {
            let pause = Box::pin(self.timer.sleep(FULL_DISK_PAUSE));
            if let Either::Left(_) = select(stop.wait(), pause).await {
                break;
            }
            written = self.write(number, &batch, durability).await;
        }
        written
    }

    /// Compacts the etcd history ahead of the queued jobs, if it is far beyond its limits.
    ///
    /// An ordinary compaction is a job at the end of the queue, and the jobs before it can add any
    /// amount of history: a put with `ignore_value` is tiny, but copies the whole value.
    fn compact_overdue_history(&mut self, group: &mut Group) {
        while !group.is_full() {
            let overdue = self.shared.read().state.etcd().compaction_overdue();
            let Some(revision) = overdue else {
                return;
            };

            let plan = |state: &PdState| -> Result<(Vec<Change>, ())> {
                let changes = state.etcd().plan_compact(revision)?;
                Ok((changes.into_iter().map(Change::Etcd).collect(), ()))
            };
            if let Err(error) = self.plan(plan, group) {
                tracing::warn!(%error, revision, "failed to compact etcd history");
                return;
            }
        }
    }

    /// The job that loads one page of regions.
    fn load_regions(&mut self, group: &mut Group) {
        let store = self.store.clone();
        match self.plan(|state| state.plan_region_page(&*store), group) {
            Ok(unloaded) => {
                let mut shared = self.shared.write();
                shared.state.set_unloaded(unloaded);
                if shared.state.has_all_regions() {
                    tracing::info!(regions = shared.state.regions().len(), "regions loaded");
                    self.has_all_regions.send_replace(true);
                }
            }
            Err(error) => {
                (self.on_fatal)(&format!("failed to load regions: {error}"));
                group.failure = Some(error);
            }
        }
    }

    fn plan<R>(
        &mut self,
        plan: impl FnOnce(&PdState) -> Result<(Vec<Change>, R)>,
        group: &mut Group,
    ) -> Result<R> {
        let (changes, reply) = plan(&self.shared.read().state)?;
        if changes.is_empty() {
            return Ok(reply);
        }

        // The last step that can fail: neither the group nor the state has changed so far.
        let writes = PlannedWrites::of(&changes, &self.shared.read().state)?;

        group.batch.append(writes.batch);
        group.overflow.extend(writes.overflow);
        group.durability = group.durability.max(writes.durability);

        let mut shared = self.shared.write();
        if writes.durability == Durability::Promised {
            shared.applied = group.number;
        }

        match changes[..] {
            [
                Change::Etcd(EtcdChange::Compact {
                    revision, current, ..
                }),
            ] => {
                compact_in_steps(&mut shared, revision, current);
            }
            _ => apply_changes(&mut shared, changes),
        }

        Ok(reply)
    }

    async fn write(
        &mut self,
        number: u64,
        batch: &MetaBatch,
        durability: Durability,
    ) -> Result<()> {
        let started = self.clock.now();
        let written = match durability {
            Durability::Memory => return Ok(()),
            Durability::Repeated => self.store.commit_later(batch.clone()).await,
            Durability::Promised => self.store.commit(batch.clone()).await,
        };
        if let Err(error @ Error::Store(engine_traits::Error::NoSpace(_))) = written {
            tracing::warn!(%error, "disk full, metadata write stalled");
            return Err(error);
        }
        if let Err(error) = written {
            (self.on_fatal)(&format!("failed to write metadata: {error}"));
            return Err(error);
        }
        METADATA_WRITE_SECONDS.observe((self.clock.now() - started).as_secs_f64());
        if durability == Durability::Promised {
            self.durable.send_replace(number);
        }
        Ok(())
    }
}

/// Applies the changes of one plan. Readers get the lock only within a deletion of clients' keys.
fn apply_changes(shared: &mut RwLockWriteGuard<'_, Shared>, changes: Vec<Change>) {
    shared.is_deleting = changes.iter().all(deletes_client_key);

    for (index, change) in changes.into_iter().enumerate() {
        if shared.is_deleting && index > 0 && index.is_multiple_of(KEYS_PER_STEP) {
            RwLockWriteGuard::bump(shared);
        }

        shared.state.apply(change);
    }

    shared.is_deleting = false;
}

/// Applies an [`EtcdChange::Compact`], and lets readers in while it frees the history.
fn compact_in_steps(shared: &mut RwLockWriteGuard<'_, Shared>, revision: i64, current: i64) {
    shared.state.etcd_mut().begin_compaction(revision, current);

    while shared.state.etcd().is_compacting() {
        RwLockWriteGuard::bump(shared);
        shared.state.etcd_mut().continue_compaction(KEYS_PER_STEP);
    }
}

/// Returns whether a change may be part of a deletion in steps. PD's documents may not: the
/// scheduler caches them by revision, and would keep what it has read between two steps.
fn deletes_client_key(change: &Change) -> bool {
    match change {
        Change::Etcd(EtcdChange::Write(_, KeyWrite::Delete(key))) => {
            !key.starts_with(DOCUMENTS_PREFIX)
        }
        Change::Etcd(EtcdChange::LeaseRevoke(_)) => true,
        _ => false,
    }
}

impl Drop for Writer {
    /// Closes the queue, so that waiting callers fail instead of hanging.
    fn drop(&mut self) {
        self.jobs.close();
        let mut rest = Vec::new();
        let _ = self.jobs.pop_all(&mut rest).now_or_never();
    }
}

#[cfg(test)]
mod tests;
