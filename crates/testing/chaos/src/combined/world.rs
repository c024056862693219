//! The state that the operations of one run share: the client, the history and the GC holds.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::at_rest::AtRest;
use super::client::{BACKOFF, Client};
use super::history::{Content, History, Interval, NEVER, Order, Outcome, Time, Write, WritePath};
use super::layout::{Key, KeyMode, Layout, Span, Table, Value};
use super::operations::Operation;
use super::overlaps::{Activity, KeyRange};
use super::pd::Route;
use super::profile::Profile;
use super::tenants::Tenants;
use crate::cluster::Cluster;
use crate::polling::pause;

/// Transactional values up to 255 bytes are stored in the write record, and longer ones apart.
const SMALL_VALUE_BYTES_MAX: usize = 600;

/// The timestamps that running operations need GC to stay below.
#[derive(Default)]
struct Holds {
    /// How many operations hold each timestamp.
    counts: BTreeMap<u64, usize>,
    /// The highest timestamp that an operation has got.
    latest_ts: u64,
}

/// A timestamp from PD. GC stays below it until this is dropped.
pub(super) struct Snapshot<'a> {
    pub(super) ts: u64,
    /// A time before the timestamp was allocated.
    pub(super) requested: Time,
    holds: &'a Mutex<Holds>,
}

impl Drop for Snapshot<'_> {
    fn drop(&mut self) {
        let mut holds = self.holds.lock();
        *holds.counts.entry(self.ts).or_default() -= 1;
        holds.counts.retain(|_, count| *count > 0);
    }
}

pub(super) struct World {
    pub(super) profile: Profile,
    pub(super) tenants: Tenants,
    pub(super) client: Client,
    /// The client of [`Operation::CarelessTenant`].
    pub(super) careless_client: Client,
    /// The endpoints of PD, for the `client` crate and for `tikv-ctl`.
    pub(super) pd_endpoints: String,
    /// The address of each server's HTTP API.
    pub(super) api_addresses: Vec<SocketAddr>,
    /// The client of [`Operation::Application`].
    pub(super) application: OnceCell<::client::Client>,
    pub(super) history: Mutex<History>,
    pub(super) activities: Mutex<Vec<Activity>>,
    pub(super) at_rest: AtRest,
    /// The region that the last merge has removed.
    pub(super) last_merged: Mutex<Option<Route>>,
    /// For each row that has been destroyed beside its writers: a timestamp from after the range
    /// deletion that followed, or `u64::MAX` until then.
    pub(super) destroyed_until: Mutex<BTreeMap<Key, u64>>,
    /// Where the stores write backups.
    pub(super) backup_directory: PathBuf,
    /// The store address of the only server that may have damaged data.
    victim_address: String,
    /// The first problem that an operation has found.
    violation: Mutex<Option<String>>,
    /// The span that an operation on a range has picked last.
    last_span: Mutex<Option<Span>>,
    holds: Mutex<Holds>,
    are_degrading_operations_paused: AtomicBool,
    is_stopping: AtomicBool,
    began: Instant,
}

impl World {
    pub(super) fn new(
        profile: Profile,
        layout: Layout,
        tenants: Tenants,
        cluster: &Cluster,
        backup_directory: PathBuf,
        at_rest: AtRest,
    ) -> World {
        let servers = &cluster.servers;
        let pd_addresses = Vec::from_iter(servers.iter().map(|server| server.pd));
        let victim_address = servers[profile.victim].store_proxy.to_string();

        World {
            client: Client::new(layout, &pd_addresses, &tenants.admin),
            careless_client: Client::for_keys(profile.api, &pd_addresses, &tenants.careless),
            profile,
            tenants,
            pd_endpoints: cluster.pd_endpoints().join(","),
            api_addresses: servers.iter().filter_map(|server| server.api).collect(),
            application: OnceCell::new(),
            history: Mutex::default(),
            activities: Mutex::default(),
            at_rest,
            last_merged: Mutex::default(),
            destroyed_until: Mutex::default(),
            backup_directory,
            victim_address,
            violation: Mutex::default(),
            last_span: Mutex::default(),
            holds: Mutex::default(),
            are_degrading_operations_paused: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            began: Instant::now(),
        }
    }

    pub(super) fn now(&self) -> Time {
        self.began.elapsed()
    }

    pub(super) fn is_victim(&self, store_id: u64) -> bool {
        self.client.stores().get(&store_id) == Some(&self.victim_address)
    }

    pub(super) fn are_degrading_operations_paused(&self) -> bool {
        self.are_degrading_operations_paused.load(Ordering::SeqCst)
    }

    pub(super) fn pause_degrading_operations(&self) {
        self.are_degrading_operations_paused
            .store(true, Ordering::SeqCst);
    }

    pub(super) fn resume_degrading_operations(&self) {
        self.are_degrading_operations_paused
            .store(false, Ordering::SeqCst);
    }

    pub(super) fn since(&self, began: Time) -> Interval {
        Interval {
            began,
            ended: self.now(),
        }
    }

    /// Lets the operations in flight complete, and starts no more.
    pub(super) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    /// Returns whether an unsafe recovery may have lost writes since `began`.
    pub(super) fn has_recovered_since(&self, began: Time) -> bool {
        let history = self.history.lock();
        history
            .recoveries
            .iter()
            .any(|recovery| recovery.ended >= began)
    }

    pub(super) fn report_violation(&self, violation: String) {
        self.violation.lock().get_or_insert(violation);
    }

    pub(super) fn violation(&self) -> Option<String> {
        self.violation.lock().clone()
    }

