//! Store and cluster bootstrap: creates the store identity and the cluster's first region.
//!
//! A store may crash between any two of these steps, so each step checks what is already done:
//!
//! 1. The identity (cluster id, store id, API version) is written to an engine that must be empty.
//!    From then on the data belongs to that cluster, and a PD of another cluster is rejected. So is
//!    a configuration with another API version, unless no stored data depends on the version.
//! 2. If the cluster has no region yet, a region with one peer is prepared: its region state and
//!    apply state are persisted together with the marker `PREPARE_BOOTSTRAP_KEY`.
//! 3. The store sends PD a `Bootstrap` request with itself and this region. PD either accepts it or
//!    reports that the cluster is already bootstrapped. A lost response is recovered by comparing
//!    PD's first region with the prepared one.
//! 4. The marker is removed.
//!
//! A store that joins an existing cluster has no region afterwards. PD moves replicas to it later.
//!
//! Each write is synced before the next step: the store must never lose a region that PD knows.

use std::collections::BTreeSet;
use std::path::Path;

use api_version::ApiVersion;
use data_files::DataFiles;
use engine_traits::{
    Cf, EngineIterator as _, IterOptions, KvEngine, WriteBatch as _, WriteOptions,
};
use kvproto::{metapb, raft_serverpb};
use pd_client::PdClient;
use protobuf::Message;
use txn_types::KeyRange;

use crate::raft_log::visit_unapplied_puts;
use crate::{Error, Result};

/// Initial term and index of a new region's Raft log; earlier state comes from bootstrap.
const INIT_LOG_TERM: u64 = 5;
const INIT_LOG_INDEX: u64 = 5;
/// Initial `conf_ver` and `version` of a new region's epoch.
const INIT_EPOCH: u64 = 1;

/// The identity of a bootstrapped store.
#[derive(Clone, Debug, PartialEq)]
pub struct Identity {
    /// The id of the store's cluster.
    pub cluster_id: u64,
    /// The store id.
    pub store_id: u64,
    /// The store's region with the smallest start key at startup; its id is 0 if the store had
    /// none.
    pub region: metapb::Region,
    /// The store's peer in that region.
    pub peer: metapb::Peer,
}

/// Loads or creates the store identity in `engine`, and creates the first region if the cluster has
/// none. `store` describes the store to PD; its id is filled in here. On success the stored API
/// version is `format`.
pub async fn bootstrap<E: KvEngine>(
    engine: &E,
    pd: &dyn PdClient,
    store: &mut metapb::Store,
    format: ApiVersion,
) -> Result<Identity> {
    let cluster_id = pd.cluster_id();
    let store_id = match read_ident(engine)? {
        Some(ident) => {
            if ident.get_cluster_id() != cluster_id {
                return Err(Error::ClusterIdMismatch {
                    stored: ident.get_cluster_id(),
                    pd: cluster_id,
                });
            }
            let store_id = ident.get_store_id();
            adopt_format(engine, ident, format)?;
            store_id
        }
        None => {
            let store_id = pd.alloc_id(1).await?;
            require_empty(engine)?;
            let mut ident = raft_serverpb::StoreIdent::default();
            ident.set_cluster_id(cluster_id);
            ident.set_store_id(store_id);
            ident.set_api_version(format.into());
            write_ident(engine, &ident)?;
            tracing::info!(cluster_id, store_id, "store identity written");
            store_id
        }
    };
    store.set_id(store_id);

    let prepared =
        match read::<E, metapb::Region>(engine, Cf::Default, keys::PREPARE_BOOTSTRAP_KEY)? {
            Some(region) => Some(region),
            None if pd.is_bootstrapped().await? => None,
            None => Some(prepare_region(engine, pd, store_id).await?),
        };
    if let Some(region) = prepared {
        bootstrap_cluster(engine, pd, store.clone(), region).await?;
    }
    let (region, peer) = own_region(engine, store_id)?.unwrap_or_default();
    Ok(Identity {
        cluster_id,
        store_id,
        region,
        peer,
    })
}

