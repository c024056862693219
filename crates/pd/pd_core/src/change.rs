//! Metadata changes: the effect of a request, as data.
//!
//! Planning turns a request into changes without modifying the state. The writer task applies them
//! and writes the durable ones in one batch before it responds. At startup, the entries on disk are
//! applied through the same changes. When metadata is replicated, these changes are the unit of
//! replication.

use kvproto::keyspacepb::KeyspaceMeta;
use kvproto::metapb::{Cluster, Region, Store};
use kvproto::pdpb::StoreStats;
use pd_etcd::meta_store::{MetaBatch, corrupt, number_value, parse_number};
use pd_etcd::{Error, EtcdChange, Result};
use protobuf::Message;
use semver::Version;

use crate::gc::{Barrier, NULL_KEYSPACE, Place, Points};
use crate::regions::RegionInfo;

pub(crate) const CLUSTER: &[u8] = b"cluster";
const CLUSTER_VERSION: &[u8] = b"cluster_version";
pub(crate) const ID_WINDOW: &[u8] = b"id_window";
const GC_POINTS: &[u8] = b"gc_points";
const GC_POINTS_OF: &[u8] = b"gc_points/";
const GC_CLAIMED: &[u8] = b"gc_claimed";
const BARRIER: &[u8] = b"barrier/";
const BARRIER_OF: &[u8] = b"barrier_of/";
const BARRIER_GLOBAL: &[u8] = b"barrier_global/";
const EXTERNAL_TS: &[u8] = b"external_ts";
const KEYSPACE: &[u8] = b"keyspace/";
pub(crate) const REGION: &[u8] = b"region/";
/// The first key after those of all regions.
pub(crate) const AFTER_REGIONS: &[u8] = b"region0";
const STORE: &[u8] = b"store/";

/// One change to PD's metadata.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// Creates or updates the cluster metadata. Durable.
    ClusterPut(Cluster),
    /// Sets the cluster version. Durable.
    ClusterVersion(Version),
    /// Sets the end of the id window. Durable.
    IdWindow(u64),
    /// Marks ids as allocated. In memory only: a restart skips to the end of the window.
    IdsUsed(u64),
    /// Sets a store's metadata. Durable.
    StorePut(Box<Store>),
    /// Records a store's statistics. In memory only: the next store heartbeat repeats them.
    StoreSeen {
        /// The statistics of the store heartbeat.
        stats: Box<StoreStats>,
        /// The arrival time, in nanoseconds since the Unix epoch.
        unix_nanos: i64,
    },
    /// Records a region whose range, epoch or peers changed. Only that metadata is durable.
    RegionPut(Box<RegionInfo>),
    /// Records a heartbeat of a region whose metadata is unchanged. In memory only.
    RegionSeen(Box<RegionInfo>),
    /// Deletes a region that other regions replaced. Durable.
    RegionDelete(u64),
    /// Sets the safe points of a scope. Durable.
    GcPoints(u32, Points),
    /// Records whether a client has taken over GC. Durable.
    GcClaimed(bool),
    /// Sets a service's GC barrier. Durable.
    BarrierPut(Place, String, Barrier),
    /// Deletes a service's GC barrier. Durable.
    BarrierDelete(Place, String),
    /// Creates or updates a keyspace. Durable.
    KeyspacePut(Box<KeyspaceMeta>),
    /// Sets the external timestamp, which another cluster uses. Durable.
    ExternalTs(u64),
    /// Records a store's min resolved ts. In memory only: the store reports it every second.
    MinResolvedSeen {
        /// The store.
        store_id: u64,
        /// The store holds no lock of an older transaction.
        ts: u64,
    },
    /// A change to the etcd store.
    Etcd(EtcdChange),
}

/// Whether a change has to survive a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Durability {
    /// Not written to disk.
    Memory,
    /// Written without a sync. A crash may lose it, and its source then reports it again.
    Repeated,
    /// Synced before any response reveals it.
    Promised,
}

