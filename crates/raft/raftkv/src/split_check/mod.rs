//! The split checker: splits regions that have grown too large.
//!
//! 1. Each write adds its size to the region's [`SizeDiff`]. Only leaders whose region has grown
//!    enough are checked, so an idle store has nothing to do.
//! 2. The engine's size estimate decides whether the region is worth scanning. If regions are
//!    configured to be small, the estimate is skipped: it is unreliable there and the scan is
//!    cheap.
//! 3. The scan finds the split keys ([`split_keys`]), and the region is split as for a client's
//!    request.
//!
//! It checks one region at a time on a dedicated thread. Scanning a region of the usual size takes
//! about 1 s. The same thread deletes the staged SSTs that clients have abandoned.

mod split_keys;

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use engine_traits::{Cf, KvEngine};
use futures::StreamExt as _;
use futures::channel::{mpsc, oneshot};
use futures::future::{Either, select};
use kv::region_error;
use kvproto::metapb::Region;
use parking_lot::Mutex;
use runtime::{Shutdown, Timer};
use txn_types::Key;
use txn_types::split_keys::KEY_BYTES_MAX;

use self::split_keys::Amount;
pub(crate) use self::split_keys::round_to_boundary;
use crate::engine::{Inner, RaftEngine};
use crate::regions::RegionView;

/// Below this number of entries an estimate can be off by any factor, and a scan is cheap.
const FEW_KEYS: u64 = 100_000;
/// The counterpart of [`FEW_KEYS`] in bytes.
const FEW_BYTES: u64 = 8 << 20;

/// The thresholds for automatic splits. Part of [`Options`](crate::Options).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SplitConfig {
    /// Size in bytes of each part of a split.
    pub split_bytes: u64,
    /// Size in bytes at which a region is split.
    pub max_bytes: u64,
    /// Number of entries in each part of a split.
    pub split_keys: u64,
    /// Number of entries at which a region is split.
    pub max_keys: u64,
    /// Maximum number of new regions that one split creates.
    pub at_once: usize,
    /// Interval between split checks.
    pub interval: Duration,
    /// A region is checked when this many bytes have been written to it since its last check.
    pub diff_bytes: u64,
}

impl Default for SplitConfig {
    fn default() -> Self {
        SplitConfig {
            split_bytes: 256 << 20,
            max_bytes: 384 << 20,
            split_keys: 2_560_000,
            max_keys: 3_840_000,
            at_once: 10,
            interval: Duration::from_secs(10),
            diff_bytes: 16 << 20,
        }
    }
}

/// The size thresholds of a [`SplitConfig`].
struct Limits {
    split: Amount,
    max: Amount,
    at_once: usize,
}

impl From<&SplitConfig> for Limits {
    fn from(config: &SplitConfig) -> Self {
        Limits {
            split: Amount {
                bytes: config.split_bytes,
                keys: config.split_keys,
            },
            max: Amount {
                bytes: config.max_bytes,
                keys: config.max_keys,
            },
            at_once: config.at_once,
        }
    }
}

/// Bytes written to a region since its last split check. Clones share the counter.
#[derive(Clone, Debug)]
pub(crate) struct SizeDiff(Arc<AtomicU64>);

impl SizeDiff {
    /// Returns the counter for a region that has never been checked, which forces a check.
    pub(crate) fn unknown() -> Self {
        SizeDiff(Arc::new(AtomicU64::new(u64::MAX / 2)))
    }

    /// Records a growth of unknown size, which forces a check.
    pub(crate) fn invalidate(&self) {
        // A running check subtracts what it has seen, which must leave this much.
        let add = |bytes: u64| bytes.checked_add(1 << 40);
        let _ = self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, add);
    }

    pub(crate) fn add(&self, bytes: usize) {
        self.0.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Subtracts the `seen` bytes that a check has covered. Bytes written since then still count.
    fn checked(&self, seen: u64) {
        self.0.fetch_sub(seen, Ordering::Relaxed);
    }
}

/// A request to split a region in half.
pub(crate) struct Halve {
    pub(crate) region_id: u64,
    pub(crate) responder: oneshot::Sender<kv::Result<()>>,
}

/// The task that checks region sizes periodically and serves [`Halve`] requests.
pub(crate) struct SplitCheck<E> {
    /// A weak reference, so that the engine stops when its last user drops it.
    pub(crate) engine: Weak<Inner<E>>,
    pub(crate) config: Arc<Mutex<SplitConfig>>,
    pub(crate) halve_requests: mpsc::UnboundedReceiver<Halve>,
    pub(crate) timer: Timer,
    pub(crate) stop: Shutdown,
}

