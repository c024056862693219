//! The connection of a bulk command to its cluster, and its retries.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use api_version::{ApiV2, ApiVersion, KeyMode, KvFormat as _};
use cluster_control::settings::settings_of;
use external_storage::internal::Environment;
use futures::executor::block_on;
use grpcio::{Channel, RpcStatusCode};
use kvproto::errorpb;
use kvproto::kvrpcpb::{APIVersion, Context};
use kvproto::metapb::{Peer, Region, Store};
use parking_lot::Mutex;
use pd_client::{PdClient as _, RpcClient};
use runtime::Runtime;
use txn_types::{KeyRange, TimeStamp};

use super::outage::{Stall, StorageUnavailable, Storages};
use crate::cluster::Cluster;
use crate::flags::{Style, Target};
use crate::progress::Progress;
use crate::status::{Request, Status};

/// A step fails after this many request timeouts without progress.
const STALL_TIMEOUTS: u32 = 6;
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A GC barrier ends this long after its last renewal. An interrupted command can resume until
/// then.
pub(super) const BARRIER_TTL: Duration = Duration::from_secs(3600);
const REGIONS_PER_PAGE: i32 = 1024;

/// A failure after which the step is repeated.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Transient(pub(super) String);

/// The user has pressed Ctrl-C, or another worker has failed.
#[derive(Debug, thiserror::Error)]
#[error("interrupted")]
pub(super) struct Interrupted;

pub(super) struct Session {
    pub(super) cluster: Cluster,
    pub(super) target: Target,
    pub(super) style: Style,
    pub(super) api_version: ApiVersion,
    pub(super) runtime: Runtime,
    pub(super) storages: Storages,
    pub(super) store_count: usize,
    pub(super) progress: Mutex<Progress>,
    pub(super) stop: Arc<AtomicBool>,
    channels: Mutex<HashMap<u64, Channel>>,
}

/// A region and its leader.
pub(super) struct Route {
    pub(super) region: Region,
    pub(super) leader: Peer,
}

impl Route {
    /// Returns the region's boundaries.
    pub(super) fn range(&self) -> KeyRange {
        KeyRange::new(self.region.get_start_key(), self.region.get_end_key())
    }

    /// Returns the part of `range` in this region.
    pub(super) fn part_of(&self, range: &KeyRange) -> anyhow::Result<KeyRange> {
        let part = range.intersection(&self.range());
        part.context("PD has returned a region outside the range")
    }

    pub(super) fn context(&self) -> Context {
        let mut context = Context::default();
        context.set_region_id(self.region.get_id());
        context.set_region_epoch(self.region.get_region_epoch().clone());
        context.set_peer(self.leader.clone());
        context
    }
}

/// Turns the region error of a response into a transient error.
pub(super) fn check_region_error(error: Option<&errorpb::Error>) -> anyhow::Result<()> {
    error.map_or(Ok(()), |error| Err(Transient(error.message.clone()).into()))
}

pub(super) fn is_transient(error: &anyhow::Error) -> bool {
    let lasting = [
        RpcStatusCode::INVALID_ARGUMENT,
        RpcStatusCode::UNIMPLEMENTED,
    ];
    match error.downcast_ref() {
        Some(grpcio::Error::RpcFailure(status)) => {
            !lasting.contains(&status.code()) && !status.message().contains("DiskSpaceNotEnough")
        }
        Some(_) => true,
        None => {
            error.is::<Transient>()
                || error.is::<StorageUnavailable>()
                || error
                    .downcast_ref()
                    .is_some_and(pd_client::Error::is_transient)
        }
    }
}

/// Adds the next step to the error that has ended a `job`, which is a backup or a restore.
pub(super) fn advise(job: &str, error: anyhow::Error) -> anyhow::Error {
    let is_unimplemented = matches!(
        error.downcast_ref(),
        Some(grpcio::Error::RpcFailure(status)) if status.code() == RpcStatusCode::UNIMPLEMENTED
    );

    if is_unimplemented {
        // The files of a directory pass through RPCs that are not part of kvproto.
        return error.context(format!(
            "a store does not support this {job}; it may be TiKV, for which you need BR"
        ));
    }
    error.context(format!(
        "the {job} is incomplete; run the same command within an hour to resume"
    ))
}