async fn prepare_region<E: KvEngine>(
    engine: &E,
    pd: &dyn PdClient,
    store_id: u64,
) -> Result<metapb::Region> {
    let mut peer = metapb::Peer::default();
    peer.set_store_id(store_id);
    let mut region = metapb::Region::default();
    region.set_id(pd.alloc_id(1).await?);
    peer.set_id(pd.alloc_id(1).await?);
    region.mut_region_epoch().set_conf_ver(INIT_EPOCH);
    region.mut_region_epoch().set_version(INIT_EPOCH);
    region.mut_peers().push(peer);

    let mut state = raft_serverpb::RegionLocalState::default();
    state.set_state(raft_serverpb::PeerState::Normal);
    state.set_region(region.clone());
    let mut apply = raft_serverpb::RaftApplyState::default();
    apply.set_applied_index(INIT_LOG_INDEX);
    apply.mut_truncated_state().set_index(INIT_LOG_INDEX);
    apply.mut_truncated_state().set_term(INIT_LOG_TERM);

    let mut batch = engine.write_batch();
    batch.put(Cf::Default, keys::PREPARE_BOOTSTRAP_KEY, &bytes(&region)?);
    batch.put(
        Cf::Raft,
        &keys::region_state_key(region.get_id()),
        &bytes(&state)?,
    );
    batch.put(
        Cf::Raft,
        &keys::apply_state_key(region.get_id()),
        &bytes(&apply)?,
    );
    engine.write(batch, &SYNCED)?;
    Ok(region)
}

/// Steps 3 and 4: bootstraps the cluster in PD and removes the marker.
async fn bootstrap_cluster<E: KvEngine>(
    engine: &E,
    pd: &dyn PdClient,
    store: metapb::Store,
    region: metapb::Region,
) -> Result<()> {
    let ours = match pd.bootstrap_cluster(store, region.clone()).await {
        Ok(_) => true,
        Err(pd_client::Error::AlreadyBootstrapped) => {
            let first = pd.get_region(Vec::new()).await?;
            first.is_some_and(|first| {
                first.region.get_id() == region.get_id()
                    && first.region.get_peers() == region.get_peers()
            })
        }
        Err(error) => return Err(error.into()),
    };
    let mut batch = engine.write_batch();
    batch.delete(Cf::Default, keys::PREPARE_BOOTSTRAP_KEY);
    if !ours {
        batch.delete(Cf::Raft, &keys::region_state_key(region.get_id()));
        batch.delete(Cf::Raft, &keys::apply_state_key(region.get_id()));
    }
    engine.write(batch, &SYNCED)?;
    tracing::info!(region_id = region.get_id(), ours, "cluster bootstrapped");
    Ok(())
}

const SYNCED: WriteOptions = WriteOptions {
    sync: true,
    disable_wal: false,
};

/// Returns the ids that the engine has stored, or `None` for a new store.
pub fn read_ident<E: KvEngine>(engine: &E) -> Result<Option<raft_serverpb::StoreIdent>> {
    read(engine, Cf::Default, keys::STORE_IDENT_KEY)
}

fn require_empty<E: KvEngine>(engine: &E) -> Result<()> {
    for cf in Cf::ALL {
        if engine.iter(cf, IterOptions::default())?.seek_to_first()? {
            return Err(Error::NotEmpty { cf: cf.name() });
        }
    }
    Ok(())
}

fn write_ident<E: KvEngine>(engine: &E, ident: &raft_serverpb::StoreIdent) -> Result<()> {
    let mut batch = engine.write_batch();
    batch.put(Cf::Default, keys::STORE_IDENT_KEY, &bytes(ident)?);
    Ok(engine.write(batch, &SYNCED)?)
}

/// Switches the stored API version to `format`, if it differs and no data depends on it.
fn adopt_format<E: KvEngine>(
    engine: &E,
    mut ident: raft_serverpb::StoreIdent,
    format: ApiVersion,
) -> Result<()> {
    let stored = ApiVersion::from(ident.get_api_version());
    if stored == format {
        return Ok(());
    }
    if let Some(cf) = find_incompatible_cf(engine, stored, format)? {
        return Err(Error::FormatMismatch {
            stored,
            configured: format,
            cf: cf.name(),
        });
    }
    ident.set_api_version(format.into());
    write_ident(engine, &ident)?;
    tracing::info!(?stored, ?format, "api version of the data changed");
    Ok(())
}

/// Rejects a change of the API version if stored data depends on it. After a crash, the Raft log
/// has writes that the engine lacks. They would be applied after [`bootstrap`] has checked it.
pub fn check_format(
    engine: &impl KvEngine,
    data_dir: &Path,
    data_files: &DataFiles,
    format: ApiVersion,
) -> Result<()> {
    let stored = read_ident(engine)?.map_or(format, |ident| ident.get_api_version().into());
    if stored == format {
        return Ok(());
    }

    let ranges = incompatible_ranges(stored, format);
    let mut incompatible_cf = find_incompatible_cf(engine, stored, format)?;
    visit_unapplied_puts(engine, data_dir, data_files, &mut |cf, key, _value| {
        if ranges.iter().any(|range| range.contains(key)) {
            incompatible_cf.get_or_insert(cf);
        }
    })?;

    match incompatible_cf {
        None => Ok(()),
        Some(cf) => Err(Error::FormatMismatch {
            stored,
            configured: format,
            cf: cf.name(),
        }),
    }
}

