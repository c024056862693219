//! Connects the node's garbage collection (GC) to PD's safe point and to the engine.
//!
//! The node fetches the safe point before it serves, and does not start without it: after a restart
//! no read may go below a safe point that was already collected. In API V2, where keys carry their
//! keyspace, a keyspace with its own safe point uses only that one.
//!
//! A store with expiring raw values (API V1TTL) has no MVCC versions. There this module reclaims
//! the space of expired values instead.
//!
//! The polling interval and the rate limit are settings of `gc::Config`.
//!
//! Must never: collect at a safe point that did not come from PD.

mod blob_gc;

use std::sync::Arc;
use std::time::Duration;

use api_version::{ApiVersion, KvFormat};
use concurrency_manager::{ConcurrencyManager, SafePoint, SafePoints};
use engine_traits::{Cf, CompactionFilterFactory, KvEngine, Verdict};
use futures::future::join;
use gc::{Collector, Data, Expirer, Settings};
use kvproto::pdpb;
use node_config::ConfigController;
use pd_client::PdClient;
use raftkv::RaftEngine;
use runtime::Clock;
use txn_types::TimeStamp;

use crate::context::StoreContext;
use crate::shutdown::ShutdownPhase;

/// How long a shutdown waits for a GC step or a compaction in progress.
const END_MAX: Duration = Duration::from_secs(10);

/// The keyspace id under which PD reports the safe point of all data without a keyspace-level one.
const NO_KEYSPACE: u32 = u32::MAX;

/// Fetches the current safe points for data in `format` and publishes them to readers.
pub async fn load_safe_point(
    pd: &dyn PdClient,
    concurrency: &ConcurrencyManager,
    format: ApiVersion,
) -> pd_client::Result<()> {
    let points = safe_points(pd, format).await?;
    concurrency.safe_point().advance_to(&points);
    Ok(())
}