impl<E: KvEngine> SplitCheck<E> {
    /// Runs until the engine is closed.
    pub(crate) async fn run(mut self) {
        loop {
            let interval = self.config.lock().interval;
            let pause = self.timer.sleep(interval);
            let next = select(self.halve_requests.next(), pause);
            let halve_request = match select(self.stop.wait(), next).await {
                Either::Left(_) | Either::Right((Either::Left((None, _)), _)) => return,
                Either::Right((Either::Left((Some(halve_request), _)), _)) => Some(halve_request),
                Either::Right((Either::Right(_), _)) => None,
            };
            let Some(inner) = self.engine.upgrade() else {
                return;
            };
            let engine = RaftEngine { inner };
            let work = pin!(async {
                match halve_request {
                    Some(Halve {
                        region_id,
                        responder,
                    }) => {
                        // The caller may have dropped its receiver.
                        let _ = responder.send(self.halve(&engine, region_id).await);
                    }
                    None => {
                        engine.sweep_staged_ssts();
                        self.check_all(&engine).await;
                    }
                }
            });
            // PD may be unavailable, and waiting for it must not block shutdown.
            if let Either::Left(_) = select(self.stop.wait(), work).await {
                return;
            }
        }
    }

    async fn check_all(&self, engine: &RaftEngine<E>) {
        let config = *self.config.lock();
        if *engine.inner.splits_paused_until.lock() > Some(engine.inner.clock.now()) {
            return;
        }
        let has_grown = |it: &RegionView| it.leads && it.size_diff.bytes() >= config.diff_bytes;
        for view in engine.inner.regions.matching(has_grown) {
            let size_diff = view.size_diff.bytes();
            if self.stop.is_triggered() {
                return;
            }
            let region_id = view.region().get_id();
            match self.check_region(engine, &view, &config).await {
                Ok(()) => view.size_diff.checked(size_diff),
                // The region has changed meanwhile, or PD is unavailable. The next check retries.
                Err(error) => {
                    tracing::debug!(region_id, %error, "failed to split region")
                }
            }
        }
    }

    async fn check_region(
        &self,
        engine: &RaftEngine<E>,
        view: &RegionView,
        config: &SplitConfig,
    ) -> kv::Result<()> {
        let limits = Limits::from(config);
        let kv = engine.kv_engine();
        let are_small = limits.max.keys < FEW_KEYS || limits.max.bytes < FEW_BYTES;
        if !are_small && !estimate(kv, view.region()).reaches(limits.max) {
            return Ok(());
        }
        let stop = || self.stop.is_triggered();
        let keys = split_keys::by_limits(kv, view.region(), &limits, &stop)?;
        if keys.is_empty() || stop() {
            return Ok(());
        }
        split(engine, view, keys).await
    }

    async fn halve(&self, engine: &RaftEngine<E>, region_id: u64) -> kv::Result<()> {
        let regions = &engine.inner.regions;
        let view = regions.get(region_id).filter(|view| view.leads);
        let view = view.ok_or_else(|| region_error::region_not_found(region_id))?;
        let stop = || self.stop.is_triggered();
        match split_keys::middle(engine.kv_engine(), view.region(), &stop)? {
            Some(key) if !stop() => split(engine, &view, vec![key]).await,
            // A region with fewer than two keys cannot be split.
            _ => Ok(()),
        }
    }
}

async fn split<E: KvEngine>(
    engine: &RaftEngine<E>,
    view: &RegionView,
    keys: Vec<Vec<u8>>,
) -> kv::Result<()> {
    let region_id = view.region().get_id();
    tracing::info!(region_id, parts = keys.len() + 1, "splitting region");
    let keys = keys.into_iter().map(Key::from_encoded).collect();

    // These keys are stored, so they passed `storage.max-key-size` when they were written. If that
    // has been lowered since, their region must still be able to split.
    let split = engine.split_at(view.context(), keys, KEY_BYTES_MAX);
    split.await.map(drop)
}

fn estimate(engine: &impl KvEngine, region: &Region) -> Amount {
    let lower = keys::data_key(region.get_start_key());
    let upper = keys::data_end_key(region.get_end_key());
    let mut amount = Amount::default();
    for cf in [Cf::Default, Cf::Write] {
        amount.bytes += engine
            .approximate_data_size(cf, &lower, &upper)
            .unwrap_or(0);
    }
    amount.keys = engine
        .approximate_keys(Cf::Write, &lower, &upper)
        .unwrap_or(0);
    amount
}