impl Change {
    /// Returns whether the change has to survive a crash.
    pub fn durability(&self) -> Durability {
        match self {
            Change::IdsUsed(_)
            | Change::StoreSeen { .. }
            | Change::RegionSeen(_)
            | Change::MinResolvedSeen { .. }
            | Change::Etcd(EtcdChange::LeaseRenew { .. }) => Durability::Memory,
            // Region leaders report them again.
            Change::RegionPut(_) | Change::RegionDelete(_) => Durability::Repeated,
            Change::ClusterPut(_)
            | Change::ClusterVersion(_)
            | Change::IdWindow(_)
            | Change::StorePut(_)
            | Change::GcPoints(..)
            | Change::GcClaimed(_)
            | Change::BarrierPut(..)
            | Change::BarrierDelete(..)
            | Change::KeyspacePut(_)
            | Change::ExternalTs(_)
            | Change::Etcd(_) => Durability::Promised,
        }
    }

    /// Returns whether the metadata stays valid if a crash loses any suffix of the change's writes.
    /// A plan of such changes needs no atomic batch, and so may have any size.
    pub(crate) fn is_divisible(&self) -> bool {
        match self {
            // Its first write makes the old records unreadable. The others only delete them.
            Change::Etcd(EtcdChange::Compact { .. }) => true,
            change => change.durability() != Durability::Promised,
        }
    }

    /// Adds the change's writes, if any, to `batch`.
    pub fn encode(&self, batch: &mut MetaBatch) -> Result<()> {
        match self {
            Change::ClusterPut(cluster) => batch.put(CLUSTER.to_vec(), message_value(cluster)?),
            Change::ClusterVersion(version) => {
                batch.put(CLUSTER_VERSION.to_vec(), version.to_string().into_bytes())
            }
            Change::IdWindow(end) => batch.put(ID_WINDOW.to_vec(), number_value(*end)),
            Change::StorePut(store) => {
                batch.put(numbered(STORE, store.get_id()), message_value(&**store)?);
            }
            Change::RegionPut(info) => {
                let key = numbered(REGION, info.region.get_id());
                batch.put(key, message_value(&info.region)?);
            }
            Change::RegionDelete(region_id) => batch.delete(numbered(REGION, *region_id)),
            Change::GcPoints(scope, points) => {
                batch.put(points_key(*scope), pair_value(points.txn, points.gc));
            }
            Change::GcClaimed(true) => batch.put(GC_CLAIMED.to_vec(), Vec::new()),
            Change::GcClaimed(false) => batch.delete(GC_CLAIMED.to_vec()),
            Change::BarrierPut(place, id, barrier) => {
                let value = pair_value(barrier.ts, barrier.expires_at.cast_unsigned());
                batch.put(barrier_key(*place, id), value);
            }
            Change::BarrierDelete(place, id) => batch.delete(barrier_key(*place, id)),
            Change::ExternalTs(ts) => batch.put(EXTERNAL_TS.to_vec(), number_value(*ts)),
            Change::Etcd(change) => change.encode(batch)?,
            Change::KeyspacePut(meta) => {
                let key = numbered(KEYSPACE, u64::from(meta.get_id()));
                batch.put(key, message_value(&**meta)?);
            }
            Change::IdsUsed(_)
            | Change::StoreSeen { .. }
            | Change::RegionSeen(_)
            | Change::MinResolvedSeen { .. } => {}
        }
        Ok(())
    }

