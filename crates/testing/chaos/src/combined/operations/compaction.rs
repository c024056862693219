//! The operations that remove old data: GC and compactions.
//!
//! The safe point stays at a barrier, which the test advances as far as its own reads and writes
//! allow. The stores then collect by passes and by compaction filters.

use std::time::Duration;

use kvproto::import_sstpb::{CompactRequest, ImportSstClient};
use kvproto::kvrpcpb::ScanLockRequest;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use tokio::time::timeout;

use super::{Operation, locks};
use crate::combined::client::Client;
use crate::combined::layout::{KeyMode, Span};
use crate::combined::pd::Route;
use crate::combined::profile::{GC_POLL_INTERVAL, GcWorker};
use crate::combined::rpc::{Failure, RangeRequest as _, write_option};
use crate::combined::world::World;
use crate::polling::pause;

/// How long one GC operation may take.
const GC_TIMEOUT: Duration = Duration::from_secs(5);
/// The output level that stands for the last level.
const LAST_LEVEL: i32 = -1;

/// Sets the first barrier, before PD's GC worker can pass a timestamp that an operation needs.
pub(in crate::combined) async fn hold_gc(world: &World) {
    let snapshot = world.snapshot().await;
    while let Err(error) = world.client.pd.set_barrier(snapshot.ts - 1).await {
        world.client.note_failure("GC", error.to_string());
        world.client.back_off().await;
    }
}

pub(super) async fn collect_garbage(world: &World) {
    let _ = timeout(
        GC_TIMEOUT,
        advance_safe_point(world, world.profile.gc_worker),
    )
    .await;
}

/// Advances the GC safe point, and returns when the stores have had the time to poll it.
pub(in crate::combined) async fn advance_safe_point(world: &World, worker: GcWorker) {
    let client = &world.client;
    drop(world.snapshot().await);
    let target = world.gc_limit();

    let advance = async || {
        client.pd.set_barrier(target).await?;
        client.pd.delete_backup_barriers(target).await?;
        if worker == GcWorker::Client {
            resolve_locks(client, target).await;
            return client.pd.set_gc_safe_point(target).await;
        }

        let before = client.pd.gc_safe_point().await?;
        while client.pd.gc_safe_point().await? == before {
            pause(GC_POLL_INTERVAL).await;
        }
        Ok(())
    };
    while let Err(error) = advance().await {
        client.note_failure("GC", error.to_string());
        client.back_off().await;
    }

    let began = world.now();
    pause(2 * GC_POLL_INTERVAL).await;
    world.note_activity_everywhere(Operation::Gc, began);
}

/// Returns when no table has a lock at or below `ts`.
async fn resolve_locks(client: &Client, ts: u64) {
    let resolve_region = async |route: &Route, rows: &Span| {
        let mut request = ScanLockRequest::over(client.layout.bounds(rows));
        request.set_max_version(ts);
        let response = client.send_to_leader(route, request).await?;

        for lock in response.get_locks() {
            locks::resolve(client, lock).await;
        }
        match response.has_error() || !response.locks.is_empty() {
            true => Err(Failure::Other(format!("{response:?}"))),
            false => Ok(()),
        }
    };

    for table in client.layout.tables() {
        if table.mode == KeyMode::Txn {
            client
                .for_each_region(&table.all_rows(), &resolve_region)
                .await;
        }
    }
}

pub(super) async fn compact_a_store(world: &World, rng: &mut StdRng) {
    let Some(store_id) = world.client.stores().into_keys().choose(rng) else {
        return;
    };

    let began = world.now();
    if compact(world, store_id).await.is_ok() {
        world.note_activity_everywhere(Operation::Compaction, began);
    }
}

/// Compacts all data of a store.
pub(in crate::combined) async fn compact(world: &World, store_id: u64) -> Result<(), Failure> {
    let mut request = CompactRequest::default();
    request.set_output_level(LAST_LEVEL);

    let attempt = async {
        let store = ImportSstClient::new(world.client.channel(store_id)?);
        store.compact_async_opt(&request, write_option())?.await?;
        Ok(())
    };
    world.client.track("Compact", attempt.await)
}
