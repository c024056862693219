//! The step of the startup that detects a return to a copy of the disks.

use engine_traits::KvEngine;
use pd_client::RpcClient;

use super::Components;
use crate::generation::PdLocation;
use crate::node::pd_link::retry_until_pd_responds;
use crate::{Result, history};

impl Components {
    /// Either the data directory or PD may have returned to a copy.
    pub(super) async fn check_for_old_copies(
        &self,
        store_id: u64,
        engine: &impl KvEngine,
        pd: &RpcClient,
    ) -> Result<()> {
        let file = &self.state.cluster_file;
        let location = self.pd_location();

        let check_store = || file.generations.check(store_id, engine, pd, location);
        retry_until_pd_responds(&self.runtime, check_store).await?;

        let check_pd = || history::check_pd(file, pd, &self.runtime);
        retry_until_pd_responds(&self.runtime, check_pd).await
    }

    pub(super) fn pd_location(&self) -> PdLocation {
        match self.pd_server {
            Some(_) => PdLocation::Embedded,
            None => PdLocation::Separate,
        }
    }
}
