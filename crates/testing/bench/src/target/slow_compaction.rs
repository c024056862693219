//! An in-process storage on RocksDB with small memtables, whose compactions are as slow as on a
//! poor disk. A few writers can outrun it on any machine.

use std::sync::Arc;
use std::time::Duration;

use api_version::ApiV1;
use concurrency_manager::ConcurrencyManager;
use engine_rocks::{CfConfig, RocksEngine};
use engine_traits::{Cf, CompactionFilter, KvEngine, Verdict};
use futures::executor::block_on;
use kv::{LocalEngine, LocalRegion};
use lock_manager::NoDetector;
use online_config::ReadableSize;
use runtime::Runtime;
use storage::{FlowControlConfig, Storage};
use tempfile::TempDir;
use tracker::TrackerHandle;
use txn_types::TimeStamp;

/// The number of values that a compaction processes in a millisecond.
const COMPACTED_VALUES_PER_MS: u32 = 4;

/// The storage with its engine and threads.
pub(crate) struct SlowCompactionStore {
    storage: Storage<LocalEngine<RocksEngine>, NoDetector, ApiV1>,
    engine: RocksEngine,
    region: LocalRegion,
    pool: yatp::Pool,
    runtime: Runtime,
    // Declared last: the engine must be closed before its directory is removed.
    _home: TempDir,
}

impl SlowCompactionStore {
    /// Creates an empty store.
    pub(crate) fn open(flow_control: FlowControlConfig) -> anyhow::Result<SlowCompactionStore> {
        let home = TempDir::with_prefix("bench-flood-")?;
        let engine = RocksEngine::open(home.path().join("db"), &small_memtables())?;
        engine.filter_compactions(Cf::Default, Arc::new(slow_filter))?;

        let runtime = Runtime::system("flood", 2)?;
        let region = LocalRegion::all_keys(2, 1, 3);
        let local = LocalEngine::new(
            engine.clone(),
            region.clone(),
            &runtime,
            kv::Config::default(),
            Arc::new(|reason: &str| panic!("the engine failed: {reason}")),
        );

        // There are no reads, so the read pool can be the command pool.
        let pool = yatp::Builder::new("commands").threads(1).build(&runtime)?;
        let config = storage::Config {
            flow_control,
            ..storage::Config::default()
        };
        let storage = Storage::new(
            local,
            NoDetector,
            ConcurrencyManager::new(TimeStamp::zero()),
            &runtime,
            pool.clone(),
            pool.clone(),
            &config,
        );

        let watched = engine.clone();
        let watch = storage
            .flow_control()
            .clone()
            .watch(move || watched.write_pressure());
        drop(runtime.spawner.spawn(watch));

        Ok(SlowCompactionStore {
            storage,
            engine,
            region,
            pool,
            runtime,
            _home: home,
        })
    }

    /// Writes a raw pair. If flow control rejects it, backs off and retries, as a client does.
    pub(crate) fn put(&self, key: Vec<u8>, value: Vec<u8>) -> anyhow::Result<()> {
        const NO_TTL: u64 = 0;

        loop {
            let ctx = self.region.context();
            let pair = (key.clone(), value.clone());
            let put =
                self.storage
                    .raw_put(ctx, String::new(), pair, NO_TTL, TrackerHandle::default());

            match block_on(put) {
                Err(storage::Error::FlowControl { backoff, .. }) => std::thread::sleep(backoff),
                outcome => return Ok(outcome?),
            }
        }
    }

    /// Returns the time for which RocksDB has stalled writes so far.
    pub(crate) fn stall_time(&self) -> Duration {
        Duration::from_micros(self.engine.stats().stall_micros)
    }
}

impl Drop for SlowCompactionStore {
    fn drop(&mut self) {
        block_on(self.storage.engine().close());
        self.pool.shutdown();
        self.runtime.shutdown();
    }
}

fn small_memtables() -> engine_rocks::Config {
    let defaultcf = CfConfig {
        write_buffer_size: ReadableSize::mb(1),
        target_file_size_base: ReadableSize::mb(1),
        max_write_buffer_number: 6,
        ..CfConfig::default()
    };

    engine_rocks::Config {
        max_background_jobs: 2,
        defaultcf,
        ..engine_rocks::Config::default()
    }
}

/// Returns a filter that keeps every value, and sleeps to limit the rate of its compaction.
fn slow_filter() -> CompactionFilter {
    let mut values = 0_u32;

    Box::new(move |_key, _value| {
        values += 1;
        if values.is_multiple_of(COMPACTED_VALUES_PER_MS) {
            std::thread::sleep(Duration::from_millis(1));
        }
        Verdict::Keep
    })
}
