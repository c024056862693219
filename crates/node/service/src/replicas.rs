//! Handlers of the RPCs behind reads on replicas: `ReadIndex`, `CheckLeader` and `GetStoreSafeTS`.

use std::future::Future;

use api_version::KvFormat;
use kv::Engine;
use kvproto::kvrpcpb::{
    CheckLeaderRequest, CheckLeaderResponse, ReadIndexRequest, ReadIndexResponse,
    StoreSafeTSRequest, StoreSafeTSResponse,
};
use lock_manager::LockManager;
use storage::Storage;
use tracker::TrackerHandle;
use txn_types::Key;

use crate::message::respond;

/// Returns the read index, which a replica must have applied before it serves a read.
pub(crate) fn future_read_index<E: Engine, L: LockManager, F: KvFormat>(
    storage: &Storage<E, L, F>,
    mut req: ReadIndexRequest,
    _: TrackerHandle,
) -> impl Future<Output = ReadIndexResponse> + Send + 'static + use<E, L, F> {
    let region_id = req.get_context().get_region_id();
    let ranges = req.get_ranges().iter().map(|range| {
        let end = Some(range.get_end_key()).filter(|end| !end.is_empty());
        (Key::from_raw(range.get_start_key()), end.map(Key::from_raw))
    });
    let ranges = ranges.collect();
    let start_ts = req.get_start_ts().into();
    let index = storage.read_index(req.take_context(), start_ts, ranges);
    async move { respond(region_id, index.await, ReadIndexResponse::set_read_index) }
}

/// Returns the regions for which this store confirms the caller's leader.
pub(crate) fn future_check_leader<E: Engine, L: LockManager, F: KvFormat>(
    storage: &Storage<E, L, F>,
    mut req: CheckLeaderRequest,
    _: TrackerHandle,
) -> impl Future<Output = CheckLeaderResponse> + Send + 'static + use<E, L, F> {
    let agreed = storage
        .engine()
        .regions_led_so(req.take_regions().into_vec());
    async move {
        let mut response = CheckLeaderResponse::default();
        response.set_ts(req.get_ts());
        response.set_regions(agreed.await);
        response
    }
}

/// Returns the timestamp up to which this store can serve stale reads in a range.
pub(crate) fn future_store_safe_ts<E: Engine, L: LockManager, F: KvFormat>(
    storage: &Storage<E, L, F>,
    req: StoreSafeTSRequest,
    _: TrackerHandle,
) -> impl Future<Output = StoreSafeTSResponse> + Send + 'static + use<E, L, F> {
    let range = req.get_key_range();
    let safe_ts = storage
        .engine()
        .safe_ts(range.get_start_key(), range.get_end_key());
    let mut response = StoreSafeTSResponse::default();
    response.set_safe_ts(safe_ts.into_inner());
    std::future::ready(response)
}
