//! When a database collects its obsolete versions.
//!
//! The [`Collector`] runs in the background, as in a server. A program that runs only briefly would
//! never let it complete a pass. So an open runs a pass itself if the data has doubled since the
//! last complete one. That costs a constant share of the work of the writes.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use concurrency_manager::SafePoint;
use engine_traits::{Cf, KvEngine};
use gc::{Collector, Data, Pass, Settings};
use runtime::{Runtime, ShutdownTrigger, shutdown_pair};
use txn_types::TimeStamp;

use crate::failure::Failure;
use crate::oracle::Oracle;
use crate::records::Record;
use crate::store::REGION_ID;
use crate::{Error, Result};

const VERSIONED_CFS: [Cf; 2] = [Cf::Write, Cf::Default];
/// A smaller change of the size is worth neither a pass at open nor a new record.
const SIZE_CHANGE_BYTES_MIN: u64 = 4 << 20;
const STEP_KEYS: usize = 4096;

/// Starts GC. No snapshot may exist yet. `published` is the safe point that readers check.
pub(crate) fn start(
    engine: impl KvEngine,
    oracle: Arc<Oracle>,
    published: SafePoint,
    failure: Failure,
    runtime: &Runtime,
) -> ShutdownTrigger {
    // The data that GC cannot reach, or has no space to compact, should still open.
    if let Err(error) = collect_if_doubled(&engine, oracle.safe_point(), &failure) {
        tracing::error!(%error, "failed to collect garbage");
    }

    let settings = Settings::new(&gc::Config::default());
    let data = (REGION_ID, [Data::Transactions].as_slice());
    let collector = Collector::new(engine.clone(), published, settings, data, runtime);

    // The collector polls at its start, and then only between passes.
    let has_polled = AtomicBool::new(false);
    let poll_safe_point = move || {
        if has_polled.swap(true, Ordering::Relaxed)
            && let Err(error) = record_size(&engine, &failure)
        {
            tracing::warn!(%error, "failed to record the size of the data");
        }

        std::future::ready(Ok::<_, Infallible>(oracle.safe_point()))
    };

    let (trigger, stop) = shutdown_pair();
    let run = collector.run(poll_safe_point, stop);
    drop(runtime.spawner.spawn_dedicated("gc-worker", run));
    trigger
}

fn collect_if_doubled(
    engine: &impl KvEngine,
    safe_point: TimeStamp,
    failure: &Failure,
) -> Result<()> {
    let collected_size = Record::CollectedSize.read(engine)?.unwrap_or(0);
    if data_size(engine)? < 2 * collected_size + SIZE_CHANGE_BYTES_MIN {
        return Ok(());
    }

    run_pass(engine, safe_point).map_err(Error::of_engine)?;
    record_size(engine, failure)
}

/// Runs a whole pass without pauses.
fn run_pass(engine: &impl KvEngine, safe_point: TimeStamp) -> engine_traits::Result<()> {
    // Only raw values expire.
    let now_secs = 0;
    let mut pass = Pass::new(engine.clone(), Data::Transactions, safe_point, now_secs);
    while !pass.step(STEP_KEYS)?.is_done {}

    if pass.totals().removed > 0 {
        for cf in VERSIONED_CFS {
            engine.compact_range(cf, None, None)?;
        }
    }
    Ok(())
}

fn record_size(engine: &impl KvEngine, failure: &Failure) -> Result<()> {
    let recorded_size = Record::CollectedSize.read(engine)?.unwrap_or(0);
    let size = data_size(engine)?;

    if size.abs_diff(recorded_size) < SIZE_CHANGE_BYTES_MIN {
        return Ok(());
    }
    Record::CollectedSize.write(engine, size, failure)
}

fn data_size(engine: &impl KvEngine) -> Result<u64> {
    let size_of_cf = |cf| {
        let size = engine.approximate_size(cf, keys::DATA_MIN_KEY, keys::DATA_MAX_KEY);
        size.map_err(Error::of_engine)
    };

    VERSIONED_CFS.into_iter().map(size_of_cf).sum()
}
