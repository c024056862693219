//! MVCC GC: a client resolves the locks of dead transactions and advances the safe point, then each
//! store removes the versions that are no longer readable.

use std::sync::Weak;
use std::time::Duration;

use concurrency_manager::SafePoint;
use engine_mem::MemEngine;
use futures::FutureExt as _;
use gc::{Collector, Data, Settings};
use mvcc::Error as MvccError;
use online_config::ReadableDuration;
use runtime::{Runtime, ShutdownTrigger, shutdown_pair};
use storage::Error;
use tracker::TrackerHandle;
use txn_types::{Key, TimeStamp};

use crate::client::{Client, Reply};
use crate::cluster::{Cluster, StoreStorage};

/// Interval at which a store polls the safe point.
const POLL: Duration = Duration::from_millis(300);
/// Limit of one lock scan.
const LOCKS: usize = 8;

/// Starts the GC worker of a store. It runs until the returned trigger fires.
pub(crate) fn remove(
    cluster: Weak<Cluster>,
    engine: MemEngine,
    safe_point: SafePoint,
    runtime: &Runtime,
) -> ShutdownTrigger {
    let known = cluster.upgrade().and_then(|it| it.pd.safe_point());
    // Reads below the safe point must be rejected after a restart too.
    safe_point.advance(known.unwrap_or_default());
    let settings = Settings::new(&gc::Config {
        batch_keys: 16,
        poll_interval: ReadableDuration(POLL),
        ..gc::Config::default()
    });
    let data: &[Data] = &[Data::Transactions];
    let collector = Collector::new(engine, safe_point, settings, (0, data), runtime);
    let source = move || {
        let fetched = cluster.upgrade().and_then(|it| it.pd.safe_point());
        async move { fetched.ok_or("no PD leader") }
    };
    let (trigger, stop) = shutdown_pair();
    drop(runtime.spawner.spawn(collector.run(source, stop)));
    trigger
}

/// Resolves old locks and advances the safe point as far as possible.
pub(crate) async fn collect(client: &Client) {
    let pd = &client.cluster.pd;
    let safe_point = pd.unused().await;
    let mut from = Vec::new();
    loop {
        match resolve_region(client, &from, safe_point).await {
            Some(end) if end.is_empty() => break,
            Some(end) => from = end,
            None => client.pause(100).await,
        }
    }
    if pd.move_safe_point(safe_point) {
        client.cluster.count("safe point moved");
    }
}

/// Resolves a batch of locks in the region that contains `from`. Returns the region's end key once
/// no locks are left.
async fn resolve_region(client: &Client, from: &[u8], safe_point: TimeStamp) -> Option<Vec<u8>> {
    let route = client.cluster.pd.current_route(from)?;
    let end = route.region.get_end_key().to_vec();
    let start = (!from.is_empty()).then(|| Key::from_encoded_slice(from));
    let reply = client.send_to(route.context(), |store: &StoreStorage, ctx| {
        let tracker = TrackerHandle::default();
        store
            .scan_lock(ctx, safe_point, start, None, LOCKS, tracker)
            .boxed()
    });
    let locks = match reply.await {
        Reply::Response(Ok(locks)) if locks.is_empty() => return Some(end),
        Reply::Response(Ok(locks)) => locks,
        Reply::Response(Err(Error::Mvcc(MvccError::KeyIsLocked(lock)))) => vec![*lock],
        Reply::Response(Err(_)) | Reply::Unreachable | Reply::Lost => return None,
    };
    for lock in &locks {
        client.resolve(lock).await;
    }
    None
}
