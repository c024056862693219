//! For unit tests: a PD without a port in virtual time, and the store and region to bootstrap it.

use engine_mem::MemEngine;
use kvproto::metapb::{Region, Store};
use runtime::Stepper;

use crate::{PdConfig, PdInstance};

pub(crate) fn store(id: u64) -> Store {
    let mut store = Store::default();
    store.set_id(id);
    store.set_address(format!("store-{id}:1"));
    store.set_version("8.5.5".to_owned());
    store
}

/// Returns a region over all keys with one peer.
pub(crate) fn first_region(region_id: u64, peer_id: u64, store_id: u64) -> Region {
    let mut region = Region::default();
    region.set_id(region_id);
    region.mut_region_epoch().set_conf_ver(1);
    region.mut_region_epoch().set_version(1);

    let peer = region.mut_peers().push_default();
    peer.set_id(peer_id);
    peer.set_store_id(store_id);
    region
}

pub(crate) fn start_pd(stepper: &Stepper, engine: MemEngine) -> PdInstance {
    let config = PdConfig {
        separate_keyspaces: false,
        ..PdConfig::default()
    };

    PdInstance::start(&config, engine, &stepper.runtime()).unwrap()
}
