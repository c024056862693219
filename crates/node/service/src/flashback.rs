//! Handlers of the two flashback RPCs, which revert a region to an older version.

use std::future::Future;

use api_version::KvFormat;
use kv::Engine;
use kvproto::kvrpcpb::{
    FlashbackToVersionRequest, FlashbackToVersionResponse, PrepareFlashbackToVersionRequest,
    PrepareFlashbackToVersionResponse,
};
use lock_manager::LockManager;
use storage::{Flashback, PrepareFlashback, Storage};
use tracker::TrackerHandle;

use crate::txn::run;

/// Puts the region into the flashback state.
pub(crate) fn future_prepare<E: Engine, L: LockManager, F: KvFormat>(
    storage: &Storage<E, L, F>,
    req: PrepareFlashbackToVersionRequest,
    tracker: TrackerHandle,
) -> impl Future<Output = PrepareFlashbackToVersionResponse> + Send + 'static + use<E, L, F> {
    run::<PrepareFlashback, _, _, _, _, _, _>(storage, req, tracker, |_, ()| {})
}

/// Reverts the region and ends its flashback state.
pub(crate) fn future_flashback<E: Engine, L: LockManager, F: KvFormat>(
    storage: &Storage<E, L, F>,
    req: FlashbackToVersionRequest,
    tracker: TrackerHandle,
) -> impl Future<Output = FlashbackToVersionResponse> + Send + 'static + use<E, L, F> {
    run::<Flashback, _, _, _, _, _, _>(storage, req, tracker, |_, ()| {})
}
