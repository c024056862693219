//! Per-store settings: leader and region weights, and store limits. All are in one document.

use std::collections::BTreeMap;

use pd_core::change::Change;
use pd_core::state::PdState;
use pd_etcd::EtcdState;
use placement::Store;
use serde::{Deserialize, Serialize};
use serde_json::{Number, json};

use super::documents;
use crate::error::Result;

/// The weights and limits of all stores.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreSettings {
    /// The limit of the stores that have none in `limits`.
    limit: Limit,
    limits: BTreeMap<u64, Limit>,
    weights: BTreeMap<u64, Weight>,
}

/// A store limit. The numbers keep the form in which a client has sent them, such as `7` or `7.0`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Limit {
    /// The peers per minute that may be added to the store.
    pub add_peer: Number,
    /// The peers per minute that may be removed from the store.
    pub remove_peer: Number,
}

impl Default for Limit {
    fn default() -> Limit {
        Limit {
            add_peer: 15.into(),
            remove_peer: 15.into(),
        }
    }
}

/// The share that a store gets, relative to the other stores.
#[derive(Clone, Serialize, Deserialize)]
pub struct Weight {
    /// The share of the leaders.
    pub leader: Number,
    /// The share of the replicas.
    pub region: Number,
}

impl Default for Weight {
    fn default() -> Weight {
        Weight {
            leader: 1.into(),
            region: 1.into(),
        }
    }
}

fn key(cluster_id: u64) -> Vec<u8> {
    format!("/pd/{cluster_id}/store_settings").into_bytes()
}

impl StoreSettings {
    /// Reads the document.
    pub fn stored(etcd: &EtcdState, cluster_id: u64) -> Result<StoreSettings> {
        Ok(documents::read(etcd, &key(cluster_id))?.unwrap_or_default())
    }

    /// Plans storing the result of `edit`.
    pub fn plan_edit(
        state: &PdState,
        cluster_id: u64,
        edit: impl FnOnce(&mut StoreSettings) -> Result<()>,
    ) -> Result<Vec<Change>> {
        state.check_bootstrapped()?;

        let mut settings = StoreSettings::stored(state.etcd(), cluster_id)?;
        edit(&mut settings)?;
        documents::plan_put(state.etcd(), key(cluster_id), &json!(settings))
    }

    /// Returns the weight of a store.
    pub fn weight(&self, store_id: u64) -> Weight {
        self.weights.get(&store_id).cloned().unwrap_or_default()
    }

    /// Sets the weight of a store.
    pub fn set_weight(&mut self, store_id: u64, weight: Weight) {
        self.weights.insert(store_id, weight);
    }

    /// Returns the limit of a store.
    pub fn limit(&self, store_id: u64) -> &Limit {
        self.limits.get(&store_id).unwrap_or(&self.limit)
    }

    /// Gives a store a limit of its own, unless it has one, and returns that limit.
    pub fn limit_mut(&mut self, store_id: u64) -> &mut Limit {
        self.limits
            .entry(store_id)
            .or_insert_with(|| self.limit.clone())
    }

    /// Returns the limits of all stores, including the limit of stores that join later.
    pub fn all_limits_mut(&mut self) -> impl Iterator<Item = &mut Limit> {
        self.limits.values_mut().chain([&mut self.limit])
    }

    /// Copies the weight and the limit of a store into the cluster view.
    pub(crate) fn apply(&self, store: &mut Store) {
        let weight = self.weight(store.id);
        store.leader_weight = weight.leader.as_f64().unwrap_or(1.0);
        store.region_weight = weight.region.as_f64().unwrap_or(1.0);

        let limit = self.limit(store.id);
        store.add_limit = limit.add_peer.as_f64().unwrap_or_default();
        store.remove_limit = limit.remove_peer.as_f64().unwrap_or_default();
    }
}