/// Returns a store's API version. TiKV does not register it, so its status server is asked.
fn api_version_of(store: &Store, target: &Target) -> anyhow::Result<ApiVersion> {
    let settings = settings_of(store);
    let (version, has_ttl) = match settings
        .get("storage.api-version")
        .zip(settings.get("storage.enable-ttl"))
    {
        Some((version, has_ttl)) => (version.clone(), has_ttl.clone()),
        None => {
            let config =
                Status::new(target, store.get_status_address())?.send(&Request::Get, "/config")?;
            let config: serde_json::Value =
                serde_json::from_str(&config.map_err(|it| anyhow!("{it}"))?)?;
            let storage = &config["storage"];
            (
                storage["api-version"].to_string(),
                storage["enable-ttl"].to_string(),
            )
        }
    };
    Ok(match (&version[..], &has_ttl[..]) {
        ("2", _) => ApiVersion::V2,
        (_, "true") => ApiVersion::V1ttl,
        _ => ApiVersion::V1,
    })
}

impl Session {
    pub(super) fn connect(target: &Target, style: Style) -> anyhow::Result<Session> {
        let cluster = block_on(Cluster::connect(target))?;
        let stores = block_on(cluster.stores())?;
        let api_version = stores.iter().find_map(|it| api_version_of(it, target).ok());
        let progress = Progress::begin(style)?;
        let runtime = Runtime::system("bulk", 1).context("failed to start a thread")?;
        let storages = Storages::new(
            Environment::of_process(),
            &runtime,
            progress.interrupt_flag(),
        );

        Ok(Session {
            api_version: api_version.context("no store tells its API version")?,
            cluster,
            target: target.clone(),
            style,
            runtime,
            storages,
            store_count: stores.len(),
            stop: progress.interrupt_flag(),
            progress: Mutex::new(progress),
            channels: Mutex::default(),
        })
    }

    pub(super) fn pd(&self) -> &RpcClient {
        self.cluster.pd()
    }

    pub(super) fn check_stop(&self) -> anyhow::Result<()> {
        match self.stop.load(Ordering::Relaxed) {
            true => Err(Interrupted.into()),
            false => Ok(()),
        }
    }

    pub(super) fn sleep(&self, time: Duration) {
        block_on(self.runtime.timer.sleep(time));
    }

    /// How long a step may go without progress.
    pub(super) fn stall_timeout(&self) -> Duration {
        self.target.timeout.0 * STALL_TIMEOUTS
    }

    /// Waits for the next message of a call that has no timeout of its own, up to `limit`.
    pub(super) fn wait<T>(
        &self,
        limit: Duration,
        next: impl Future<Output = grpcio::Result<T>>,
    ) -> anyhow::Result<T> {
        let (mut next, deadline) = (std::pin::pin!(next), self.runtime.clock.now() + limit);
        while self.runtime.clock.now() < deadline {
            self.check_stop()?;
            if let Ok(result) = block_on(self.runtime.timer.timeout(PAUSE_MAX, &mut next)) {
                return Ok(result?);
            }
        }
        Err(Transient(format!("no response for {limit:?}")).into())
    }

    /// Repeats `step` while it fails with transient errors.
    pub(super) fn retry<T>(
        &self,
        mut step: impl FnMut() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mut pause = PAUSE_MIN;
        let mut stall = Stall::default();

        loop {
            self.check_stop()?;
            let error = match step() {
                Err(error) if is_transient(&error) => error,
                result => return result,
            };

            let now = self.runtime.clock.now();
            match stall.record(&error, now, self.stall_timeout()) {
                Some(_) if error.is::<StorageUnavailable>() => return Err(error),
                Some(time) => {
                    let call = self.target.call();
                    bail!("no progress for {time:?}: {error:#}; see {call} status");
                }
                None if error.is::<StorageUnavailable>() => {
                    self.storages.warnings.retrying(&format!("{error:#}"));
                }
                None => {}
            }

            self.sleep(pause);
            pause = PAUSE_MAX.min(pause * 2);
        }
    }

