//! One job on a cluster: how it waits for calls, repeats its steps, and stops.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use api_version::ApiVersion;
use client::{Located, ToolClient};
use cluster_control::KeyspaceDefinition;
use external_storage::Environment;
use futures::FutureExt as _;
use futures::executor::block_on;
use grpcio::Channel;
use parking_lot::Mutex;
use pd_client::{PdClient as _, RpcClient};
use runtime::{Backoff, Instant, Runtime};
use txn_types::{KeyRange, RAW_TS_AGE_MAX, TimeStamp};

use crate::error::{Attempt, Failure};
use crate::keys::Keys;
use crate::monitor::Stop;
use crate::outage::{Stall, Storages};
use crate::{Cluster, Error, Monitor, Result};

/// A step fails after this many timeouts without progress.
const STALL_TIMEOUTS: u32 = 6;

const BACKOFF: Backoff = Backoff {
    min: Duration::from_millis(10),
    max: Duration::from_secs(1),
};

/// The interval at which a wait checks whether the job is to stop.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(200);

const REGIONS_PER_PAGE: i32 = 1024;

pub(crate) struct Session<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) storages: Storages,
    pub(crate) stop: Arc<Stop>,
    /// By store id.
    channels: Mutex<BTreeMap<u64, Channel>>,
}

impl<'a> Session<'a> {
    pub(crate) fn new(cluster: &'a Cluster) -> Session<'a> {
        let stop = Stop::of(&cluster.monitor);
        let runtime = cluster.client.runtime();

        Session {
            storages: Storages::new(Environment::of_process(), runtime, &cluster.monitor, &stop),
            cluster,
            stop,
            channels: Mutex::default(),
        }
    }

    pub(crate) fn client(&self) -> &'a ToolClient {
        &self.cluster.client
    }

