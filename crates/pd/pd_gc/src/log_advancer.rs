//! Advances the global checkpoint of a log backup, unless a TiDB server does that.
//!
//! The stores report a checkpoint for each key range after each flush. The advancer keeps the
//! greatest for every key, and publishes the least of those in the task's ranges. So a range that
//! no store has reported holds the checkpoint back. Nothing is persisted but the result: a new PD
//! leader knows all ranges again after one flush of each store.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use client::LockCollector;
use cluster_control::gap_records::Gap;
use cluster_control::log_task::{ADVANCER_BARRIER, LONG_BARRIER_TTL, TaskName};
use cluster_control::range_checkpoints::RangeCheckpoints;
use cluster_control::{gap_records, log_task};
use futures::future::select;
use futures::{FutureExt as _, StreamExt as _};
use grpcio::Environment;
use kvproto::brpb::{StreamBackupError, StreamBackupTaskInfo};
use kvproto::kvrpcpb::Op;
use kvproto::logbackuppb::{LogBackupClient, SubscribeFlushEventRequest};
use kvproto::mvccpb::KeyValue;
use parking_lot::Mutex;
use pd_core::change::Change;
use pd_core::gc::{Moment, NULL_KEYSPACE, Place};
use pd_core::state::PdState;
use pd_core::stores::is_gone;
use pd_core::{Cluster, Oracle, etcd_writes};
use pd_etcd::requests;
use protobuf::Message as _;
use runtime::{Instant, JoinHandle, Runtime, Shutdown};
use security::Security;
use txn_types::{KeyRange, TimeStamp, user_keys_in};

use crate::lock_resolver::grpc::GrpcStores;

const TICK: Duration = Duration::from_millis(250);
/// The same while there is nothing to advance.
const IDLE_TICK: Duration = Duration::from_secs(1);

/// The barrier is renewed this often while the checkpoint stands still.
const BARRIER_RENEW_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// A range is searched for the locks of crashed clients when its checkpoint is this old. With the
/// default settings a flush takes place every 8 s.
const SLOW_RANGE_AGE: Duration = Duration::from_secs(10);
/// The shortest time between two such searches.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(5);
/// The search leaves out the transactions that are younger than the usual TTL.
const LOCK_AGE_MIN: Duration = Duration::from_secs(3);
const PAGE_LOCKS: u32 = 256;

/// The task of a log backup, as PD has it.
#[derive(Clone, Debug, PartialEq)]
pub struct LogTask {
    /// Its name.
    pub name: TaskName,
    /// Its description, as it is stored.
    info: Vec<u8>,
    /// The global checkpoint.
    pub checkpoint: TimeStamp,
    /// Whether it is paused.
    pub is_paused: bool,
}

fn scan(state: &PdState, keys: KeyRange) -> Vec<KeyValue> {
    let response = state.etcd().range(&requests::range(keys.start, keys.end));
    response
        .map(|response| response.kvs.into_vec())
        .unwrap_or_default()
}

impl LogTask {
    /// Returns the task of the cluster, if it has one.
    #[must_use]
    pub fn of(state: &PdState) -> Option<LogTask> {
        let info = scan(state, log_task::all_tasks()).pop()?.value;
        let parsed = StreamBackupTaskInfo::parse_from_bytes(&info).ok()?;
        let name = TaskName(parsed.name);

        let stored = state.etcd().get(&name.global_checkpoint());
        let stored = stored.as_ref().map(KeyValue::get_value);
        Some(LogTask {
            checkpoint: log_task::decode_checkpoint(stored, parsed.start_ts),
            is_paused: state.etcd().get(&name.pause()).is_some(),
            name,
            info,
        })
    }

    /// Returns the messages of the stores that have paused the task.
    #[must_use]
    pub fn errors(&self, state: &PdState) -> Vec<String> {
        let errors = scan(state, self.name.last_errors()).into_iter();
        let errors =
            errors.filter_map(|pair| StreamBackupError::parse_from_bytes(&pair.value).ok());

        errors
            .map(|error| format!("store {}: {}", error.store_id, error.error_message))
            .collect()
    }

