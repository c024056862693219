//! Tells PD the keyspace ids of which this store has data, so that no new keyspace gets one.

use std::collections::BTreeSet;

use cluster_control::{KEYSPACES_WITH_DATA, rpc};
use engine_rocks::RocksEngine;
use engine_traits::{Cf, EngineIterator as _, IterOptions, KvEngine};
use futures::FutureExt as _;
use runtime::Runtime;
use store_tasks::StoreContext;

use super::Services;

/// The first byte of raw keys and of transactional keys under API V2.
const MODES: [u8; 2] = *b"rx";
const ID_MAX: u32 = (1 << 24) - 1;

pub(super) fn start(store: &StoreContext<'_, RocksEngine>, services: &mut Services) {
    let engine = store.regions.kv_engine().clone();
    let runtime = store.node.runtime.clone();

    services.add(move || service(engine.clone(), runtime.clone()));
}

fn service<E: KvEngine>(engine: E, runtime: Runtime) -> grpcio::Service {
    rpc::service(KEYSPACES_WITH_DATA, move |first_id: u32| {
        let engine = engine.clone();
        let search = async move { ids_with_data(&engine, first_id) };

        // The seeks may wait for the disk.
        let thread = runtime.spawner.spawn_dedicated("keyspace-data", search);
        let response = async move {
            let ids = thread.await.map_err(|error| error.to_string())?;
            ids.map_err(|error| error.to_string())
        };
        response.boxed()
    })
}

/// Returns the ids from `first_id` on that have an entry, with one seek for each.
fn ids_with_data(engine: &impl KvEngine, first_id: u32) -> engine_traits::Result<BTreeSet<u32>> {
    let mut ids = BTreeSet::new();

    for cf in [Cf::Default, Cf::Write, Cf::Lock] {
        let mut entries = engine.iter(cf, IterOptions::default())?;

        for mode in MODES {
            let mut next_id = first_id;
            while next_id <= ID_MAX {
                // The encoding of a key leaves its first bytes as they are.
                let [_, high, middle, low] = next_id.to_be_bytes();
                if !entries.seek(&keys::data_key(&[mode, high, middle, low]))? {
                    break;
                }

                let id = match *entries.key() {
                    [keys::DATA_PREFIX, first, high, middle, low, ..] if first == mode => {
                        u32::from_be_bytes([0, high, middle, low])
                    }
                    _ => break,
                };
                ids.insert(id);
                next_id = id + 1;
            }
        }
    }
    Ok(ids)
}
