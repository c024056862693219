//! The states of a metadata engine (empty, standalone PD, group member), and the conversion from
//! standalone to member.
//!
//! A standalone PD keeps its keys under `pd/` (see `pd_etcd::meta_store`). A member keeps them as
//! region data, behind the prefix `z`. A member stores its identity under `pd/cluster_id`, in a
//! format version that a standalone PD rejects, because a standalone PD would not see the group's
//! committed state.
//!
//! Both copies can exist during the conversion. `pd/cluster_id` decides which one is valid, and it
//! changes in the same write that creates the region. The other copy is removed.

use std::path::Path;

use engine_traits::{
    Cf, EngineIterator as _, IterOptions, KvEngine, WriteBatch as _, WriteOptions,
};
use pd::{Error, Result};
use pd_etcd::meta_store::{EngineMetaStore, MetaStore as _, PREFIX, PREFIX_END, open, seal};

use crate::member::put_initial_region;
use crate::records::{self, OUTER};

pub(crate) const CLUSTER_ID: &[u8] = b"cluster_id";
/// The format version of [`CLUSTER_ID`] in a member's engine.
const VERSION: u8 = 2;
/// Bytes copied per write batch.
const BATCH_BYTES: usize = 4 << 20;

/// The cluster and member that own an engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) cluster_id: u64,
    pub(crate) member_id: u64,
}

/// Returns the engine's identity, or `None` if it is not a member's engine.
pub(crate) fn identity(engine: &impl KvEngine) -> Result<Option<Identity>> {
    let Some(value) = engine.get(Cf::Default, &key())? else {
        return Ok(None);
    };
    if value.first() == Some(&pd_etcd::meta_store::VERSION) {
        return Ok(None);
    }
    let payload = open(VERSION, CLUSTER_ID, &value)?;
    let ids = payload.first_chunk::<8>().zip(payload.last_chunk::<8>());
    match ids.filter(|_| payload.len() == 16) {
        Some((cluster_id, member_id)) => Ok(Some(Identity {
            cluster_id: u64::from_be_bytes(*cluster_id),
            member_id: u64::from_be_bytes(*member_id),
        })),
        None => Err(Error::Damaged {
            key: "cluster_id".to_owned(),
            detail: format!("{} bytes instead of 16", payload.len()),
        }),
    }
}

/// Returns whether the engine has never been written to.
pub(crate) fn is_new(engine: &impl KvEngine) -> Result<bool> {
    Ok(engine.get(Cf::Default, &key())?.is_none())
}

/// Writes the identity of a joining member to an empty engine.
pub(crate) fn claim(engine: &impl KvEngine, identity: Identity) -> Result<()> {
    let mut batch = engine.write_batch();
    batch.put(Cf::Default, &key(), &value(identity));
    Ok(engine.write(batch, &WriteOptions::SYNCED)?)
}

/// Converts the engine of a stopped standalone PD to that of the first member. The conversion may
/// be interrupted at any point and repeated.
pub(crate) fn convert(engine: &impl KvEngine, me: &kvproto::pdpb::Member) -> Result<Identity> {
    let standalone = EngineMetaStore::new(engine.clone());
    let cluster_id = standalone.get(CLUSTER_ID)?.ok_or(Error::Stopped)?;
    let cluster_id = cluster_id.as_slice().try_into().map(u64::from_be_bytes);
    let identity = Identity {
        cluster_id: cluster_id.map_err(|_| Error::Damaged {
            key: "cluster_id".to_owned(),
            detail: "not a 64-bit number".to_owned(),
        })?,
        member_id: me.get_member_id(),
    };
    clear(
        engine,
        &[OUTER, PREFIX].concat(),
        &[OUTER, PREFIX_END].concat(),
    )?;
    copy(engine, b"", OUTER)?;
    let mut batch = engine.write_batch();
    put_initial_region(&mut batch, &[identity.member_id]).map_err(crate::from_raft_error)?;
    records::put_first(&mut batch, me)?;
    batch.put(Cf::Default, &key(), &value(identity));
    engine.write(batch, &WriteOptions::SYNCED)?;
    tracing::info!(
        cluster_id = identity.cluster_id,
        member_id = identity.member_id,
        "converted standalone PD to the first member of a group"
    );
    Ok(identity)
}

/// Empties the engine of a server that is not a member, or not any more. Only metadata that was
/// [set aside](crate::lost_writes) stays.
pub(crate) fn wipe(engine: &impl KvEngine) -> Result<()> {
    let mut batch = engine.write_batch();
    for cf in [Cf::Default, Cf::Raft] {
        batch.delete_range(cf, &[0], &[u8::MAX]);
    }
    Ok(engine.write(batch, &WriteOptions::SYNCED)?)
}

pub(crate) fn file_error(path: &Path, error: &std::io::Error) -> Error {
    Error::Refused(format!("{}: {error}", path.display()))
}

/// Removes the standalone copy of the metadata that [`convert`] left behind.
pub(crate) fn remove_standalone_copy(engine: &impl KvEngine) -> Result<()> {
    clear(engine, PREFIX, &key())?;
    clear(engine, &[&key(), &b"\0"[..]].concat(), PREFIX_END)
}

fn key() -> Vec<u8> {
    [PREFIX, CLUSTER_ID].concat()
}

fn value(identity: Identity) -> Vec<u8> {
    let ids = [identity.cluster_id, identity.member_id].map(u64::to_be_bytes);
    seal(VERSION, CLUSTER_ID, ids.as_flattened())
}

