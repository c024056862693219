//! The state of a store's imports, the admission of their calls, and the checks before an ingest.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use api_version::{ApiV2, ApiVersion, KeyMode, KvFormat as _};
use engine_traits::{CfPressure, KvEngine};
use external_storage::{Opener, Policy, RateLimiter};
use kv::{DiskStatus, region_error};
use kvproto::errorpb;
use kvproto::import_sstpb::{SSTMeta, SetDownloadSpeedLimitRequest};
use kvproto::kvrpcpb::Context;
use parking_lot::Mutex;
use raftkv::RaftEngine;
use raftstore::{SstId, StagedSsts};
use resource_control::{BackgroundLimits, Throttle};
use runtime::{Instant, Runtime, Shutdown};
use tokio::sync::Semaphore;
use txn_types::KeyRange;

use crate::error::{Error, Result};
use crate::sst_builder::Target;

/// Calls beyond this many are rejected. They cannot wait: a client writes to all replicas in turn,
/// so two clients could wait for each other.
const STREAMS_MAX: usize = 128;
/// Import mode ends this long after the last request for it.
const IMPORT_MODE_TIME: Duration = Duration::from_secs(600);
/// The longest suspension or speed limit that a request can ask for.
pub(crate) const SETTING_TIME_MAX: Duration = Duration::from_secs(6 * 3600);
/// After a split, staging waits this many pauses for the replica of the new region.
const CATCH_UP_PAUSES: usize = 50;
const CATCH_UP_PAUSE: Duration = Duration::from_millis(20);

/// Keeps range deletions out of a region until it is dropped.
pub type IngestGuard = Box<dyn Send>;

/// The arguments of [`Importer::new`].
pub struct ImporterParts<E: KvEngine> {
    /// The store's regions.
    pub engine: RaftEngine<E>,
    /// The directory with which `engine` was started.
    pub staged: Arc<StagedSsts>,
    /// The API version of the store.
    pub api_version: ApiVersion,
    /// The storages from which the store may download.
    pub policy: Policy,
    /// Runs before a file is staged. An error rejects the file.
    pub before_staging: Arc<dyn Fn() -> std::result::Result<(), String> + Send + Sync>,
    /// Runs with the region id before each ingest or `Apply`. It returns a guard that is kept
    /// until that write has a result, or `None` while a range deletion is in flight in the region.
    pub admit_ingest: Box<dyn Fn(u64) -> Option<IngestGuard> + Send + Sync>,
    /// The number of downloads and scans for duplicates that run at once. Further ones wait.
    pub threads: usize,
    /// The limits for the writes and downloads of background jobs.
    pub background_limits: BackgroundLimits,
    /// Ends the waits for an unavailable storage.
    pub shutdown: Shutdown,
    /// Threads and timers.
    pub runtime: Runtime,
}

/// The import side of a store. Clones share their state.
#[derive(Clone)]
pub struct Importer<E: KvEngine>(pub(crate) Arc<Shared<E>>);

pub(crate) struct Shared<E: KvEngine> {
    pub(crate) parts: ImporterParts<E>,
    pub(crate) streams: Semaphore,
    pub(crate) downloads: Semaphore,
    verifications: Semaphore,
    limiter: RateLimiter,
    storages: Opener,
    /// The download speed limit of each task, and when it ends.
    speed_limits: Mutex<BTreeMap<String, (u64, Option<Instant>)>>,
    suspended_until: Mutex<Option<Instant>>,
    /// The number of proposed ingests.
    ingesting: AtomicU64,
}

impl<E: KvEngine> Importer<E> {
    /// Creates an importer, which starts no thread until it is called.
    pub fn new(parts: ImporterParts<E>) -> Self {
        let threads = parts.threads;

        Importer(Arc::new(Shared {
            limiter: RateLimiter::new(&parts.runtime),
            storages: Opener::of_store(&parts.runtime, parts.shutdown.clone()),
            parts,
            streams: Semaphore::new(STREAMS_MAX),
            downloads: Semaphore::new(threads),
            verifications: Semaphore::new(threads),
            speed_limits: Mutex::default(),
            suspended_until: Mutex::default(),
            ingesting: AtomicU64::new(0),
        }))
    }

    pub(crate) fn storages(&self) -> &Opener {
        &self.0.storages
    }

    pub(crate) fn throttle(&self, ctx: &Context) -> Throttle {
        self.0.parts.background_limits.throttle(ctx)
    }