/// Returns the keys that two API versions encode differently. TiDB keys are the same in V1 and V2.
/// A V1TTL store holds only raw data, so any data prevents a switch to or from V1TTL.
fn incompatible_ranges(stored: ApiVersion, wanted: ApiVersion) -> Vec<KeyRange> {
    if [stored, wanted].contains(&ApiVersion::V1ttl) {
        return vec![KeyRange::new(b"", b"")];
    }

    // TiDB keys start with `m` or `t`, and encoding preserves the first byte.
    vec![
        KeyRange::new(b"", b"m"),
        KeyRange::new(b"n", b"t"),
        KeyRange::new(b"u", b""),
    ]
}

/// Returns a column family with data that the two API versions encode differently.
fn find_incompatible_cf<E: KvEngine>(
    engine: &E,
    stored: ApiVersion,
    wanted: ApiVersion,
) -> Result<Option<Cf>> {
    for cf in Cf::DATA {
        for KeyRange { start, end } in &incompatible_ranges(stored, wanted) {
            let within = IterOptions::between(keys::data_key(start), keys::data_end_key(end));
            if engine.iter(cf, within)?.seek_to_first()? {
                return Ok(Some(cf));
            }
        }
    }
    Ok(None)
}

fn region_states() -> IterOptions {
    IterOptions::between(
        keys::REGION_META_MIN_KEY.to_vec(),
        keys::REGION_META_MAX_KEY.to_vec(),
    )
}

/// Visits the stored state of each region, also of the removed ones.
fn visit_region_states(
    engine: &impl KvEngine,
    mut visit: impl FnMut(&raft_serverpb::RegionLocalState),
) -> Result<()> {
    let mut states = engine.iter(Cf::Raft, region_states())?;

    states.seek_to_first()?;
    while states.valid() {
        // A corrupt state is reported when its region is opened.
        visit(&Message::parse_from_bytes(states.value()).unwrap_or_default());
        states.next()?;
    }
    Ok(())
}

/// Returns the highest region, peer or store id in the stored region states.
pub fn highest_id<E: KvEngine>(engine: &E) -> Result<u64> {
    let mut highest = 0;

    visit_region_states(engine, |state| {
        let peers = state.get_region().get_peers().iter();
        let ids = peers.flat_map(|peer| [peer.get_id(), peer.get_store_id()]);

        highest = ids.fold(highest.max(state.get_region().get_id()), u64::max);
    })?;
    Ok(highest)
}

/// Returns the stores that have a peer of one of this store's regions.
pub(crate) fn peer_stores(engine: &impl KvEngine) -> Result<BTreeSet<u64>> {
    let mut store_ids = BTreeSet::new();

    visit_region_states(engine, |state| {
        if state.get_state() != raft_serverpb::PeerState::Tombstone {
            let peers = state.get_region().get_peers().iter();
            store_ids.extend(peers.map(metapb::Peer::get_store_id));
        }
    })?;
    Ok(store_ids)
}

/// Returns this store's region with the smallest start key, and its peer in that region.
fn own_region<E: KvEngine>(
    engine: &E,
    store_id: u64,
) -> Result<Option<(metapb::Region, metapb::Peer)>> {
    let mut iter = engine.iter(Cf::Raft, region_states())?;
    let mut first: Option<(metapb::Region, metapb::Peer)> = None;
    let mut more = iter.seek_to_first()?;
    while more {
        let mut state = parse::<raft_serverpb::RegionLocalState>(iter.key(), iter.value())?;
        let region = state.take_region();
        let mut peers = region.get_peers().iter();
        let peer = peers.find(|peer| peer.get_store_id() == store_id).cloned();
        let is_before = first
            .as_ref()
            .is_none_or(|(first, _)| region.get_start_key() < first.get_start_key());
        if let (raft_serverpb::PeerState::Normal, Some(peer), true) =
            (state.get_state(), peer, is_before)
        {
            let is_first = region.get_start_key().is_empty();
            first = Some((region, peer));
            if is_first {
                break;
            }
        }
        more = iter.next()?;
    }
    Ok(first)
}

fn read<E: KvEngine, M: Message>(engine: &E, cf: Cf, key: &[u8]) -> Result<Option<M>> {
    engine
        .get(cf, key)?
        .map(|value| parse(key, &value))
        .transpose()
}

fn parse<M: Message>(key: &[u8], value: &[u8]) -> Result<M> {
    M::parse_from_bytes(value).map_err(|error| Error::LocalState {
        key: key.to_vec(),
        detail: error.to_string(),
    })
}

fn bytes<M: Message>(message: &M) -> Result<Vec<u8>> {
    message.write_to_bytes().map_err(|error| Error::LocalState {
        key: Vec::new(),
        detail: error.to_string(),
    })
}

#[cfg(test)]
mod tests;