/// Fetches the safe points for data in `format` from PD.
async fn safe_points(pd: &dyn PdClient, format: ApiVersion) -> pd_client::Result<SafePoints> {
    // In the other API versions keys belong to no keyspace, whatever their prefix.
    if matches!(format, ApiVersion::V2 | ApiVersion::V3) {
        match pd.get_gc_states().await {
            Ok(states) => return by_keyspace(&states),
            // A PD without this RPC has no keyspace-level safe points.
            Err(pd_client::Error::Unimplemented { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(pd.get_gc_safe_point().await?.into())
}

fn by_keyspace(states: &[pdpb::GCState]) -> pd_client::Result<SafePoints> {
    let keyspace_safe_point = |state: &pdpb::GCState| {
        let id = state.get_keyspace_scope().get_keyspace_id();
        (id, TimeStamp::from(state.get_gc_safe_point()))
    };
    let common = states
        .iter()
        .map(keyspace_safe_point)
        .find(|(id, _)| *id == NO_KEYSPACE);
    let Some((_, common)) = common else {
        return Err(pd_client::Error::BadResponse {
            method: "GetAllKeyspacesGCStates",
            detail: "the safe point for data without keyspace-level GC is missing".to_owned(),
        });
    };
    let own = states
        .iter()
        .filter(|state| state.get_is_keyspace_level_gc());
    Ok(SafePoints::new(common, own.map(keyspace_safe_point)))
}

/// Starts GC on the data of `store`, which has API version `F`.
pub fn start_gc<E: KvEngine, F: KvFormat>(store: &StoreContext<'_, E>) -> kv::Result<()> {
    let runtime = &store.node.runtime;
    let settings = follow_settings(&store.node.controller);
    let safe_point = store.concurrency.safe_point().clone();
    filter_compactions::<E, F>(&settings, &store.regions, &safe_point, &runtime.clock)?;

    let stop = store.node.shutdown.signal(ShutdownPhase::StopLocalWriters);
    let blob_gc = blob_gc::run(store.regions.clone(), runtime.timer.clone(), stop.clone());
    let blob_gc = runtime.spawner.spawn_dedicated("blob-gc", blob_gc);

    let engine = store.regions.kv_engine().clone();
    let worker = if let Some(kinds) = data::<F>() {
        let data = (store.identity.region.get_id(), kinds);
        let regions = store.regions.clone();
        let collector = Collector::new(engine, safe_point, settings, data, runtime)
            .with_staged_ranges(Arc::new(move || regions.staged_ranges()));

        let pd = store.dyn_pd();
        let format = store.config.storage.format();
        let source = move || {
            let pd = pd.clone();
            async move { safe_points(pd.as_ref(), format).await }
        };

        let rounds = collector.run_by_keyspace(source, stop);
        runtime.spawner.spawn_dedicated("gc-worker", rounds)
    } else {
        let interval = store.config.storage.ttl_check_poll_interval.0;
        let rounds = Expirer::<_, F>::new(engine, settings, interval, runtime).run(stop);
        runtime.spawner.spawn_dedicated("ttl-checker", rounds)
    };

    let timer = runtime.timer.clone();
    let release_engine = async move {
        if timer.timeout(END_MAX, join(worker, blob_gc)).await.is_err() {
            tracing::warn!("timed out waiting for garbage collection to stop");
        }
    };
    let shutdown = &store.node.shutdown;
    shutdown.on(ShutdownPhase::StopLocalWriters, release_engine);
    Ok(())
}

/// Returns the settings of `[gc]`, which follow online changes.
fn follow_settings(controller: &ConfigController) -> Settings {
    let config = controller.config();
    let settings = Settings::new(&config.gc.collector);
    settings.set_paused(config.gc.is_paused());

    let changed = settings.clone();
    controller.subscribe_prefix("gc.", move |config| {
        changed.set(&config.gc.collector);
        changed.set_paused(config.gc.is_paused());
    });
    settings
}

/// Installs compaction filters that drop expired values and, if enabled, obsolete MVCC versions.
/// The data must have API version `F`.
fn filter_compactions<E: KvEngine, F: KvFormat>(
    settings: &Settings,
    regions: &RaftEngine<E>,
    safe_point: &SafePoint,
    clock: &Clock,
) -> kv::Result<()> {
    if serves_transactions::<F>() {
        let keep_all: CompactionFilterFactory = Arc::new(|| Box::new(|_, _| Verdict::Keep));
        let filter = if_enabled(settings, gc::write_filter(safe_point.clone()), keep_all);
        regions.filter_compactions(Cf::Write, filter)?;
    }

    if let Some(mut filter) = storage::expiry_filter::<F>(clock) {
        if F::HAS_VERSIONS {
            filter = up_to_safe_point(safe_point.clone(), filter);

            let with_gc = gc::raw_filter(safe_point.clone(), filter.clone());
            filter = if_enabled(settings, with_gc, filter);
        }
        regions.filter_compactions(Cf::Default, filter)?;
    }
    Ok(())
}

/// Hides the versions above the safe point from `filter`. A watch or a log may still read them.
fn up_to_safe_point(
    safe_point: SafePoint,
    filter: CompactionFilterFactory,
) -> CompactionFilterFactory {
    Arc::new(move || {
        let points = safe_point.points();
        let mut filter = filter();

        Box::new(move |key, stored| {
            let (_, safe_point) = points.of(key);

            match txn_types::Key::decode_ts_from(key) {
                Ok(ts) if ts <= safe_point => filter(key, stored),
                _ => Verdict::Keep,
            }
        })
    })
}

/// Selects a filter at the start of each compaction, by `gc.enable-compaction-filter`.
fn if_enabled(
    settings: &Settings,
    enabled: CompactionFilterFactory,
    disabled: CompactionFilterFactory,
) -> CompactionFilterFactory {
    let settings = settings.clone();

    Arc::new(move || match settings.filters_compactions() {
        true => enabled(),
        false => disabled(),
    })
}

/// A V1TTL store serves no transactions: its column families hold arbitrary client data.
fn serves_transactions<F: KvFormat>() -> bool {
    !F::IS_TTL_ENABLED || F::HAS_VERSIONS
}

/// Returns the kinds of data that the collector scans; `None` if there are no MVCC versions.
fn data<F: KvFormat>() -> Option<&'static [Data]> {
    match (serves_transactions::<F>(), F::HAS_VERSIONS) {
        (true, true) => Some(&[Data::Transactions, Data::RawVersions]),
        (true, false) => Some(&[Data::Transactions]),
        (false, _) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_compaction_follows_the_current_setting() {
        let always = |verdict: fn() -> Verdict| -> CompactionFilterFactory {
            Arc::new(move || Box::new(move |_, _| verdict()))
        };
        let mut config = gc::Config::default();
        let settings = Settings::new(&config);
        let factory = if_enabled(
            &settings,
            always(|| Verdict::Remove),
            always(|| Verdict::Keep),
        );
        assert_eq!(factory()(b"key", b"value"), Verdict::Remove);

        config.enable_compaction_filter = false;
        settings.set(&config);
        assert_eq!(factory()(b"key", b"value"), Verdict::Keep);
    }

    #[test]
    fn keyspace_level_safe_points_are_kept_separate() {
        let state = |id, is_own, ts| {
            let mut state = pdpb::GCState::default();
            state.mut_keyspace_scope().set_keyspace_id(id);
            state.set_is_keyspace_level_gc(is_own);
            state.set_gc_safe_point(ts);
            state
        };
        let states = [
            state(0, false, 0),
            state(7, true, 3),
            state(NO_KEYSPACE, false, 9),
        ];
        let ts = TimeStamp::new;
        let points = by_keyspace(&states).unwrap();
        assert_eq!(points, SafePoints::new(ts(9), [(7, ts(3))]));
        assert!(by_keyspace(&states[..2]).is_err());
    }
}
