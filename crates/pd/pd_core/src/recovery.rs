//! Prepares the metadata of a PD that continues a cluster from a stale copy, or from none.
//!
//! The lost members may have allocated ids and timestamps that no survivor knows. So both start
//! above every known value, by a margin that exceeds what a survivor can have missed.

use cluster_control::Floors;
use cluster_control::tso_pauses::TsoPauses;
use kvproto::metapb::Cluster;
use pd_etcd::meta_store::{MetaBatch, MetaStore, number_value, parse_number};
use pd_etcd::{Error, Result};

use crate::ID_MARGIN;
use crate::change::{CLUSTER, Change, ID_WINDOW};
use crate::keyspaces::default_keyspace;
use crate::oracle::{BOUND_KEY, PAUSES_KEY};
use crate::state::MAX_PEER_COUNT;
use crate::tso::{BOUND_AHEAD_MS, LOGICAL_END, PHYSICAL_MAX};

/// The lost leader's bound was ahead of its clock, which may have been ahead of the others.
const TSO_MARGIN_MS: u64 = 2 * BOUND_AHEAD_MS;

/// Returns the highest id and timestamp that PD may have allocated according to `store`.
pub fn stored_floors(store: &dyn MetaStore) -> Result<Floors> {
    let number = |key| store.get(key)?.map_or(Ok(0), |it| parse_number(key, &it));
    Ok(Floors {
        id: number(ID_WINDOW)?,
        tso_ms: number(BOUND_KEY)?,
    })
}

/// Returns the writes after which the cluster is bootstrapped, and ids and timestamps continue
/// above `known`, above those in `store` and above the clock.
pub fn plan(
    store: &dyn MetaStore,
    cluster_id: u64,
    known: Floors,
    unix_ms: u64,
) -> Result<MetaBatch> {
    let Floors { id, tso_ms } = known.max(stored_floors(store)?);
    if id > u64::MAX / 2 || tso_ms >= PHYSICAL_MAX - TSO_MARGIN_MS {
        let text = format!("id {id} or timestamp {tso_ms} ms is too large to continue from");
        return Err(Error::InvalidArgument(text));
    }
    let mut batch = MetaBatch::default();
    Change::IdWindow(id + ID_MARGIN).encode(&mut batch)?;
    let bound = tso_ms.max(unix_ms) + TSO_MARGIN_MS;
    batch.put(BOUND_KEY.to_vec(), number_value(bound));

    // The records of range deletions may be lost, so no watch or read may trust an earlier time.
    let pauses = TsoPauses::all_before(bound * LOGICAL_END);
    batch.put(PAUSES_KEY.to_vec(), pauses.encode());

    if store.get(CLUSTER)?.is_none() {
        let mut cluster = Cluster::default();
        cluster.set_id(cluster_id);
        cluster.set_max_peer_count(MAX_PEER_COUNT);
        Change::ClusterPut(cluster).encode(&mut batch)?;
        let keyspace = default_keyspace((unix_ms / 1000).cast_signed());
        Change::KeyspacePut(Box::new(keyspace)).encode(&mut batch)?;
    }
    Ok(batch)
}

/// Returns whether the cluster of `store` is bootstrapped.
pub fn is_bootstrapped(store: &dyn MetaStore) -> Result<bool> {
    Ok(store.get(CLUSTER)?.is_some())
}
