//! Notices that only the stores or only PD have returned to a copy, and begins a new history.
//!
//! PD has the records of range deletions and ingests, without which the versions show a wrong past.
//! So a store keeps the time of its last one as its timestamp floor. A PD that has forgotten the
//! record has a pause of its TSO there. See `docs/adr/0027-histories.md`.

use std::sync::Arc;

use change_feed::GapStore;
use cluster_control::gap_records::Gap;
use cluster_control::tso_pauses;
use cluster_control::tso_pauses::TsoPauses;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use pd_client::{PdClient as _, Result, RpcClient};
use pd_group::Host as _;
use runtime::Runtime;
use txn_types::{KeyRange, TimeStamp};

use crate::cluster_file::ClusterFile;

/// The records in PD, as one store writes them.
pub struct RememberedGaps {
    /// Stores the gaps.
    pub pd: RpcClient,
    /// Remembers the time of the newest gap.
    pub file: Arc<ClusterFile>,
    /// Runs the writes of that file.
    pub runtime: Runtime,
}

impl GapStore for RememberedGaps {
    fn put(&self, key: Vec<u8>, value: Vec<u8>) -> BoxFuture<'_, Result<()>> {
        async move {
            if let Some(gap) = Gap::decode(&key, &value) {
                self.file
                    .remember_time(gap.ts.physical(), &self.runtime)
                    .await;
            }
            self.pd.put(key, value).await
        }
        .boxed()
    }

    fn scan(&self, keys: KeyRange) -> BoxFuture<'_, Result<Vec<(Vec<u8>, Vec<u8>)>>> {
        self.pd.scan(keys)
    }

    fn delete(&self, key: Vec<u8>) -> BoxFuture<'_, Result<()>> {
        self.pd.delete(key)
    }
}

/// Resets all watches, and makes a log copy all its keys. Returns the time of that.
pub(crate) async fn begin_new(pd: &RpcClient) -> Result<TimeStamp> {
    let gap = Gap::of_all_keys(pd.get_tso(2).await?);

    pd.put(gap.key(), gap.value()).await?;
    Ok(gap.ts)
}

/// Runs at the start, before PD has raised the store's floor.
pub async fn check_pd(
    file: &Arc<ClusterFile>,
    pd: &RpcClient,
    runtime: &Runtime,
) -> crate::Result<()> {
    let floor_ms = file.floors().tso_ms;
    if floor_ms == 0 {
        return Ok(());
    }

    let pauses = match pd.meta_get(tso_pauses::KEY).await {
        Err(pd_client::Error::Unimplemented { .. }) => None,
        stored => stored?.and_then(|bytes| TsoPauses::decode(&bytes)),
    };

    if pauses.is_some_and(|pauses| pauses.is_forgotten(floor_ms)) {
        let began_at = begin_new(pd).await?;
        file.remember_time(began_at.physical(), runtime).await;

        tracing::warn!("PD's data is an old copy: watches from before now get a reset");
    }
    Ok(())
}