    /// Returns what a store has found wrong with the stored log.
    #[must_use]
    pub fn problem(&self, state: &PdState) -> Option<String> {
        let problem = state.etcd().get(&self.name.problem())?;
        Some(String::from_utf8_lossy(problem.get_value()).into_owned())
    }

    /// Returns whether the task of `tikv-ctl` has no base backup yet, or a store that copies no
    /// ranges has deleted or ingested its keys since the latest one.
    #[must_use]
    pub fn needs_base(&self, state: &PdState) -> bool {
        self.latest_base(state)
            .is_some_and(|base_ts| base_ts.is_zero() || self.has_gap_after(state, base_ts))
    }

    /// Returns `None` for a task of BR.
    fn latest_base(&self, state: &PdState) -> Option<TimeStamp> {
        let base = state.etcd().get(&self.name.latest_base())?;
        Some(log_task::decode_checkpoint(Some(base.get_value()), 0))
    }

    fn has_gap_after(&self, state: &PdState, base_ts: TimeStamp) -> bool {
        let ranges = self.ranges(state);
        let records = scan(state, gap_records::after(base_ts));
        let mut gaps = records
            .iter()
            .filter_map(|record| Gap::decode(&record.key, &record.value))
            .filter(|gap| gap.end == Some(gap.ts));
        gaps.any(|gap| ranges.iter().any(|range| gap.within(range).is_some()))
    }

    /// Returns its encoded ranges.
    fn ranges(&self, state: &PdState) -> Vec<KeyRange> {
        let pairs = scan(state, self.name.ranges());
        pairs
            .iter()
            .map(|pair| self.name.range_of(&pair.key, &pair.value).encoded())
            .collect()
    }
}

/// A task in the background, which is cancelled when this is dropped.
struct Background(JoinHandle<()>);

