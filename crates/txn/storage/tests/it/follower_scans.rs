//! A raw scan of API V1 on a follower that is in the middle of an ingest.

use std::sync::Arc;

use api_version::ApiV1;
use engine_mem::{MemEngine, MemSnapshot};
use engine_traits::{Cf, KvEngine as _, WriteBatch as _, WriteOptions};
use futures::Stream;
use kv::{Engine, LocalEngine, RegionSnapshot, SnapshotContext, Subscribed, WriteData, WriteEvent};
use kvproto_core::kvrpcpb::Context;
use lock_manager::NoDetector;
use runtime::Stepper;
use storage::{Config, Error, RawScanRequest, Storage};
use txn_types::{Key, TimeStamp, Write, WriteType};

use crate::harness::{local_engine, local_region, new_storage, tracker};

/// An engine that goes on applying its log right after each snapshot.
#[derive(Clone)]
struct Follower {
    inner: LocalEngine<MemEngine>,
    apply: Arc<dyn Fn() + Send + Sync>,
}

impl Engine for Follower {
    type Snap = RegionSnapshot<MemSnapshot>;

    fn async_snapshot(
        &self,
        ctx: SnapshotContext,
    ) -> impl Future<Output = kv::Result<Self::Snap>> + Send + 'static + use<> {
        let snapshot = self.inner.async_snapshot(ctx);
        let apply = Arc::clone(&self.apply);

        async move {
            let snapshot = snapshot.await;
            apply();
            snapshot
        }
    }

    fn async_write(
        &self,
        ctx: Context,
        data: WriteData,
        subscribed: Subscribed,
    ) -> impl Stream<Item = WriteEvent> + Send + Unpin + 'static + use<> {
        self.inner.async_write(ctx, data, subscribed)
    }

    fn prepare_flashback(
        &self,
        ctx: Context,
        start_ts: TimeStamp,
    ) -> impl Future<Output = kv::Result<()>> + Send + 'static + use<> {
        self.inner.prepare_flashback(ctx, start_ts)
    }

    fn finish_flashback(
        &self,
        ctx: Context,
        start_ts: TimeStamp,
    ) -> impl Future<Output = kv::Result<()>> + Send + 'static + use<> {
        self.inner.finish_flashback(ctx, start_ts)
    }

    fn store_snapshot(&self) -> Self::Snap {
        self.inner.store_snapshot()
    }

    fn destroy_range(
        &self,
        start: Key,
        end: Key,
    ) -> impl Future<Output = kv::Result<()>> + Send + 'static + use<> {
        self.inner.destroy_range(start, end)
    }
}

fn put(engine: &MemEngine, cf: Cf, key: &Key, value: &[u8]) {
    let mut batch = engine.write_batch();
    batch.put(cf, &keys::data_key(key.as_encoded()), value);
    engine.write(batch, &WriteOptions::SYNCED).unwrap();
}

#[test]
fn follower_returns_no_long_value_whose_record_is_still_being_ingested() {
    let ts = TimeStamp::new(10);
    let version = Key::from_raw(b"k").append_ts(ts);
    let lookalike = Key::from_raw(b"r").append_ts(ts);

    let engine = MemEngine::new();
    put(&engine, Cf::Default, &version, &[7; 400]);
    put(&engine, Cf::Default, &lookalike, b"raw");

    let stepper = Stepper::new(1);
    let runtime = stepper.runtime();
    let record = Write::new(WriteType::Put, ts, None).to_bytes();
    let follower = Follower {
        inner: local_engine(engine.clone(), local_region(), &runtime),
        apply: Arc::new(move || put(&engine, Cf::Write, &version, &record)),
    };

    let pool = |name: &str| yatp::Builder::new(name).build_stepped_in_order(&stepper);
    let storage: Storage<Follower, NoDetector, ApiV1> =
        new_storage(follower, NoDetector, &runtime, pool, &Config::default());

    let scan = || {
        let mut ctx = local_region().context();
        ctx.set_replica_read(true);

        let request = RawScanRequest {
            limit: 10,
            ..RawScanRequest::default()
        };
        stepper.block_on(storage.raw_scan(ctx, Cf::Default.to_string(), request, tracker()))
    };

    let Err(Error::Kv(error)) = scan() else {
        panic!("the scan has accepted half an ingest");
    };
    assert!(error.region_error().unwrap().has_proposal_in_merging_mode());

    // The client repeats its scan, and gets the raw key that only looks like a version.
    let raw_pair = (lookalike.into_encoded(), b"raw".to_vec());
    assert_eq!(scan().unwrap(), [raw_pair]);
}
