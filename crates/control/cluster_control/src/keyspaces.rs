//! The calls that keep a keyspace's name and its data together: a restore creates keyspaces in PD,
//! and PD asks the stores which ids have data.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvproto::keyspacepb::{KeyspaceMeta, KeyspaceState};
use kvproto::metapb::Store;
use protobuf::ProtobufEnum as _;
use serde::{Deserialize, Serialize};

use crate::{GrpcControl, Result, rpc};

/// PD's RPC that takes a [`KeyspaceDefinition`], creates a keyspace like it, and returns a
/// [`KeyspaceCreation`].
pub const CREATE_KEYSPACE: &str = "/cluster_control.Keyspaces/Create";

/// A store's RPC that takes a keyspace id, and returns the ids from there on that have data.
pub const KEYSPACES_WITH_DATA: &str = "/cluster_control.Keyspaces/WithData";

/// A keyspace without its data, as a backup records it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct KeyspaceDefinition {
    /// The id in the cluster that it comes from.
    pub id: u32,
    /// The name.
    pub name: String,
    /// The number of its `KeyspaceState`.
    pub state: i32,
    /// The configuration.
    pub config: BTreeMap<String, String>,
}

impl KeyspaceDefinition {
    /// Returns the definition of a keyspace in PD.
    #[must_use]
    pub fn of(meta: &KeyspaceMeta) -> KeyspaceDefinition {
        KeyspaceDefinition {
            id: meta.get_id(),
            name: meta.get_name().to_owned(),
            state: meta.get_state().value(),
            config: meta.get_config().clone().into_iter().collect(),
        }
    }

    /// Returns the states through which a new keyspace reaches the state of this one.
    pub fn transitions(&self) -> impl Iterator<Item = KeyspaceState> {
        use KeyspaceState::{ARCHIVED, DISABLED, TOMBSTONE};

        let in_order = [DISABLED, ARCHIVED, TOMBSTONE].into_iter();
        in_order.take_while(|state| state.value() <= self.state)
    }
}

/// The final response to [`CREATE_KEYSPACE`]. A call that fails may succeed if it is repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KeyspaceCreation {
    /// The keyspace has this id.
    Created(u32),
    /// No keyspace can have this name or configuration, for this reason.
    Invalid(String),
}

/// Returns the keyspace ids from `first_id` on of which a store has any data.
pub async fn keyspaces_with_data(
    control: &GrpcControl,
    store: &Store,
    first_id: u32,
    timeout: Duration,
) -> Result<BTreeSet<u32>> {
    let channel = control.dial_store(store)?;

    rpc::call(channel, KEYSPACES_WITH_DATA, &first_id, timeout).await
}
