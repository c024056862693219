//! Reads all data of the store slowly, to find damage before a second replica has it too.
//!
//! The scrub only reads. The engine verifies the checksums and records a damaged file, and the
//! store then heals as after a client's read.
//!
//! It goes region by region, and starts at a random one. So a server that restarts more often than
//! a pass takes still gets to all its data, without storing a position.

use std::any::Any;
use std::time::Duration;

use engine_rocks::{LiveFile, RocksEngine};
use engine_traits::{Cf, EngineIterator as _, EngineRange, IterOptions, KvEngine};
use futures::FutureExt as _;
use kvproto::metapb::Region;
use kvproto::raft_serverpb::PeerState;
use runtime::Runtime;

use crate::context::StoreContext;
use crate::metrics;
use crate::shutdown::ShutdownPhase;

/// The first pass leaves the disk to the recovery after a start for this long.
const FIRST_DELAY_MAX: Duration = Duration::from_secs(10 * 60);

/// An iterator keeps obsolete files on disk, so each reads only this much before a pause.
const STEP_BYTES: u64 = 1 << 20;

/// What the footer, the index and the filter of a file count against the rate.
const METADATA_BYTES: u64 = 128 << 10;

/// Starts the scrub, unless it is turned off.
pub fn start_scrub<E: KvEngine>(store: &StoreContext<'_, E>) {
    let node = store.node;
    let interval = store.config.rocksdb.scrub_interval.0;
    if interval.is_zero() {
        return;
    }

    let scrub = Scrub {
        engine: store.regions.kv_engine().clone(),
        interval,
        bytes_per_sec: store.config.rocksdb.scrub_bytes_per_sec.0,
        runtime: node.runtime.clone(),
    };
    let task = node.spawn_on_data_dir("scrub", scrub.run());
    node.shutdown
        .on(ShutdownPhase::LeaveDataDir, task.map(drop));
}

struct Scrub<E> {
    engine: E,
    /// The pause between two passes.
    interval: Duration,
    bytes_per_sec: u64,
    runtime: Runtime,
}

impl<E: KvEngine> Scrub<E> {
    /// It blocks on disk IO and never completes.
    async fn run(self) {
        let timer = &self.runtime.timer;
        timer.sleep(self.interval.min(FIRST_DELAY_MAX)).await;

        loop {
            if let Err(error) = self.reopen_files().await {
                tracing::warn!(%error, "scrub cannot list the files");
            }

            match self.regions() {
                Ok(regions) => self.pass(&regions).await,
                Err(error) => tracing::warn!(%error, "scrub cannot list the regions"),
            }
            timer.sleep(self.interval).await;
        }
    }

    /// Finds the damage that no read meets, but that would fail the next start.
    async fn reopen_files(&self) -> engine_traits::Result<()> {
        // No other engine has files.
        let Some(engine) = <dyn Any>::downcast_ref::<RocksEngine>(&self.engine) else {
            return Ok(());
        };

        for file in LiveFile::all_of(engine)? {
            if let Err(error) = file.reopen(engine) {
                metrics::SCRUB_ERRORS.inc();
                tracing::warn!(%error, "scrub cannot open a file");
            }
            self.pause_after(METADATA_BYTES).await;
        }
        Ok(())
    }

    async fn pause_after(&self, bytes: u64) {
        let pause = Duration::from_secs_f64(bytes as f64 / self.bytes_per_sec as f64);

        self.runtime.timer.sleep(pause).await;
    }

    fn regions(&self) -> raftstore::Result<Vec<Region>> {
        let states = raftstore::states::region_states(&self.engine)?.into_iter();
        let mut regions: Vec<Region> = states
            .filter(|state| state.get_state() != PeerState::Tombstone)
            .map(|mut state| state.take_region())
            .collect();

        let first = self.runtime.rng.below(regions.len().max(1) as u64);
        regions.rotate_left(first as usize);
        Ok(regions)
    }

    async fn pass(&self, regions: &[Region]) {
        let mut bytes = 0;
        let mut unreadable_regions = 0;

        for region in regions {
            match self.read_region(region).await {
                Ok(region_bytes) => bytes += region_bytes,
                Err(error) => {
                    unreadable_regions += 1;
                    metrics::SCRUB_ERRORS.inc();
                    tracing::warn!(region_id = region.get_id(), %error, "scrub cannot read a region");
                }
            }
        }

        let unix_seconds = self.runtime.clock.unix_millis() / 1000;
        metrics::SCRUB_FINISHED_AT.set(unix_seconds.cast_signed());
        tracing::info!(bytes, unreadable_regions, "scrub finished");
    }

    /// Returns the bytes of the keys and values.
    async fn read_region(&self, region: &Region) -> engine_traits::Result<u64> {
        let start = keys::data_key(region.get_start_key());
        let end = keys::data_end_key(region.get_end_key());

        let mut region_bytes = 0;
        for cf in Cf::DATA {
            let mut rest = start.clone()..end.clone();

            while !rest.is_empty() {
                let bytes = self.read_step(cf, &mut rest)?;
                region_bytes += bytes;
                metrics::SCRUB_BYTES.inc_by(bytes);

                self.pause_after(bytes).await;
            }
        }
        Ok(region_bytes)
    }

    /// Reads the first entries of `rest`, removes them from it, and returns their bytes.
    fn read_step(&self, cf: Cf, rest: &mut EngineRange) -> engine_traits::Result<u64> {
        let options = IterOptions {
            fill_cache: false,
            ..IterOptions::between(rest.start.clone(), rest.end.clone())
        };
        let mut entries = self.engine.iter(cf, options)?;
        entries.seek_to_first()?;

        let mut bytes = 0;
        while entries.valid() {
            bytes += (entries.key().len() + entries.value().len()) as u64;

            if bytes >= STEP_BYTES {
                // The smallest key above this one. A move would read the next blob twice.
                rest.start = [entries.key(), &[0]].concat();
                return Ok(bytes);
            }
            entries.next()?;
        }

        rest.start = rest.end.clone();
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use engine_mem::MemEngine;
    use engine_traits::{WriteBatch as _, WriteOptions};
    use runtime::Stepper;

    use super::*;

    #[test]
    fn each_entry_is_read_once_at_the_configured_rate() {
        const ENTRY_BYTES: usize = 256 << 10;

        let engine = MemEngine::new();
        let mut batch = engine.write_batch();
        for cf in Cf::DATA {
            for row in 0..10 {
                let key = keys::data_key(&[row]);
                batch.put(cf, &key, &vec![0; ENTRY_BYTES - key.len()]);
            }
        }
        engine.write(batch, &WriteOptions::SYNCED).unwrap();

        let stepper = Stepper::new(1);
        let clock = stepper.runtime().clock;
        let scrub = Scrub {
            engine,
            interval: Duration::MAX,
            bytes_per_sec: ENTRY_BYTES as u64,
            runtime: stepper.runtime(),
        };

        let began = clock.now();
        let bytes = stepper.block_on(async move { scrub.read_region(&Region::default()).await });

        assert_eq!(bytes.unwrap(), 30 * ENTRY_BYTES as u64);
        assert!(metrics::SCRUB_BYTES.get() >= 30 * ENTRY_BYTES as u64);
        assert_eq!(clock.now() - began, Duration::from_secs(30));
    }
}