    /// Decodes the change that wrote this entry. Returns `None` for entries that are not part of
    /// the state, such as the TSO bound.
    pub fn decode(key: &[u8], value: &[u8]) -> Result<Option<Change>> {
        let change = if key == CLUSTER {
            Change::ClusterPut(parse_message::<Cluster>(key, value)?)
        } else if key == CLUSTER_VERSION {
            let text = std::str::from_utf8(value).ok();
            let version = text.and_then(|text| Version::parse(text).ok());
            Change::ClusterVersion(version.ok_or_else(|| corrupt(key, "not a version".to_owned()))?)
        } else if key == ID_WINDOW {
            Change::IdWindow(parse_number(key, value)?)
        } else if key == GC_POINTS {
            Change::GcPoints(NULL_KEYSPACE, parse_points(key, value)?)
        } else if let Some(scope) = key.strip_prefix(GC_POINTS_OF) {
            Change::GcPoints(parse_scope(key, scope)?, parse_points(key, value)?)
        } else if key == GC_CLAIMED {
            Change::GcClaimed(true)
        } else if key == EXTERNAL_TS {
            Change::ExternalTs(parse_number(key, value)?)
        } else if key.starts_with(STORE) {
            Change::StorePut(Box::new(parse_message::<Store>(key, value)?))
        } else if key.starts_with(REGION) {
            let region = parse_message::<Region>(key, value)?;
            Change::RegionPut(Box::new(RegionInfo::new(region)))
        } else if key.starts_with(KEYSPACE) {
            Change::KeyspacePut(Box::new(parse_message::<KeyspaceMeta>(key, value)?))
        } else if let Some(id) = key.strip_prefix(BARRIER) {
            parse_barrier(key, Place::Scope(NULL_KEYSPACE), id, value)?
        } else if let Some(id) = key.strip_prefix(BARRIER_GLOBAL) {
            parse_barrier(key, Place::Global, id, value)?
        } else if let Some(rest) = key.strip_prefix(BARRIER_OF) {
            let (scope, id) = rest
                .split_at_checked(4)
                .ok_or_else(|| corrupt(key, "no keyspace".to_owned()))?;
            let place = Place::Scope(parse_scope(key, scope)?);
            parse_barrier(key, place, id, value)?
        } else if let Some(change) = EtcdChange::decode(key, value)? {
            Change::Etcd(change)
        } else {
            return Ok(None);
        };
        Ok(Some(change))
    }
}

fn numbered(topic: &[u8], id: u64) -> Vec<u8> {
    [topic, &id.to_be_bytes()].concat()
}

fn points_key(scope: u32) -> Vec<u8> {
    match scope {
        NULL_KEYSPACE => GC_POINTS.to_vec(),
        _ => [GC_POINTS_OF, &scope.to_be_bytes()].concat(),
    }
}

fn barrier_key(place: Place, id: &str) -> Vec<u8> {
    match place {
        Place::Global => [BARRIER_GLOBAL, id.as_bytes()].concat(),
        Place::Scope(NULL_KEYSPACE) => [BARRIER, id.as_bytes()].concat(),
        Place::Scope(scope) => [BARRIER_OF, &scope.to_be_bytes(), id.as_bytes()].concat(),
    }
}

fn parse_scope(key: &[u8], scope: &[u8]) -> Result<u32> {
    let scope = scope.try_into().map(u32::from_be_bytes);
    scope.map_err(|_| corrupt(key, "not a keyspace id".to_owned()))
}

fn parse_points(key: &[u8], value: &[u8]) -> Result<Points> {
    let (txn, gc) = parse_pair(key, value)?;
    if gc > txn {
        return Err(corrupt(
            key,
            "GC safe point is above the txn safe point".to_owned(),
        ));
    }
    Ok(Points { txn, gc })
}

fn parse_barrier(key: &[u8], place: Place, id: &[u8], value: &[u8]) -> Result<Change> {
    let id = String::from_utf8(id.to_vec());
    let id = id.map_err(|_| corrupt(key, "not a barrier id".to_owned()))?;
    let (ts, expires_at) = parse_pair(key, value)?;
    let expires_at = expires_at.cast_signed();
    Ok(Change::BarrierPut(place, id, Barrier { ts, expires_at }))
}

fn message_value(message: &impl Message) -> Result<Vec<u8>> {
    message
        .write_to_bytes()
        .map_err(|error| Error::Refused(format!("failed to encode message: {error}")))
}

fn parse_message<M: Message>(key: &[u8], value: &[u8]) -> Result<M> {
    M::parse_from_bytes(value).map_err(|error| corrupt(key, error.to_string()))
}

fn pair_value(first: u64, second: u64) -> Vec<u8> {
    [number_value(first), number_value(second)].concat()
}

