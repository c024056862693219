//! Creates keyspaces. An id that has data is given to a name only on request.
//!
//! The stores may have data of ids that PD does not know: after the loss of PD's data, or after a
//! restore by BR. A new keyspace with such an id would read the keys of another application.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster_control::extension::{Extension as _, StoreProfile};
use cluster_control::{
    CREATE_KEYSPACE, Error as CallError, KeyspaceCreation, KeyspaceDefinition, keyspaces_with_data,
    rpc,
};
use futures::FutureExt as _;
use futures::future::join_all;
use kvproto::keyspacepb::KeyspaceMeta;
use kvproto::metapb::Store;
use pd_core::state::PdState;
use pd_core::stores::is_gone;

use super::Service;
use crate::{Error, Result};

const STORE_TIMEOUT: Duration = Duration::from_secs(3);

/// The id of a new keyspace.
#[derive(Clone, Copy)]
pub(crate) enum KeyspaceId {
    /// The next one that has no data.
    Unused,
    /// This one, with any data that it has.
    Given(u32),
}

impl Service {
    /// Creates a keyspace with this name and configuration.
    pub(crate) async fn create_keyspace(
        &self,
        choice: KeyspaceId,
        name: String,
        config: Vec<(String, String)>,
    ) -> Result<KeyspaceMeta> {
        let ids_with_data = match choice {
            KeyspaceId::Unused => self.unnamed_ids_with_data().await?,
            KeyspaceId::Given(_) => BTreeSet::new(),
        };

        let unix_seconds = self.unix_nanos() / 1_000_000_000;
        let plan = move |state: &PdState| {
            state.check_bootstrapped()?;
            let keyspaces = state.keyspaces();

            let mut id = match choice {
                KeyspaceId::Unused => keyspaces.next_id(),
                KeyspaceId::Given(id) => id,
            };
            while ids_with_data.contains(&id) {
                id += 1;
            }
            keyspaces.plan_create(id, &name, config, unix_seconds)
        };

        let created = self.shared.cluster.mutate(plan).await?;
        tracing::info!(keyspace_id = created.get_id(), "keyspace created");
        Ok(created)
    }

    /// Asks the stores for the ids above those of all keyspaces that have data. The data of a store
    /// that is down has replicas on the others.
    async fn unnamed_ids_with_data(&self) -> Result<BTreeSet<u32>> {
        let Some(control) = self.shared.grpc_control.get() else {
            return Ok(BTreeSet::new());
        };

        // TiKV registers no profile, and lacks the RPC.
        let can_tell = |store: &Store| !is_gone(store) && StoreProfile::of(store).is_some();
        let (first_id, stores) = self.shared.cluster.read(|state| {
            let stores = state.stores().iter().map(|info| info.store.clone());
            let stores: Vec<Store> = stores.filter(can_tell).collect();
            (state.keyspaces().next_id(), stores)
        });

        let ask = |store| keyspaces_with_data(control, store, first_id, STORE_TIMEOUT);
        let responses = join_all(stores.iter().map(ask)).await;

        let has_failed =
            |response: &_| matches!(response, Err(error) if *error != CallError::Unimplemented);
        if let Some(Err(error)) = responses.first()
            && responses.iter().all(has_failed)
        {
            return Err(Error::Refused(format!(
                "no store tells which keyspace ids have data ({error}): start a store, or name the id"
            )));
        }

        let ids_by_store = responses.into_iter().filter_map(|response| response.ok());
        Ok(ids_by_store.flatten().collect())
    }

    /// Creates a keyspace like one in a backup. Returns its id.
    async fn restore_keyspace(&self, definition: KeyspaceDefinition) -> Result<u32> {
        let name = definition.name.clone();
        let config = definition.config.clone().into_iter().collect();
        let created = self.create_keyspace(KeyspaceId::Unused, name, config);
        let id = created.await?.get_id();

        let unix_seconds = self.unix_nanos() / 1_000_000_000;
        for next_state in definition.transitions() {
            let plan =
                move |state: &PdState| state.keyspaces().plan_state(id, next_state, unix_seconds);
            self.shared.cluster.mutate(plan).await?;
        }
        Ok(id)
    }

    /// Returns the gRPC service through which a restore creates keyspaces.
    pub(crate) fn keyspace_restore_service(&self) -> grpcio::Service {
        let service = self.clone();

        rpc::service(CREATE_KEYSPACE, move |definition| {
            let service = service.clone();
            let response = async move {
                match service.restore_keyspace(definition).await {
                    Ok(id) => Ok(KeyspaceCreation::Created(id)),
                    Err(Error::InvalidValue(reason)) => Ok(KeyspaceCreation::Invalid(reason)),
                    Err(error) => Err(error.to_string()),
                }
            };
            response.boxed()
        })
    }
}