    /// Returns a random span of `table`. Half of the picks repeat the last span instead, if it has
    /// the same key mode, so that operations on ranges often meet on the same rows.
    pub(super) fn pick_span(&self, table: Table, rng: &mut StdRng) -> Span {
        let mut last_span = self.last_span.lock();
        let repeated = last_span
            .take()
            .filter(|span| span.table.mode == table.mode && rng.random());

        let span = repeated.unwrap_or_else(|| table.random_span(rng));
        last_span.insert(span).clone()
    }

    /// Returns the keys of a transaction, which may lie in several tables.
    pub(super) fn random_keys(&self, count_max: usize, rng: &mut StdRng) -> BTreeSet<Key> {
        let layout = &self.client.layout;
        let count = rng.random_range(1..=count_max);

        let random_key = |_| layout.random_table(KeyMode::Txn, rng).random_key(rng);
        (0..count).map(random_key).collect()
    }

    /// Returns what a transaction writes to a key.
    pub(super) fn random_content(&self, key: Key, rng: &mut StdRng) -> Content {
        if rng.random_ratio(1, 4) {
            return Content::Delete;
        }
        Content::Put(self.random_value(key, rng))
    }

    /// Returns a value for a transaction or a raw write.
    pub(super) fn random_value(&self, key: Key, rng: &mut StdRng) -> Value {
        if !key.takes_large_values() {
            return self.small_value(rng);
        }

        let len = match self.profile.has_only_large_puts() {
            true => self.profile.value_bytes_max,
            false => rng.random_range(0..=self.profile.value_bytes_max),
        };
        self.client.layout.new_value(len)
    }

    pub(super) fn small_value(&self, rng: &mut StdRng) -> Value {
        let len = rng.random_range(0..=SMALL_VALUE_BYTES_MAX);
        self.client.layout.new_value(len)
    }

    /// Notes that an operation has taken effect on these tables between `began` and now.
    pub(super) fn note_activity(&self, operation: Operation, tables: &[Table], began: Time) {
        let interval = self.since(began);
        let activities = tables.iter().map(|table| Activity {
            operation,
            range: KeyRange::Tables(self.client.layout.range_of(*table)),
            interval,
        });
        self.activities.lock().extend(activities);
    }

    /// Like `note_activity`, for a write whose keys, and so whose regions, are known.
    pub(super) fn note_write(
        &self,
        operation: Operation,
        keys: impl Iterator<Item = Key>,
        began: Time,
    ) {
        let client = &self.client;
        let mut ranges = BTreeSet::new();
        for key in keys {
            ranges.insert(KeyRange::Tables(client.layout.range_of(key.table)));

            let route = client.cached_route(&client.layout.region_key(key));
            ranges.extend(route.map(|route| KeyRange::Region(route.region.id)));
        }

        let interval = self.since(began);
        let activities = ranges.into_iter().map(|range| Activity {
            operation,
            range,
            interval,
        });
        self.activities.lock().extend(activities);
    }

    pub(super) fn note_activity_everywhere(&self, operation: Operation, began: Time) {
        self.note_activity(operation, &self.client.layout.tables(), began);
    }

    /// Returns the history's entry for a transaction that has just ended. `ts_min` is at most its
    /// start timestamp, and `result` is its commit timestamp or else its outcome.
    pub(super) async fn transaction_write(
        &self,
        operation: Operation,
        began: Time,
        ts_min: u64,
        result: Result<u64, Outcome>,
        contents: Vec<(Key, Content)>,
    ) -> Write {
        let (outcome, commit_ts, ended) = match result {
            Ok(commit_ts) => (Outcome::Applied, commit_ts..=commit_ts, self.now()),
            // A request may still be on its way.
            Err(Outcome::Undetermined) => (Outcome::Undetermined, ts_min..=u64::MAX, NEVER),
            // The range matters if a wipe has hidden a commit from the client.
            Err(outcome) => {
                let now = self.client.timestamp().await;
                (outcome, ts_min..=now, self.now())
            }
        };

        Write {
            operation,
            path: WritePath::Transaction,
            interval: Interval { began, ended },
            order: Order::CommitTs(commit_ts),
            outcome,
            contents,
        }
    }

    pub(super) async fn snapshot(&self) -> Snapshot<'_> {
        // The new timestamp is unknown while the request is in flight, but above the latest one.
        let requested = self.now();
        let _floor = self.hold(None, requested);

        let ts = self.client.timestamp().await;
        self.hold(Some(ts), requested)
    }

    /// Holds GC below `ts`, or below the latest timestamp.
    fn hold(&self, ts: Option<u64>, requested: Time) -> Snapshot<'_> {
        let mut holds = self.holds.lock();
        let ts = ts.unwrap_or(holds.latest_ts);
        holds.latest_ts = holds.latest_ts.max(ts);
        *holds.counts.entry(ts).or_default() += 1;

        Snapshot {
            ts,
            requested,
            holds: &self.holds,
        }
    }

    /// Returns the highest safe point that no running or future operation needs a version below.
    pub(super) fn gc_limit(&self) -> u64 {
        let holds = self.holds.lock();
        let oldest = holds.counts.keys().next().unwrap_or(&holds.latest_ts);
        oldest.saturating_sub(1)
    }

    /// Runs `attempt` again if an unsafe recovery may have lost it, and so may have left a range
    /// half destroyed or in flashback.
    pub(super) async fn repeat_after_recovery(&self, mut attempt: impl AsyncFnMut()) {
        loop {
            let began = self.now();
            attempt().await;

            let last_recovery = || self.history.lock().recoveries.last().copied();
            while last_recovery().is_some_and(|recovery| recovery.ended == NEVER) {
                pause(BACKOFF).await;
            }
            if last_recovery().is_none_or(|recovery| recovery.ended < began) {
                return;
            }
        }
    }
}