    pub(crate) fn pd(&self) -> &'a RpcClient {
        self.client().pd()
    }

    pub(crate) fn runtime(&self) -> &'a Runtime {
        self.client().runtime()
    }

    pub(crate) fn monitor(&self) -> &'a Monitor {
        &self.cluster.monitor
    }

    pub(crate) fn now(&self) -> Instant {
        self.runtime().clock.now()
    }

    pub(crate) fn check_stop(&self) -> Result<()> {
        match self.stop.is_set() {
            true => Err(Error::Interrupted),
            false => Ok(()),
        }
    }

    pub(crate) fn sleep(&self, time: Duration) {
        block_on(self.runtime().timer.sleep(time));
    }

    /// Returns how long a step may go without progress.
    pub(crate) fn stall_timeout(&self) -> Duration {
        self.client().timeout() * STALL_TIMEOUTS
    }

    /// Waits for a future. Returns `None` if it is not ready after `limit`.
    pub(crate) fn wait_up_to<F: Future>(
        &self,
        limit: Duration,
        future: F,
    ) -> Result<Option<F::Output>> {
        self.check_stop()?;

        let mut future = pin!(future);
        if let Some(output) = future.as_mut().now_or_never() {
            return Ok(Some(output));
        }

        let deadline = self.now() + limit;
        while self.now() < deadline {
            let slice = self
                .runtime()
                .timer
                .timeout(STOP_CHECK_INTERVAL, &mut future);
            if let Ok(output) = block_on(slice) {
                return Ok(Some(output));
            }
            self.check_stop()?;
        }
        Ok(None)
    }

    /// Waits for the result of a call, up to `limit`.
    pub(crate) fn wait_for<T, E: Into<Failure>>(
        &self,
        limit: Duration,
        call: impl Future<Output = Result<T, E>>,
    ) -> Attempt<T> {
        match self.wait_up_to(limit, call)? {
            Some(result) => result.map_err(Into::into),
            None => Err(Failure::Transient(format!("no response for {limit:?}"))),
        }
    }

    /// Waits for the result of a call that should be quick.
    pub(crate) fn wait<T, E: Into<Failure>>(
        &self,
        call: impl Future<Output = Result<T, E>>,
    ) -> Attempt<T> {
        self.wait_for(self.stall_timeout(), call)
    }

    /// Repeats `step` until it succeeds, fails for good, or has failed for too long.
    pub(crate) fn retry<T>(&self, mut step: impl FnMut() -> Attempt<T>) -> Result<T> {
        let mut failures = 0;
        let mut stall = Stall::new(self.stall_timeout());

        loop {
            self.check_stop()?;
            let failure = match step() {
                Ok(output) => return Ok(output),
                Err(failure) => failure,
            };

            if let Failure::Outage(cause) = &failure {
                self.storages.warnings.retrying(cause);
            }
            stall.record(failure, self.now())?;

            failures += 1;
            self.sleep(BACKOFF.pause_after(failures));
        }
    }

    pub(crate) fn timestamp(&self) -> Result<TimeStamp> {
        self.retry(|| self.wait(self.pd().get_tso(1)))
    }

    /// Returns `count` ascending timestamps for ingests. No transaction commits at any of them, and
    /// they are below all writes that begin afterwards, raw ones too.
    pub(crate) fn ingest_timestamps(&self, count: usize) -> Result<Vec<TimeStamp>> {
        let allocate_batch = || self.wait(self.pd().get_tso(TimeStamp::INGEST_BATCH_SIZE));

        let mut timestamps = Vec::with_capacity(count);
        for _ in 0..count {
            timestamps.push(TimeStamp::for_ingest(self.retry(allocate_batch)?));
        }

        // A raw write may get a timestamp that its store has cached.
        self.sleep(RAW_TS_AGE_MAX);
        Ok(timestamps)
    }

    /// Returns a timestamp below all writes that begin afterwards, raw ones too.
    pub(crate) fn position(&self) -> Result<TimeStamp> {
        let ts = self.timestamp()?;

        self.sleep(RAW_TS_AGE_MAX);
        Ok(ts)
    }

    pub(crate) fn all_keyspaces(&self) -> Result<Vec<KeyspaceDefinition>> {
        let all = self.retry(|| self.wait(self.pd().all_keyspaces()))?;
        Ok(all.iter().map(KeyspaceDefinition::of).collect())
    }

    /// Returns the keyspace to which the job is confined.
    pub(crate) fn keyspace(&self) -> Result<Option<KeyspaceDefinition>> {
        let Some(name) = self.client().keyspace_name() else {
            return Ok(None);
        };

        let load = || self.wait(self.pd().load_keyspace(name));
        let meta =
            self.retry(|| load().map_err(|failure| failure.at(&format!("keyspace {name}"))))?;
        Ok(Some(KeyspaceDefinition::of(&meta)))
    }

    /// Returns the id of that keyspace, for a job whose keys have no prefix.
    pub(crate) fn required_keyspace_id(&self) -> Result<Option<u32>> {
        match self.keyspace()? {
            None if self.cluster.api_version == ApiVersion::V2 => Err(Error::NeedsKeyspace),
            keyspace => Ok(keyspace.map(|keyspace| keyspace.id)),
        }
    }

    /// Returns the region of the first key of `range`.
    pub(crate) fn locate(&self, keys: Keys, range: &KeyRange) -> Attempt<Located> {
        self.wait(self.client().locate(keys.form(), range))
    }

    /// Runs a call to a store. After a failure of the connection, the next call dials anew and so
    /// does not wait for gRPC's backoff.
    pub(crate) fn on_store<T>(
        &self,
        store_id: u64,
        call: impl FnOnce(&Channel) -> Attempt<T>,
    ) -> Attempt<T> {
        let result = self.channel(store_id).and_then(|channel| call(&channel));

        if let Err(Failure::Disconnected(_)) = result {
            self.channels.lock().remove(&store_id);
        }
        result.map_err(|failure| failure.at(&format!("store {store_id}")))
    }

    /// Returns the channel to a store, if one is open.
    pub(crate) fn open_channel(&self, store_id: u64) -> Option<Channel> {
        self.channels.lock().get(&store_id).cloned()
    }

    fn channel(&self, store_id: u64) -> Attempt<Channel> {
        if let Some(channel) = self.open_channel(store_id) {
            return Ok(channel);
        }

        let (store, _) = self.wait(self.pd().get_store(store_id))?;
        let channel = self.client().dial(store_id, store.get_address());

        let mut channels = self.channels.lock();
        Ok(channels.entry(store_id).or_insert(channel).clone())
    }

    /// Returns the first keys of the regions in `range`, as far as PD knows them.
    pub(crate) fn region_starts(&self, keys: Keys, range: &KeyRange) -> Result<Vec<Vec<u8>>> {
        let mut rest = keys.encode(range);
        let mut starts = Vec::new();

        loop {
            let scan = || {
                let KeyRange { start, end } = rest.clone();
                self.wait(self.pd().scan_regions(start, end, REGIONS_PER_PAGE))
            };
            let page = self.retry(scan)?;

            let known = starts.len();
            for end in page.into_iter().map(|found| found.region.end_key) {
                if end > rest.start && rest.ends_after(&end) {
                    starts.push(keys.first_from(&end));
                    rest.start = end;
                }
            }
            if starts.len() == known {
                return Ok(starts);
            }
        }
    }
}
