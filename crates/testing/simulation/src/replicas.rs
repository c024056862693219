//! Replica consistency after healing: the regions cover the key space, and their replicas are
//! equal.

use engine_mem::MemEngine;
use engine_traits::{Cf, EngineIterator as _, IterOptions, Iterable as _};
use kvproto::metapb::{Peer, Region};

use crate::cluster::Cluster;
use crate::pd_cluster::Route;

type Contents = Vec<(Cf, Vec<u8>, Vec<u8>)>;

/// Returns the first inconsistency, if any.
pub(crate) fn difference(cluster: &Cluster) -> Option<String> {
    let (routes, stores) = (cluster.pd.routes(), cluster.stores());
    let mut end = Vec::new();
    for (number, route) in routes.iter().enumerate() {
        let region = &route.region;
        if *region.get_start_key() != *end || (number > 0 && end.is_empty()) {
            return Some(format!("no region starts at {end:?}"));
        }
        end = region.get_end_key().to_vec();
        let mut hosts = region.get_peers().iter().map(Peer::get_store_id);
        if let Some(store_id) = hosts.find(|it| !stores.contains(it)) {
            let region_id = region.get_id();
            return Some(format!(
                "region {region_id} has a peer on lost store {store_id}"
            ));
        }
        let mut replicas = region.get_peers().iter().map(|peer| {
            let store_id = peer.get_store_id();
            (store_id, contents(&cluster.disk(store_id), region))
        });
        let (first, expected) = replicas.next()?;
        if let Some((other, found)) = replicas.find(|(_, found)| *found != expected) {
            let region_id = region.get_id();
            let only = |these: &Contents, those: &Contents| {
                let entry = these.iter().find(|it| !those.contains(it));
                entry.map(|(cf, key, value)| format!("{cf:?} {key:?} {value:?}"))
            };
            return Some(format!(
                "stores {first} and {other} differ in region {region_id}: only one of them has {:?}, only the other {:?}",
                only(&expected, &found),
                only(&found, &expected)
            ));
        }
    }
    if let Some(store_id) = stores
        .into_iter()
        .find(|it| !is_tidy(cluster, *it, &routes))
    {
        return Some(format!("store {store_id} has data outside its regions"));
    }
    (routes.is_empty() || !end.is_empty()).then(|| format!("no region starts at {end:?}"))
}

/// Returns whether a store has data only for its own regions: a removed replica must leave none.
fn is_tidy(cluster: &Cluster, store_id: u64, routes: &[Route]) -> bool {
    let engine = cluster.disk(store_id);
    let is_own = |route: &&Route| {
        let mut peers = route.region.get_peers().iter();
        peers.any(|peer| peer.get_store_id() == store_id)
    };
    let own = routes.iter().filter(is_own);
    let own: usize = own.map(|it| contents(&engine, &it.region).len()).sum();
    own == contents(&engine, &Region::default()).len()
}

fn contents(engine: &MemEngine, region: &Region) -> Contents {
    let lower = keys::data_key(region.get_start_key());
    let upper = keys::data_end_key(region.get_end_key());
    let mut found = Vec::new();
    for cf in Cf::DATA {
        let bounds = IterOptions::between(lower.clone(), upper.clone());
        let mut iter = engine.iter(cf, bounds).unwrap();
        let mut more = iter.seek_to_first().unwrap();
        while more {
            found.push((cf, iter.key().to_vec(), iter.value().to_vec()));
            more = iter.next().unwrap();
        }
    }
    found
}
