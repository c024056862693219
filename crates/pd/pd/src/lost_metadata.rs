//! Keeps a PD that was restored without its metadata from acting on what it no longer knows.
//!
//! - It has lost its settings and placement rules. By the defaults it would remove replicas, or
//!   move them into one zone. So it starts with `halt-scheduling`, until an operator resumes.
//! - It has lost its tombstones. So of the stores that existed before, it admits only those that
//!   the operator has listed, and those on which a region has a peer.

use std::collections::BTreeSet;

use cluster_control::Floors;
use pd_core::ID_MARGIN;
use pd_core::state::PdState;
use pd_etcd::meta_store::MetaBatch;
use pd_scheduler::settings::Overrides;
use pd_scheduler::{documents, settings};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{Error, Result};

const SURVIVORS_KEY: &str = "/tikv-server/surviving-stores";

/// The stores that belonged to the cluster when PD was restored.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Survivors {
    store_ids: BTreeSet<u64>,
    /// The restored PD allocates ids above this one, so a store with such an id is a new one.
    former_id_max: u64,
}

/// Adds both safeguards to `batch`, which is to restore a PD in empty metadata above `floors`.
/// Without `store_ids`, which an earlier `tikv-ctl` does not send, PD admits every store.
pub fn add_safeguards(
    batch: &mut MetaBatch,
    cluster_id: u64,
    floors: Floors,
    store_ids: Option<BTreeSet<u64>>,
) -> Result<()> {
    let mut state = PdState::default();

    let halt = Overrides::from([("schedule.halt-scheduling".to_owned(), json!(true))]);
    let changes = settings::plan(state.etcd(), cluster_id, halt)?;
    for change in changes {
        change.encode(batch)?;

        // The next write needs the next etcd revision.
        state.apply(change);
    }

    let Some(store_ids) = store_ids else {
        return Ok(());
    };
    let survivors = Survivors {
        store_ids,
        former_id_max: floors.id.saturating_add(ID_MARGIN),
    };

    for change in documents::plan_put(state.etcd(), SURVIVORS_KEY.into(), &json!(survivors))? {
        change.encode(batch)?;
    }
    Ok(())
}

/// Fails if the store may have been removed from the cluster before PD lost its metadata.
pub(crate) fn check_registration(state: &PdState, store_id: u64) -> Result<()> {
    if state.stores().get(store_id).is_some() {
        return Ok(());
    }

    let survivors: Option<Survivors> = documents::read(state.etcd(), SURVIVORS_KEY.as_bytes())?;
    let Some(survivors) = survivors else {
        return Ok(());
    };
    if store_id > survivors.former_id_max || survivors.store_ids.contains(&store_id) {
        return Ok(());
    }

    // An operator cannot list a store of TiKV, but the heartbeats of its regions name it.
    let has_peer = state
        .regions()
        .scan(b"", b"")
        .flat_map(|info| info.region.get_peers())
        .any(|peer| peer.get_store_id() == store_id);
    if has_peer {
        return Ok(());
    }

    Err(Error::Refused(format!(
        "store {store_id} may have been decommissioned: it was not listed when PD was restored, \
         and no region has a peer on it; move its data directory away and start it with an empty \
         one, or admit all former stores with: etcdctl del {SURVIVORS_KEY}"
    )))
}

#[cfg(test)]
mod tests {
    use engine_mem::MemEngine;
    use kvproto::pdpb::RegionHeartbeatRequest;
    use pd_etcd::meta_store::{EngineMetaStore, MetaStore as _};
    use pd_scheduler::placement_settings;
    use runtime::Stepper;

    use super::*;
    use crate::PdInstance;
    use crate::fixture::{first_region, start_pd, store};

    const LISTED_STORE_ID: u64 = 1;
    const UNLISTED_STORE_ID: u64 = 2;
    const FLOORS: Floors = Floors { id: 100, tso_ms: 1 };

    fn start_restored_pd(stepper: &Stepper) -> PdInstance {
        let engine = MemEngine::new();

        // The first start draws the cluster id.
        let empty_pd = start_pd(stepper, engine.clone());
        let cluster_id = empty_pd.cluster_id();
        stepper.block_on(empty_pd.stopped());

        let metadata = EngineMetaStore::new(engine.clone());
        let listed = BTreeSet::from([LISTED_STORE_ID]);

        let mut batch = pd_core::recovery::plan(&metadata, cluster_id, FLOORS, 0).unwrap();
        add_safeguards(&mut batch, cluster_id, FLOORS, Some(listed)).unwrap();
        stepper.block_on(metadata.commit(batch)).unwrap();

        start_pd(stepper, engine)
    }

    #[test]
    fn restored_pd_starts_with_scheduling_halted() {
        let stepper = Stepper::new(1);
        let pd = start_restored_pd(&stepper);

        let read = |state: &PdState| placement_settings::settings(state.etcd(), pd.cluster_id());
        assert!(pd.service.shared.cluster.read(read).unwrap().halted);
    }

    #[test]
    fn restored_pd_admits_listed_and_new_stores_but_no_other() {
        let stepper = Stepper::new(1);
        let pd = start_restored_pd(&stepper);
        let register = |store_id| stepper.block_on(pd.register_store(store(store_id)));

        let new_store_id = stepper.block_on(pd.ids(1)).unwrap();
        register(new_store_id).unwrap();
        register(LISTED_STORE_ID).unwrap();

        let reason = register(UNLISTED_STORE_ID).unwrap_err().to_string();
        assert!(reason.contains("may have been decommissioned"), "{reason}");
    }

    #[test]
    fn restored_pd_admits_a_store_on_which_a_region_has_a_peer() {
        let stepper = Stepper::new(1);
        let pd = start_restored_pd(&stepper);
        let register = |store_id| stepper.block_on(pd.register_store(store(store_id)));
        register(LISTED_STORE_ID).unwrap();

        let mut region = first_region(10, 11, LISTED_STORE_ID);
        let leader = region.get_peers()[0].clone();

        let follower = region.mut_peers().push_default();
        follower.set_id(12);
        follower.set_store_id(UNLISTED_STORE_ID);

        let mut heartbeat = RegionHeartbeatRequest::default();
        heartbeat.set_region(region);
        heartbeat.set_leader(leader);
        heartbeat.set_term(6);

        let heartbeats = pd.region_heartbeats();
        stepper.block_on(heartbeats.send(heartbeat)).unwrap();

        register(UNLISTED_STORE_ID).unwrap();
    }
}