impl Background {
    fn has_ended(&mut self) -> bool {
        (&mut self.0).now_or_never().is_some()
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The work on one task, from when PD takes it on until it is paused, stopped or taken over.
struct Advancing {
    info: Vec<u8>,
    ranges: Vec<KeyRange>,
    reported: Arc<Mutex<RangeCheckpoints>>,
    /// The subscriptions to flushes, by store id.
    listeners: BTreeMap<u64, Background>,
    /// When the checkpoint and its barrier were last written.
    published_at: Option<Instant>,
    /// When locks are next searched for.
    resolve_at: Instant,
    resolving: Option<Background>,
}

/// The advancer of a PD leader.
pub struct LogAdvancer {
    cluster: Cluster,
    oracle: Arc<Oracle>,
    stores: Arc<GrpcStores>,
    runtime: Runtime,
}

impl LogAdvancer {
    /// Creates an advancer that reaches the stores over gRPC.
    #[must_use]
    pub fn over_grpc(
        cluster: Cluster,
        oracle: Arc<Oracle>,
        security: Security,
        env: Arc<Environment>,
        runtime: &Runtime,
    ) -> LogAdvancer {
        LogAdvancer {
            stores: Arc::new(GrpcStores::new(
                cluster.clone(),
                oracle.clone(),
                security,
                env,
            )),
            cluster,
            oracle,
            runtime: runtime.clone(),
        }
    }

    /// Runs until `stop`.
    pub async fn run(self, stop: Shutdown) {
        let mut advancing = None;

        let work = async {
            loop {
                // After a failure of the metadata store, this member is about to stop leading.
                if let Err(error) = self.tick(&mut advancing).await {
                    tracing::debug!(%error, "failed to advance the log backup");
                }

                let pause = if advancing.is_some() { TICK } else { IDLE_TICK };
                self.runtime.timer.sleep(pause).await;
            }
        };
        select(stop.wait(), Box::pin(work)).await;
    }

    async fn tick(&self, advancing: &mut Option<Advancing>) -> pd_etcd::Result<()> {
        let moment = self.oracle.moment();
        self.apply_if_any(move |state| plan_release_of_stores(state, moment))
            .await?;

        let Some(task) = self.cluster.read(LogTask::of) else {
            *advancing = None;
            return self.release_gc().await;
        };
        self.apply_if_any(plan_loss_of_base).await?;

        let has_tidb = self
            .cluster
            .read(|state| !scan(state, log_task::advancer_election()).is_empty());
        if task.is_paused {
            *advancing = None;
            return Ok(());
        }
        if has_tidb {
            // TiDB keeps a barrier of its own, and those of the stores cover the handover.
            *advancing = None;
            return self.release_gc().await;
        }

        let now = self.runtime.clock.now();
        advancing.take_if(|advancing| advancing.info != task.info);
        let advancing = advancing.get_or_insert_with(|| Advancing {
            info: task.info.clone(),
            ranges: self.cluster.read(|state| task.ranges(state)),
            reported: Arc::default(),
            listeners: BTreeMap::new(),
            published_at: None,
            resolve_at: now + SLOW_RANGE_AGE,
            resolving: None,
        });
        self.listen_to_stores(advancing);

        let checkpoint = {
            let mut reported = advancing.reported.lock();
            reported.raise_all(task.checkpoint);

            let minimums = advancing
                .ranges
                .iter()
                .map(|range| reported.min_within(range));
            minimums.min().unwrap_or(task.checkpoint)
        };

        let has_advanced = checkpoint > task.checkpoint;
        if now >= advancing.resolve_at {
            advancing.resolve_at = now + RESOLVE_INTERVAL;
            self.resolve_locks(advancing);
        }

        let is_barrier_old = |published_at| now >= published_at + BARRIER_RENEW_INTERVAL;
        if has_advanced || advancing.published_at.is_none_or(is_barrier_old) {
            self.publish(task, checkpoint).await?;
            advancing.published_at = Some(now);
        }
        Ok(())
    }

    async fn publish(&self, task: LogTask, checkpoint: TimeStamp) -> pd_etcd::Result<()> {
        let now = self.oracle.moment();

        let plan = move |state: &PdState| {
            // A tool may have stopped the task meanwhile, and no key of it must come back.
            if LogTask::of(state).as_ref() != Some(&task) {
                return Ok((Vec::new(), ()));
            }

            let value = log_task::encode_checkpoint(checkpoint);
            let puts = etcd_writes::plan_put(state.etcd(), task.name.global_checkpoint(), value)?;

            // If GC has passed the checkpoint, the stores find that out and pause the task.
            let ts = checkpoint.prev().into_inner();
            let ttl = LONG_BARRIER_TTL.as_secs().cast_signed();
            let barrier =
                state
                    .gc()
                    .plan_set_barrier(Place::Global, ADVANCER_BARRIER, ts, ttl, now);
            let mut changes = barrier.map(|(changes, _)| changes).unwrap_or_default();

            changes.extend(puts);
            Ok((changes, ()))
        };
        self.cluster.mutate(plan).await
    }

    /// Deletes the barrier of this advancer. An earlier leader may have set it.
    async fn release_gc(&self) -> pd_etcd::Result<()> {
        let plan = |state: &PdState| {
            let planned = state
                .gc()
                .plan_delete_barrier(Place::Global, ADVANCER_BARRIER);
            Ok(planned?.0)
        };

        self.apply_if_any(plan).await
    }

    /// Most ticks plan no change, and then do not wait for PD's writer.
    async fn apply_if_any(
        &self,
        plan: impl Fn(&PdState) -> pd_etcd::Result<Vec<Change>> + Send + 'static,
    ) -> pd_etcd::Result<()> {
        if self.cluster.read(&plan)?.is_empty() {
            return Ok(());
        }

        self.cluster
            .mutate(move |state| Ok((plan(state)?, ())))
            .await
    }

    /// Subscribes to the flushes of each store, again after a stream has ended.
    fn listen_to_stores(&self, advancing: &mut Advancing) {
        advancing
            .listeners
            .retain(|_, listener| !listener.has_ended());

        for store_id in self.stores.store_ids() {
            let Entry::Vacant(entry) = advancing.listeners.entry(store_id) else {
                continue;
            };
            let Ok(channel) = self.stores.channel(store_id) else {
                continue;
            };

            let listen = listen(LogBackupClient::new(channel), advancing.reported.clone());
            entry.insert(Background(self.runtime.spawner.spawn(listen)));
        }
    }

    /// Starts to resolve the expired locks in the slowest ranges. GC does not get to them, because
    /// the task's barrier stands below them.
    fn resolve_locks(&self, advancing: &mut Advancing) {
        advancing.resolving.take_if(Background::has_ended);
        if advancing.resolving.is_some() {
            return;
        }

        let now_ms = TimeStamp::new(self.oracle.latest()).physical();
        let ago =
            |age: Duration| TimeStamp::compose(now_ms.saturating_sub(age.as_millis() as u64), 0);
        let slow_below = ago(SLOW_RANGE_AGE);
        let start_ts_max = ago(LOCK_AGE_MIN);

        let reported = advancing.reported.lock();
        let parts = advancing
            .ranges
            .iter()
            .flat_map(|range| reported.within(range));
        let slow = Vec::from_iter(parts.filter(|(_, ts)| *ts < slow_below));

        let pd = self.stores.clone();
        let transport = self.stores.clone();
        let mut collector = LockCollector::new(&self.runtime, pd, transport, PAGE_LOCKS);

        let resolve = async move {
            for (range, _) in slow {
                if let Err(error) = resolve_range(&mut collector, &range, start_ts_max).await {
                    return tracing::debug!(%error, "failed to resolve locks for the log backup");
                }
            }
        };
        advancing.resolving = Some(Background(self.runtime.spawner.spawn(resolve)));
    }
}

/// Records that a gap has ended the window of the latest base. The gap's own record is deleted once
/// GC has passed it.
fn plan_loss_of_base(state: &PdState) -> pd_etcd::Result<Vec<Change>> {
    let Some(task) = LogTask::of(state) else {
        return Ok(Vec::new());
    };

    let base_ts = task.latest_base(state).unwrap_or_default();
    if base_ts.is_zero() || !task.has_gap_after(state, base_ts) {
        return Ok(Vec::new());
    }

    let key = task.name.latest_base();
    let no_base = log_task::encode_checkpoint(TimeStamp::zero());
    Ok(etcd_writes::plan_put(state.etcd(), key, no_base)?)
}

/// Deletes the barriers of removed stores, and of those that were down when the task was stopped.
fn plan_release_of_stores(state: &PdState, now: Moment) -> pd_etcd::Result<Vec<Change>> {
    let has_task = LogTask::of(state).is_some();
    let is_needed = |id: &str| {
        let store = log_task::store_of_barrier(id).and_then(|id| state.stores().get(id));
        has_task && store.is_none_or(|info| !is_gone(&info.store))
    };

    let mut changes = Vec::new();
    for place in [Place::Global, Place::Scope(NULL_KEYSPACE)] {
        for (id, _) in state.gc().live_barriers(place, now) {
            if log_task::is_barrier_of_store(id) && !is_needed(id) {
                changes.extend(state.gc().plan_delete_barrier(place, id)?.0);
            }
        }
    }
    Ok(changes)
}

async fn listen(client: LogBackupClient, reported: Arc<Mutex<RangeCheckpoints>>) {
    let mut request = SubscribeFlushEventRequest::default();
    request.set_client_id("pd".to_owned());
    let Ok(mut flushes) = client.subscribe_flush_event(&request) else {
        return;
    };

    while let Some(Ok(flush)) = flushes.next().await {
        let mut reported = reported.lock();

        for event in flush.get_events() {
            let range = KeyRange::new(&event.start_key, &event.end_key);
            reported.raise(&range, event.checkpoint.into());
        }
    }
}

/// Resolves the locks up to `ts` in an encoded range, unless their transactions are alive.
async fn resolve_range(
    collector: &mut LockCollector,
    range: &KeyRange,
    ts: TimeStamp,
) -> client::Result<()> {
    let mut unscanned = user_keys_in(range);

    loop {
        let mut page = collector.scan(&unscanned.start, ts).await?;

        // Other locks announce no new value, and hold no checkpoint back.
        page.locks
            .retain(|lock| matches!(lock.get_lock_type(), Op::Put | Op::Del));
        collector.resolve(page.locks).await?;

        unscanned.start = page.next_page.unwrap_or(page.next_region);
        if unscanned.start.is_empty() || !unscanned.ends_after(&unscanned.start) {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests;
