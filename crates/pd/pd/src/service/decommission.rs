//! Takes a store out of the cluster, together with the PD member that its server embeds.
//!
//! A store becomes a tombstone only after that member is gone, so the state tells every tool when
//! the server can be stopped.

use cluster_control::extension::{Extension as _, StoreProfile};
use kvproto::metapb::StoreState;
use pd_core::change::Change;
use pd_core::state::PdState;
use pd_core::stores::is_removed;

use super::Service;
use crate::members::host_stores;
use crate::{Error, Result};

impl Service {
    pub(crate) async fn decommission(&self, store_id: u64) -> Result<()> {
        let hosts = self.shared.group().map(host_stores).transpose()?;
        let is_host = hosts.is_some_and(|hosts| hosts.contains(&store_id));
        let is_last_member = is_host && self.shared.members()?.len() == 1;
        let plan = move |state: &PdState| {
            state.check_bootstrapped()?;
            state.stores().find(store_id)?;
            let changes = state.plan_leave_store(store_id)?;
            if is_last_member && !has_other_host(state, store_id) {
                return Err(Error::Refused(format!(
                    "store {store_id} cannot be removed: its server runs the only PD member; first add a server with --join"
                )));
            }
            let buries = |it: &Change| matches!(it, Change::StorePut(store) if is_removed(store));
            match is_host && changes.iter().any(buries) {
                true => Ok((state.stores().plan_leave(store_id)?, ())),
                false => Ok((changes, ())),
            }
        };
        self.shared.cluster.mutate(plan).await
    }

    pub(crate) async fn declare_destroyed(&self, store_id: u64) -> Result<()> {
        let plan = move |state: &PdState| {
            state.check_bootstrapped()?;
            state.stores().find(store_id)?;
            Ok((state.stores().plan_destroy(store_id)?, ()))
        };
        self.shared.cluster.mutate(plan).await?;
        tracing::warn!(store_id, "store is declared destroyed");
        Ok(())
    }
}

fn has_other_host(state: &PdState, leaving: u64) -> bool {
    let mut stores = state.stores().iter().map(|info| &info.store);
    stores.any(|store| {
        store.get_id() != leaving
            && store.get_state() == StoreState::Up
            && StoreProfile::of(store).is_some_and(|it| it.can_host_pd)
    })
}
