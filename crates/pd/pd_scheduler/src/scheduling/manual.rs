//! Plans the operators that a user requests. Such an operator goes through the same steps as one
//! that PD plans, and is rejected if it would leave a region without a live quorum.

use std::collections::BTreeSet;

use kvproto_messages::metapb;
use pd_core::Cluster;
use pd_core::regions::before_end;
use placement::{
    ClusterView, IndexedView, Operator, Operators, Reason, Region, Step, StoreState,
    transfer_leader,
};
use serde::Deserialize;

use super::Scheduler;
use crate::error::{Error, Result};

/// A request for an operator, in the JSON of upstream PD. Which fields apply depends on `name`.
#[derive(Deserialize)]
pub struct OperatorRequest {
    name: String,
    region_id: u64,
    #[serde(default)]
    store_id: u64,
    #[serde(default)]
    from_store_id: u64,
    #[serde(default)]
    to_store_id: u64,
    #[serde(default)]
    to_store_ids: Vec<u64>,
    /// The split keys, in hexadecimal. Without any, a region is split in the middle.
    #[serde(default)]
    keys: Vec<String>,
}

impl Scheduler {
    /// Starts an operator that a user has requested. For a merge, see `request_merge`.
    pub async fn request_operator(
        &self,
        cluster: &Cluster,
        request: &OperatorRequest,
    ) -> Result<()> {
        let region_id = request.region_id;
        let split_keys = request.split_keys()?;
        cluster.read(|state| state.check_split_keys(&split_keys))?;

        cluster.regions_loaded().await?;
        let region = cluster
            .read_durable(|state| {
                state.check_bootstrapped()?;
                Ok(state
                    .regions()
                    .get(region_id)
                    .map(|info| info.region.clone()))
            })
            .await?;
        check_keys_inside(
            &region.ok_or(Error::RegionNotFound(region_id))?,
            &split_keys,
        )?;

        if request.name == "scatter-region" {
            let not_scattered = self.scatter(cluster, "", &[region_id]).await?;
            if not_scattered.is_empty() {
                return Ok(());
            }
            return Err(Error::Rejected(format!(
                "region {region_id} has another operator, or is not fully replicated"
            )));
        }

        let operator = {
            let current = self.planning_view(cluster)?;
            self.with_operators(|operators| request.plan(&current.indexed, operators, split_keys))?
        };
        match self.start(cluster, vec![operator]).await? {
            0 => Err(Error::Rejected(format!(
                "region {region_id} has another operator, or has just changed"
            ))),
            _ => Ok(()),
        }
    }
}

fn check_keys_inside(region: &metapb::Region, keys: &[Vec<u8>]) -> Result<()> {
    for key in keys {
        let is_inside =
            key.as_slice() > region.get_start_key() && before_end(key, region.get_end_key());
        if !is_inside {
            return Err(Error::Rejected(format!(
                "region {} has no key {} inside",
                region.get_id(),
                hex::encode_upper(key)
            )));
        }
    }
    Ok(())
}

fn voter_stores(region: &Region) -> BTreeSet<u64> {
    region.voters().map(|peer| peer.store_id).collect()
}

impl OperatorRequest {
    fn split_keys(&self) -> Result<Vec<Vec<u8>>> {
        let decode = |key| {
            hex::decode(key).map_err(|error| Error::InvalidArgument(format!("keys: {error}")))
        };
        self.keys.iter().map(decode).collect()
    }

    fn rejected(&self, reason: &str) -> Error {
        Error::Rejected(format!("{} region {}: {reason}", self.name, self.region_id))
    }

    fn plan(
        &self,
        indexed: &IndexedView,
        operators: &Operators,
        split_keys: Vec<Vec<u8>>,
    ) -> Result<Operator> {
        let view = indexed.view();
        let region = view
            .regions
            .get(&self.region_id)
            .ok_or(Error::RegionNotFound(self.region_id))?;

        match self.name.as_str() {
            "transfer-leader" => self.plan_leader_transfer(view, region),
            "split-region" => {
                let steps = vec![Step::Split(split_keys)];
                Ok(Operator::new(region, Reason::AskedSplit, steps))
            }
            _ => self.plan_conf_change(indexed, operators, region),
        }
    }

    fn plan_leader_transfer(&self, view: &ClusterView, region: &Region) -> Result<Operator> {
        let store_id = self.to_store_id;
        let target = view.stores.get(&store_id);

        if let Some(store) = target.filter(|store| !store.may_lead) {
            let cause = if store.capacity > 0 && store.available == 0 {
                "its disk is full"
            } else {
                "evict-leader-scheduler, another scheduler or a label property"
            };
            return Err(self.rejected(&format!("store {store_id} cannot hold leaders ({cause})")));
        }

        let operator = transfer_leader(region, store_id)
            .ok_or_else(|| self.rejected("no voter is on that store"))?;

        self.check_target(view, region, store_id)?;
        if target.is_some_and(|store| !store.is_connected()) {
            return Err(self.rejected(&format!("store {store_id} is unreachable")));
        }
        Ok(operator)
    }

    fn plan_conf_change(
        &self,
        indexed: &IndexedView,
        operators: &Operators,
        region: &Region,
    ) -> Result<Operator> {
        let stores = self.requested_voter_stores(indexed.view(), region)?;

        if region.is_joint() {
            return Err(self.rejected("another conf change is in progress"));
        }
        if region.leading().is_none() {
            return Err(self.rejected("the region has no leader"));
        }
        if stores == voter_stores(region) {
            return Err(self.rejected("nothing to do: the voters are already on these stores"));
        }

        let operator = indexed.move_peers(operators, region, &stores);
        operator.ok_or_else(|| self.rejected("no live quorum would be left"))
    }

    /// Returns the stores that are to have the region's voters after the operator.
    fn requested_voter_stores(&self, view: &ClusterView, region: &Region) -> Result<BTreeSet<u64>> {
        let mut stores = voter_stores(region);
        match self.name.as_str() {
            "add-peer" => {
                self.check_target(view, region, self.store_id)?;
                stores.insert(self.store_id);
            }
            "remove-peer" => {
                stores.remove(&self.store_id);
            }
            "transfer-peer" => {
                if !stores.remove(&self.from_store_id) {
                    return Err(self.rejected("no voter is on the store it is to leave"));
                }
                self.check_target(view, region, self.to_store_id)?;
                stores.insert(self.to_store_id);
            }
            "transfer-region" => {
                stores.clear();
                for store_id in &self.to_store_ids {
                    self.check_target(view, region, *store_id)?;
                    stores.insert(*store_id);
                }
            }
            other => return Err(Error::Rejected(format!("unknown operator {other:?}"))),
        }
        Ok(stores)
    }

    /// Checks that a store can keep or receive a peer of the region.
    fn check_target(&self, view: &ClusterView, region: &Region, store_id: u64) -> Result<()> {
        let store = view.stores.get(&store_id);
        let Some(store) = store.filter(|store| store.state == StoreState::Up) else {
            return Err(self.rejected(&format!("store {store_id} does not serve")));
        };

        if store.lacks_encryption && region.on_store(store_id).is_none() {
            return Err(self.rejected(&format!(
                "the cluster is encrypted, and store {store_id} would keep the replica in plain \
                 text: restart it with [security.encryption], or with allow-plaintext-data there"
            )));
        }

        // The operator would be cancelled at once.
        if !store.is_connected() && region.on_store(store_id).is_none() {
            return Err(self.rejected(&format!("store {store_id} is unreachable")));
        }
        Ok(())
    }
}
