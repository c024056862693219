//! The ids of new regions and their peers, which only PD may allocate.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use kv::region_error;
use kvproto::metapb::Region;
use kvproto::pdpb::SplitReason;
use pd_client::PdClient;
use raftkv::{SplitId, SplitIds};

/// Allocates the ids for a split from PD.
pub struct PdSplitIds(pub Arc<dyn PdClient>);

impl SplitIds for PdSplitIds {
    fn allocate(
        &self,
        region: &Region,
        new_regions: usize,
    ) -> BoxFuture<'static, kv::Result<Vec<SplitId>>> {
        let count = u32::try_from(new_regions).unwrap_or(u32::MAX);
        let request = self
            .0
            .ask_batch_split(region.clone(), count, SplitReason::ADMIN);
        let region_id = region.get_id();
        async move {
            let ids = request.await.map_err(|error| {
                let reason =
                    format!("failed to allocate split ids for region {region_id}: {error}");
                region_error::server_is_busy(&reason)
            })?;
            let ids = ids.into_iter().map(|mut id| SplitId {
                region_id: id.get_new_region_id(),
                peer_ids: id.take_new_peer_ids(),
            });
            Ok(ids.collect())
        }
        .boxed()
    }
}