    /// Runs blocking work on a thread of its own.
    pub(crate) async fn on_thread<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let thread = self
            .0
            .parts
            .runtime
            .spawner
            .spawn_dedicated("sst-import", work);
        thread
            .await
            .map_err(|error| Error::Ended(error.to_string()))?
    }

    fn now(&self) -> Instant {
        self.0.parts.runtime.clock.now()
    }

    pub(crate) fn check_disk(&self) -> Result<()> {
        match self.0.parts.engine.disk_status() {
            DiskStatus::Normal => Ok(()),
            _ => Err(Error::DiskFull),
        }
    }

    /// Admits the staging of a file for the region and epoch of `meta`.
    pub(crate) async fn admit(&self, meta: &SSTMeta) -> Result<Target<E>> {
        let parts = &self.0.parts;
        self.check_disk()?;
        let (region_id, wanted) = (meta.get_region_id(), meta.get_region_epoch());
        let mut error = Error::TooOld(region_id);
        for _ in 0..CATCH_UP_PAUSES {
            if let Some(region) = parts.engine.region(region_id) {
                let found = region.get_region_epoch();
                if found.conf_ver > wanted.conf_ver || found.version > wanted.version {
                    return Err(Error::TooOld(region_id));
                }
                let is_same = (found.conf_ver, found.version) == (wanted.conf_ver, wanted.version);
                if is_same && !region.get_peers().is_empty() {
                    let range = KeyRange::new(region.get_start_key(), region.get_end_key());
                    return self.target(meta, range);
                }
                error = Error::TooNew(region_id);
            }
            parts.runtime.timer.sleep(CATCH_UP_PAUSE).await;
        }
        Err(error)
    }

    /// Like [`Importer::admit`], but also admits an epoch that the region has left.
    ///
    /// BR repeats a failed Download unchanged for 30 s. It looks the region up again as soon as
    /// Ingest fails, which it does for a file of an old epoch.
    pub(crate) async fn admit_download(&self, meta: &SSTMeta) -> Result<Target<E>> {
        match self.admit(meta).await {
            Err(Error::TooOld(_)) if self.has_left_epoch(meta) => {
                // The range of that epoch is unknown, and the file can never be ingested.
                self.target(meta, KeyRange::new(b"", b""))
            }
            admitted => admitted,
        }
    }

    /// Returns whether this store's replica, or its tombstone, has a newer epoch than `meta`.
    fn has_left_epoch(&self, meta: &SSTMeta) -> bool {
        let engine = self.0.parts.engine.kv_engine();
        let Ok(Some(state)) = raftstore::states::region_state(engine, meta.get_region_id()) else {
            return false;
        };

        let current = state.get_region().get_region_epoch();
        let requested = meta.get_region_epoch();
        current.conf_ver > requested.conf_ver || current.version > requested.version
    }

    fn target(&self, meta: &SSTMeta, region: KeyRange) -> Result<Target<E>> {
        let parts = &self.0.parts;
        (parts.before_staging)().map_err(|reason| Error::Io(std::io::Error::other(reason)))?;

        Ok(Target {
            engine: parts.engine.kv_engine().clone(),
            staged: parts.staged.clone(),
            api_version: parts.api_version,
            region,
            meta: meta.clone(),
        })
    }

    /// Starts or ends import mode, in which regions are not split by size.
    pub(crate) fn set_import_mode(&self, is_on: bool) {
        let until = is_on.then(|| self.now() + IMPORT_MODE_TIME);
        self.0.parts.engine.pause_split_checks(until);
    }

    /// Rejects ingests for `time`. Returns whether they were suspended before.
    pub(crate) fn suspend(&self, time: Duration) -> bool {
        let now = self.now();
        self.0.suspended_until.lock().replace(now + time) > Some(now)
    }

    pub(crate) fn set_speed_limit(&self, mut request: SetDownloadSpeedLimitRequest) {
        let (mut limits, now) = (self.0.speed_limits.lock(), self.now());
        let ttl = Some(request.get_ttl_seconds()).filter(|it| *it > 0);
        let end = ttl.map(|it| now + Duration::from_secs(it).min(SETTING_TIME_MAX));
        limits.insert(request.take_task_id(), (request.get_speed_limit(), end));
        limits.retain(|_, (limit, end)| *limit > 0 && end.is_none_or(|end| end > now));
    }

    /// Waits as the lowest speed limit demands.
    pub(crate) async fn pace_download(&self, bytes: usize) {
        let now = self.now();
        let limit = {
            let limits = self.0.speed_limits.lock();
            let live = limits
                .values()
                .filter(|(_, end)| end.is_none_or(|end| end > now));
            live.map(|(limit, _)| *limit).min()
        };
        self.0.limiter.consume(bytes, limit.unwrap_or(0)).await;
    }

    /// Returns the error that makes a client repeat its ingest later, if there is a reason.
    fn backpressure(&self, ingesting: u64) -> Option<errorpb::Error> {
        let now = self.now();
        if let Some(until) = self.0.suspended_until.lock().filter(|it| *it > now) {
            let mut error = region_error::server_is_busy("imports are suspended");
            error
                .mut_server_is_busy()
                .set_backoff_ms((until - now).as_millis() as u64);
            return Some(error);
        }
        // An ingest may add a file to level 0. At the engine's limit that would stall all writes.
        let is_behind =
            |cf: &CfPressure| (cf.backlog.level0_files + ingesting) * 2 > cf.limit.level0_files;
        let pressure = self.0.parts.engine.kv_engine().write_pressure()?;
        let reason = "too many SSTs wait for compaction";
        pressure
            .cfs
            .iter()
            .any(is_behind)
            .then(|| region_error::server_is_busy(reason))
    }

    /// Fails if this store's copy of a file is corrupt. Once the entry is committed, some replica
    /// must be able to apply it. Returns the range of the keys in the files.
    async fn verify_staged(&self, ssts: &[SSTMeta]) -> Result<Option<KeyRange>> {
        // The proposal rejects a malformed description.
        let ids: Vec<_> = ssts.iter().filter_map(|sst| SstId::of(sst).ok()).collect();
        if ids.is_empty() {
            return Ok(None);
        }

        let staged = self.0.parts.staged.clone();
        let engine = self.0.parts.engine.kv_engine().clone();
        let _permit = self.0.verifications.acquire().await;
        let bounds = self
            .on_thread(async move { Ok(staged.verify(&engine, &ids)?) })
            .await?;

        Ok(bounds.map(|(first, last)| KeyRange::new(&first, &[last, vec![0]].concat())))
    }

    /// Ingests staged files. Returns the region error, if there is one.
    pub(crate) async fn propose_ingest(
        &self,
        ctx: Context,
        ssts: Vec<SSTMeta>,
    ) -> Result<Option<errorpb::Error>> {
        let parts = &self.0.parts;
        ssts.iter()
            .try_for_each(|sst| check_api_version(parts.api_version, sst))?;

        // A client that meets backpressure repeats its request, which should stay cheap.
        if let Some(error) = self.backpressure(self.0.ingesting.load(Ordering::Relaxed)) {
            return Ok(Some(error));
        }
        let keys = self.verify_staged(&ssts).await?;

        let Some(_guard) = (parts.admit_ingest)(ctx.get_region_id()) else {
            let reason = "a range deletion is in progress";
            return Ok(Some(region_error::server_is_busy(reason)));
        };

        // Clients probe for backpressure with an empty request, which has no context.
        let rejected = self.backpressure(self.0.ingesting.fetch_add(1, Ordering::Relaxed));
        let ingested = match rejected {
            Some(error) => Err(error.into()),
            None => parts.engine.ingest(ctx, ssts, keys).await,
        };
        self.0.ingesting.fetch_sub(1, Ordering::Relaxed);
        match ingested {
            Ok(()) => Ok(None),
            Err(error) => match error.region_error() {
                Some(error) => Ok(Some(error.clone())),
                None => Err(Error::Ended(error.to_string())),
            },
        }
    }
}

/// Only the keys of TiDB are stored alike under all API versions.
fn check_api_version(store: ApiVersion, sst: &SSTMeta) -> Result<()> {
    let (start, end) = (sst.get_range().get_start(), sst.get_range().get_end());
    let is_tidb = ApiV2::key_mode(start) == KeyMode::TiDb && start.first() == end.first();
    let file = ApiVersion::from(sst.get_api_version());
    let fits = match (file, store) {
        (ApiVersion::V1, ApiVersion::V1ttl) => true,
        (ApiVersion::V1ttl, ApiVersion::V1) => false,
        _ => file == store || is_tidb,
    };
    match fits {
        true => Ok(()),
        false => Err(Error::Invalid(format!(
            "an SST of API {file:?} does not fit a store of API {store:?}"
        ))),
    }
}
