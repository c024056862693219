//! `Storage` on the replicated engine and RocksDB, read by the threads of this process.
//!
//! It has one replica of 12 regions, whose values of 1 KB are in the block cache. Every thread
//! reads from all of them.

use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use api_version::ApiV1;
use concurrency_manager::ConcurrencyManager;
use engine_rocks::RocksEngine;
use engine_traits::{Cf, KvEngine as _, WriteBatch as _, WriteOptions};
use futures::executor::block_on;
use futures::future::{BoxFuture, FutureExt as _, ready};
use kv::LocalRegion;
use kvproto::kvrpcpb::Context;
use kvproto::metapb::Region;
use kvproto::raft_serverpb::RaftMessage;
use lock_manager::NoDetector;
use raft_log_engine::MemoryLog;
use raftkv::{Inbox, RaftEngine, SplitConfig, SplitId, SplitIds, Start, Transport};
use raftstore::{SnapshotFiles, states};
use runtime::Runtime;
use storage::Storage;
use tempfile::TempDir;
use tracker::{RequestInfo, TrackerHandle};
use txn_types::{Key, TimeStamp, Write, WriteType};

use crate::random::Random;

const STORE_ID: u64 = 1;
const REGIONS: u64 = 12;
const KEYS_PER_REGION: u64 = 1_250;
const VALUE_BYTES: usize = 1_000;

const START_TS: TimeStamp = TimeStamp::new(10);
const COMMIT_TS: TimeStamp = TimeStamp::new(20);

/// The gets between two looks at the clock.
const GETS_PER_STEP: u64 = 256;

/// Reads lines with a number of threads and of milliseconds from the standard input, and prints the
/// gets per second of each.
pub fn serve_cached_gets() -> anyhow::Result<()> {
    let home = TempDir::with_prefix("bench-gets-")?;
    let runtime = Runtime::system("gets", 1)?;
    let store = CachedStore::open(home.path(), &runtime)?;

    for line in io::stdin().lines() {
        let line = line?;
        let (threads, millis) = line.split_once(' ').context("two numbers are needed")?;

        let rate = store.read_on(threads.parse()?, Duration::from_millis(millis.parse()?))?;
        writeln!(io::stdout(), "{rate}")?;
    }

    block_on(store.storage.engine().close());
    runtime.shutdown();
    Ok(())
}

struct CachedStore {
    storage: Storage<RaftEngine<RocksEngine>, NoDetector, ApiV1>,
    /// Those of the regions, in key order.
    contexts: Vec<Context>,
}

impl CachedStore {
    fn open(home: &Path, runtime: &Runtime) -> anyhow::Result<CachedStore> {
        let engine = RocksEngine::open(home.join("db"), &engine_rocks::Config::default())?;
        let contexts = (0..REGIONS).map(|index| write_region(&engine, index));
        let contexts = contexts.collect::<anyhow::Result<_>>()?;
        engine.flush(&Cf::ALL)?;

        let start = Start {
            store_id: STORE_ID,
            engine,
            log: MemoryLog::default(),
            config: raftstore::Config::default(),
            max_pending_bytes: 1 << 20,
            inbox: Inbox::new(1 << 20),
            transport: Arc::new(NoCluster),
            split_ids: Arc::new(NoCluster),
            split: SplitConfig::default(),
            snapshots: home.join("snapshots"),
            on_fatal: Arc::new(|reason: &str| panic!("{reason}")),
        };
        let storage = Storage::new(
            RaftEngine::start(start, runtime)?,
            NoDetector,
            ConcurrencyManager::new(COMMIT_TS),
            runtime,
            yatp::Builder::new("read").threads(1).build(runtime)?,
            yatp::Builder::new("sched").threads(1).build(runtime)?,
            &storage::Config::default(),
        );
        Ok(CachedStore { storage, contexts })
    }

    /// Returns the gets per second of all threads together.
    fn read_on(&self, threads: u64, window: Duration) -> anyhow::Result<f64> {
        std::thread::scope(|scope| {
            let spawn = |seed| scope.spawn(move || self.read(Random::new(seed), window));
            let readers: Vec<_> = (1..=threads).map(spawn).collect();

            let rates = readers
                .into_iter()
                .map(|reader| reader.join().ok().context("a reader has panicked")?);
            rates.sum()
        })
    }

    fn read(&self, mut random: Random, window: Duration) -> anyhow::Result<f64> {
        let began = Instant::now();

        let mut gets = 0;
        while began.elapsed() < window {
            for _ in 0..GETS_PER_STEP {
                self.get(random.below(REGIONS * KEYS_PER_REGION))?;
            }
            gets += GETS_PER_STEP;
        }
        Ok(gets as f64 / began.elapsed().as_secs_f64())
    }

    fn get(&self, number: u64) -> anyhow::Result<()> {
        let context = self.contexts[(number / KEYS_PER_REGION) as usize].clone();
        let tracker = TrackerHandle::begin(RequestInfo::default(), 0);

        let found = block_on(
            self.storage
                .get(context, key_of(number), COMMIT_TS, false, tracker),
        )?;
        ensure!(
            found.is_some_and(|entry| entry.value.len() == VALUE_BYTES),
            "key {number} has lost its value"
        );
        Ok(())
    }
}

fn key_of(number: u64) -> Key {
    Key::from_raw(&number.to_be_bytes())
}

/// Writes the state and the committed values of a region, and returns the context for it.
fn write_region(engine: &RocksEngine, index: u64) -> anyhow::Result<Context> {
    let numbers = index * KEYS_PER_REGION..(index + 1) * KEYS_PER_REGION;
    let region_id = 2 + 2 * index;

    let mut local = LocalRegion::all_keys(region_id, STORE_ID, region_id + 1);
    local
        .region
        .set_start_key(key_of(numbers.start).into_encoded());
    local.region.set_end_key(key_of(numbers.end).into_encoded());

    let mut batch = engine.write_batch();
    states::put_new_region(&mut batch, &local.region)?;

    let record = Write::new(WriteType::Put, START_TS, None).to_bytes();
    for number in numbers {
        let stored_key = |ts| keys::data_key(key_of(number).append_ts(ts).as_encoded());

        batch.put(
            Cf::Default,
            &stored_key(START_TS),
            &Random::new(number).bytes(VALUE_BYTES),
        );
        batch.put(Cf::Write, &stored_key(COMMIT_TS), &record);
    }

    engine.write(batch, &WriteOptions::default())?;
    Ok(local.context())
}

/// There are no other stores to send to, and no PD to allocate ids.
struct NoCluster;

impl Transport for NoCluster {
    fn send(&self, _: Vec<RaftMessage>) {}

    fn send_snapshot(&self, _: RaftMessage, _: SnapshotFiles) {}
}

impl SplitIds for NoCluster {
    fn allocate(&self, _: &Region, _: usize) -> BoxFuture<'static, kv::Result<Vec<SplitId>>> {
        ready(Err(kv::Error::Closed)).boxed()
    }
}
