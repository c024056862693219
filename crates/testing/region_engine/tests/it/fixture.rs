//! An engine with one region that covers all keys, and shorthands for reading and writing.

use engine_mem::MemEngine;
use engine_traits::Cf;
use futures::{FutureExt as _, Stream, StreamExt as _};
use kv::{
    Engine, Error, LocalRegion, Modify, Result, Snapshot as _, SnapshotContext, Subscribed,
    WriteData, WriteEvent, WriteOutcome,
};
use kvproto_core::errorpb;
use kvproto_core::kvrpcpb::Context;
use region_engine::RegionEngine;
use runtime::VirtualClock;
use txn_types::Key;

/// The first region.
pub(crate) const FIRST: u64 = 2;

pub(crate) fn engine(disk: MemEngine) -> RegionEngine {
    let clock = VirtualClock::new().clock();
    RegionEngine::new(disk, clock, LocalRegion::all_keys(FIRST, 1, 3))
}

pub(crate) fn key(name: &str) -> Key {
    Key::from_raw(name.as_bytes())
}

pub(crate) fn put(name: &str, value: &str) -> WriteData {
    WriteData::new(vec![Modify::Put(Cf::Default, key(name), value.into())])
}

/// Submits a write and subscribes to all its events.
pub(crate) fn begin(
    engine: &RegionEngine,
    ctx: Context,
    data: WriteData,
) -> impl Stream<Item = WriteEvent> + Unpin + use<> {
    let all = Subscribed {
        proposed: true,
        committed: true,
    };
    engine.async_write(ctx, data, all)
}

/// Returns the events received so far.
pub(crate) fn received(events: &mut (impl Stream<Item = WriteEvent> + Unpin)) -> Vec<String> {
    let mut received = Vec::new();
    while let Some(Some(event)) = events.next().now_or_never() {
        received.push(format!("{event:?}"));
    }
    received
}

/// Writes to the region that currently contains the key.
pub(crate) fn write(engine: &RegionEngine, name: &str, value: &str) -> Result<()> {
    let ctx = engine.context_at(&key(name)).unwrap();
    let written = kv::write(engine, ctx, put(name, value)).now_or_never();
    written.expect("the write is still pending")
}

pub(crate) fn snapshot(
    engine: &RegionEngine,
    ctx: Context,
) -> Result<<RegionEngine as Engine>::Snap> {
    let taken = engine.async_snapshot(SnapshotContext::new(ctx));
    taken.now_or_never().expect("the snapshot is still pending")
}

pub(crate) fn get(engine: &RegionEngine, cf: Cf, name: &str) -> Option<Vec<u8>> {
    let ctx = engine.context_at(&key(name)).unwrap();
    snapshot(engine, ctx).unwrap().get(cf, &key(name)).unwrap()
}

pub(crate) fn region_error(result: Result<()>) -> errorpb::Error {
    let error: Error = result.unwrap_err();
    assert_eq!(error.write_outcome(), WriteOutcome::NotWritten, "{error}");
    error.region_error().unwrap().clone()
}
