//! Handler of `SplitRegion`: converts client keys to region keys, and the new regions to a
//! response.

use std::future::Future;

use api_version::KvFormat;
use kv::Engine;
use kvproto::kvrpcpb::{SplitRegionRequest, SplitRegionResponse};
use lock_manager::LockManager;
use storage::Storage;
use tracker::TrackerHandle;
use txn_types::Key;

use crate::message::respond;

/// Splits a region and returns the regions that now cover its range.
pub(crate) fn future_split<E: Engine, L: LockManager, F: KvFormat>(
    storage: &Storage<E, L, F>,
    mut req: SplitRegionRequest,
    _: TrackerHandle,
) -> impl Future<Output = SplitRegionResponse> + Send + 'static + use<E, L, F> {
    let region_id = req.get_context().get_region_id();
    // Old clients send a single key.
    let old = Some(req.take_split_key()).filter(|key| !key.is_empty());
    let is_raw = req.get_is_raw_kv();
    let of_region = |key: Vec<u8>| match is_raw {
        true => storage.raw_split_key(&key),
        false => storage.txn_split_key(&key),
    };

    let keys = req.take_split_keys().into_iter().chain(old);
    let keys: storage::Result<Vec<Key>> = keys.map(of_region).collect();
    let split = keys.map(|keys| storage.engine().split_region(req.take_context(), keys));

    async move {
        let regions = match split {
            Ok(split) => split.await.map_err(storage::Error::from),
            Err(error) => Err(error),
        };

        respond(
            region_id,
            regions,
            |resp: &mut SplitRegionResponse, regions| {
                resp.set_regions(regions.into());
            },
        )
    }
}