fn parse_pair(key: &[u8], value: &[u8]) -> Result<(u64, u64)> {
    let (first, second) = value
        .split_at_checked(8)
        .ok_or_else(|| corrupt(key, "too short".to_owned()))?;
    Ok((parse_number(key, first)?, parse_number(key, second)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspaces::default_keyspace;

    fn samples() -> Vec<Change> {
        let mut store = Store::default();
        store.set_id(u64::MAX);
        store.set_address("a:1".to_owned());
        let mut region = Region::default();
        region.set_id(7);
        region.set_start_key(b"k".to_vec());
        let mut cluster = Cluster::default();
        cluster.set_id(1);
        vec![
            Change::ClusterPut(cluster),
            Change::ClusterVersion(Version::new(8, 5, 5)),
            Change::IdWindow(1000),
            Change::StorePut(Box::new(store)),
            Change::RegionPut(Box::new(RegionInfo::new(region))),
            Change::GcPoints(NULL_KEYSPACE, Points { txn: 9, gc: 8 }),
            Change::GcPoints(7, Points { txn: 4, gc: 4 }),
            Change::GcClaimed(true),
            Change::ExternalTs(u64::MAX),
            Change::BarrierPut(
                Place::Scope(7),
                "br/1".to_owned(),
                Barrier {
                    ts: 3,
                    expires_at: 5,
                },
            ),
            Change::BarrierPut(
                Place::Global,
                "br/1".to_owned(),
                Barrier {
                    ts: 4,
                    expires_at: 5,
                },
            ),
            Change::BarrierPut(
                Place::Scope(NULL_KEYSPACE),
                "br/1".to_owned(),
                Barrier {
                    ts: 3,
                    expires_at: i64::MAX,
                },
            ),
            Change::BarrierPut(
                Place::Scope(NULL_KEYSPACE),
                "x".to_owned(),
                Barrier {
                    ts: 3,
                    expires_at: -1,
                },
            ),
            Change::KeyspacePut(Box::new(default_keyspace(5))),
        ]
    }

    #[test]
    fn durable_changes_come_back_from_disk() {
        use pd_etcd::meta_store::{EngineMetaStore, MetaStore as _};
        let engine = engine_mem::MemEngine::new();
        let store = EngineMetaStore::new(engine.clone());
        for change in samples() {
            let mut batch = MetaBatch::default();
            change.encode(&mut batch).unwrap();
            store.write(batch).unwrap();
        }
        let mut found: Vec<String> = EngineMetaStore::new(engine.crash())
            .scan(b"")
            .unwrap()
            .iter()
            .map(|(key, value)| format!("{:?}", Change::decode(key, value).unwrap().unwrap()))
            .collect();
        let mut expected: Vec<String> = samples().iter().map(|c| format!("{c:?}")).collect();
        found.sort();
        expected.sort();
        assert_eq!(found, expected);
    }

    /// Pins the on-disk format of a barrier: a timestamp, and the last second at which it holds.
    #[test]
    fn barriers_have_these_bytes() {
        let value = b"\x06\x7a\x3d\x00\x00\x00\x00\x05\0\0\0\0\x69\x44\x2a\x10";
        let barrier = Barrier {
            ts: 466_752_581_595_561_989,
            expires_at: 1_766_074_896,
        };
        for (key, place) in [
            (b"barrier/br".as_slice(), Place::Scope(NULL_KEYSPACE)),
            (b"barrier_global/br", Place::Global),
            (b"barrier_of/\0\0\0\x07br", Place::Scope(7)),
        ] {
            let change = Change::BarrierPut(place, "br".to_owned(), barrier);
            assert_eq!(Change::decode(key, value), Ok(Some(change.clone())));
            let mut batch = MetaBatch::default();
            change.encode(&mut batch).unwrap();
            let mut expected = MetaBatch::default();
            expected.put(key.to_vec(), value.to_vec());
            assert_eq!(batch, expected);
        }
    }

    #[test]
    fn in_memory_changes_write_nothing_and_invalid_entries_are_rejected() {
        let mut batch = MetaBatch::default();
        Change::IdsUsed(4).encode(&mut batch).unwrap();
        Change::RegionSeen(Box::default())
            .encode(&mut batch)
            .unwrap();
        assert!(batch.is_empty());
        assert_eq!(Change::decode(b"tso_bound", b"whatever"), Ok(None));
        for (key, value) in [
            (CLUSTER_VERSION, b"x".as_slice()),
            (ID_WINDOW, b"123"),
            (GC_POINTS, b"123"),
            (b"store/12345678", b"\xff\xff"),
            (GC_POINTS, b"\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02"),
            (b"gc_points/123", b"0123456789abcdef"),
            (b"barrier/\xff", b"0123456789abcdef"),
            (b"barrier_of/123", b"0123456789abcdef"),
        ] {
            assert!(
                Change::decode(key, value).is_err(),
                "{}",
                key.escape_ascii()
            );
        }
    }
}