    pub(super) fn timestamp(&self) -> anyhow::Result<TimeStamp> {
        self.retry(|| block_on(self.cluster.now()))
    }

    /// Sets or renews a GC barrier. Fails if GC may have passed `ts`.
    pub(super) fn hold_gc(&self, id: &str, ts: TimeStamp, ttl: Duration) -> anyhow::Result<()> {
        let is_held = self.retry(|| Ok(block_on(self.pd().set_gc_barrier(id, ts, ttl))?))?;
        // TiKV's PD lets a client move the GC safe point past the barriers.
        let safe_point = self.retry(|| Ok(block_on(self.pd().get_gc_safe_point())?))?;
        match is_held && safe_point <= ts {
            true => Ok(()),
            false => bail!("the GC safe point has passed the timestamp {ts}"),
        }
    }

    pub(super) fn release_gc(&self, id: &str) {
        // Otherwise the barrier expires by itself.
        let _ = block_on(
            self.pd()
                .set_gc_barrier(id, TimeStamp::zero(), Duration::ZERO),
        );
    }

    pub(super) fn channel(&self, store_id: u64) -> anyhow::Result<Channel> {
        if let Some(channel) = self.channels.lock().get(&store_id) {
            return Ok(channel.clone());
        }
        let channel = self
            .cluster
            .channel(&block_on(self.cluster.store(store_id))?.0);
        Ok(self
            .channels
            .lock()
            .entry(store_id)
            .or_insert(channel)
            .clone())
    }

    /// Runs a call to a store. After a failure the next call connects anew, without gRPC's backoff.
    pub(super) fn on_store<T>(
        &self,
        store_id: u64,
        call: impl FnOnce(Channel) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let result = call(self.channel(store_id)?);
        if result.as_ref().is_err_and(|it| it.is::<grpcio::Error>()) {
            self.channels.lock().remove(&store_id);
        }
        result.with_context(|| format!("store {store_id}"))
    }

    /// Returns the region of a key that is encoded like a region boundary.
    pub(super) fn route(&self, key: &[u8]) -> anyhow::Result<Route> {
        let found = block_on(self.pd().get_region(key.to_vec()))?.unwrap_or_default();
        match found.leader.filter(|it| it.get_id() != 0) {
            Some(leader) => Ok(Route {
                region: found.region,
                leader,
            }),
            None => Err(Transient("PD knows no leader for a region".to_owned()).into()),
        }
    }

    /// Returns the context for a request with the user key `key`.
    pub(super) fn context_for(&self, route: &Route, key: &[u8]) -> Context {
        let mut context = route.context();
        if self.api_version == ApiVersion::V2 && ApiV2::key_mode(key) != KeyMode::TiDb {
            context.set_api_version(APIVersion::V2);
        }
        context
    }

    /// Cuts a range of encoded keys at the region boundaries that PD knows.
    pub(super) fn cut_by_regions(&self, mut rest: KeyRange) -> anyhow::Result<Vec<KeyRange>> {
        let mut pieces = Vec::new();
        loop {
            let scan = || {
                self.pd()
                    .scan_regions(rest.start.clone(), rest.end.clone(), REGIONS_PER_PAGE)
            };
            let (regions, count) = (self.retry(|| Ok(block_on(scan())?))?, pieces.len());
            for end in regions.into_iter().map(|it| it.region.end_key) {
                if end > rest.start && rest.ends_after(&end) {
                    pieces.push(KeyRange::new(&rest.start, &end));
                    rest.start = end;
                }
            }
            if pieces.len() == count {
                pieces.push(rest);
                return Ok(pieces);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use grpcio::RpcStatus;

    use super::*;

    fn advice_after(code: RpcStatusCode) -> String {
        let failure = grpcio::Error::RpcFailure(RpcStatus::new(code));
        advise("backup", anyhow!(failure).context("store 1")).to_string()
    }

    #[test]
    fn store_without_the_transfer_rpcs_needs_br_and_no_retry() {
        let advice = advice_after(RpcStatusCode::UNIMPLEMENTED);
        assert!(
            advice.contains("BR") && !advice.contains("resume"),
            "{advice}"
        );
        assert!(advice_after(RpcStatusCode::UNAVAILABLE).contains("resume"));
    }
}