fn clear(engine: &impl KvEngine, start: &[u8], end: &[u8]) -> Result<()> {
    let mut batch = engine.write_batch();
    batch.delete_range(Cf::Default, start, end);
    Ok(engine.write(batch, &WriteOptions::default())?)
}

/// Copies every key from behind the prefix `from` to behind `to`, except for the identity of a
/// member. A later synced write makes the copy durable.
pub(crate) fn copy(engine: &impl KvEngine, from: &[u8], to: &[u8]) -> Result<()> {
    let start = [from, PREFIX].concat();
    let options = IterOptions::between(start.clone(), [from, PREFIX_END].concat());
    let mut iterator = engine.iter(Cf::Default, options)?;
    let (mut batch, mut bytes) = (engine.write_batch(), 0);
    let mut valid = iterator.seek(&start)?;
    while valid {
        let (key, value) = (
            [to, &iterator.key()[from.len()..]].concat(),
            iterator.value(),
        );
        if key != self::key() {
            batch.put(Cf::Default, &key, value);
        }
        bytes += key.len() + value.len();
        valid = iterator.next()?;
        if bytes >= BATCH_BYTES || !valid {
            let full = std::mem::replace(&mut batch, engine.write_batch());
            engine.write(full, &WriteOptions::default())?;
            bytes = 0;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use engine_mem::MemEngine;
    use kvproto::metapb::{Peer, Region, Store};
    use pd::{PdConfig, PdInstance};
    use runtime::Stepper;

    use super::*;

    /// Returns the engine of a standalone PD that has bootstrapped a cluster and stopped.
    fn standalone(stepper: &Stepper) -> MemEngine {
        let engine = MemEngine::new();
        let instance = PdInstance::start(&PdConfig::default(), engine.clone(), &stepper.runtime());
        let instance = instance.unwrap();
        let mut store = Store::default();
        store.set_id(1);
        store.set_address("store-1:1".to_owned());
        store.set_version("8.5.5".to_owned());
        let mut region = Region::default();
        region.set_id(2);
        region.mut_region_epoch().set_version(1);
        region.mut_region_epoch().set_conf_ver(1);
        let mut peer = Peer::default();
        peer.set_id(3);
        peer.set_store_id(1);
        region.mut_peers().push(peer);
        stepper.block_on(async {
            instance.bootstrap(store, region).await.unwrap();
            instance.stopped().await;
        });
        engine
    }

    fn me() -> kvproto::pdpb::Member {
        let mut me = kvproto::pdpb::Member::default();
        me.set_member_id(7);
        me.set_name("first".to_owned());
        me
    }

    fn all(engine: &MemEngine, outer: &'static [u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
        EngineMetaStore::with_prefix(engine.clone(), outer)
            .scan(b"")
            .unwrap()
    }

    #[test]
    fn conversion_keeps_all_metadata_and_standalone_pd_rejects_it() {
        let stepper = Stepper::new(1);
        let engine = standalone(&stepper);
        let before = all(&engine, b"");
        assert!(before.len() > 5);
        assert!(!is_new(&engine).unwrap());
        assert_eq!(identity(&engine).unwrap(), None);
        let became = convert(&engine, &me()).unwrap();
        let engine = engine.crash();
        assert_eq!(identity(&engine).unwrap(), Some(became));
        assert_eq!(records::all(&engine).unwrap(), [me()]);
        assert!(crate::member::is_bootstrapped(&engine).unwrap());
        remove_standalone_copy(&engine).unwrap();
        let mut after = all(&engine, OUTER);
        after.retain(|(key, _)| !key.starts_with(b"member/"));
        assert_eq!(after, before);
        let rejected = PdInstance::start(&PdConfig::default(), engine, &stepper.runtime());
        let rejected = rejected.err().unwrap().to_string();
        assert!(rejected.contains("format 2"), "{rejected}");
    }

    #[test]
    fn interrupted_conversion_starts_over() {
        let stepper = Stepper::new(2);
        let engine = standalone(&stepper);
        let before = all(&engine, b"");
        copy(&engine, b"", OUTER).unwrap();
        // Only the first half of the conversion reaches the disk.
        engine.sync_wal().unwrap();
        let engine = engine.crash();
        assert_eq!(identity(&engine).unwrap(), None);
        let instance = PdInstance::start(&PdConfig::default(), engine.clone(), &stepper.runtime());
        let changed = instance.unwrap();
        stepper.block_on(async {
            changed.ids(5_000).await.unwrap();
            changed.stopped().await;
        });
        let newer = all(&engine, b"");
        assert_ne!(newer, before);
        convert(&engine, &me()).unwrap();
        let mut after = all(&engine, OUTER);
        after.retain(|(key, _)| !key.starts_with(b"member/"));
        assert_eq!(after, newer);
    }

    #[test]
    fn joining_member_persists_its_identity() {
        let engine = MemEngine::new();
        assert!(is_new(&engine).unwrap());
        let mine = Identity {
            cluster_id: u64::MAX,
            member_id: 5,
        };
        claim(&engine, mine).unwrap();
        assert_eq!(identity(&engine.crash()).unwrap(), Some(mine));
        let mut batch = engine.write_batch();
        batch.put(Cf::Default, &key(), &seal(VERSION, CLUSTER_ID, b"short"));
        engine.write(batch, &WriteOptions::SYNCED).unwrap();
        assert!(identity(&engine).is_err());
    }
}
