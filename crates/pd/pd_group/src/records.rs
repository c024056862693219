//! The member records in the metadata: each member's identity and URLs, and the removed members.
//!
//! A record is written before its member is added to the Raft group, and deleted before the member
//! is removed from it. A member is therefore reachable for as long as its vote is needed.

use engine_traits::{Cf, KvEngine, WriteBatch};
use kvproto::bounded;
use kvproto::pdpb::Member;
use pd::{Error, Result};
use pd_etcd::meta_store::{EngineMetaStore, MetaBatch, MetaStore as _};
use protobuf::Message as _;

/// The prefix of all metadata keys in a member's engine, where they are region data.
pub(crate) const OUTER: &[u8] = keys::DATA_PREFIX_KEY;
pub(crate) const MEMBER: &[u8] = b"member/";
const LEFT: &[u8] = b"left/";

/// Returns all member records, ordered by id.
pub(crate) fn all(engine: &impl KvEngine) -> Result<Vec<Member>> {
    let records = store(engine).scan(MEMBER)?;
    let records = records.into_iter().map(|(key, value)| parse(&key, &value));
    records.collect()
}

/// Returns the record of one member.
pub(crate) fn of(engine: &impl KvEngine, member_id: u64) -> Result<Option<Member>> {
    let key = key(MEMBER, member_id);
    let value = store(engine).get(&key)?;
    value.map(|value| parse(&key, &value)).transpose()
}

/// Returns whether a member has been removed permanently.
pub(crate) fn has_left(engine: &impl KvEngine, member_id: u64) -> Result<bool> {
    // A standalone PD has such records after a forced new cluster.
    let (standalone, key) = (EngineMetaStore::new(engine.clone()), key(LEFT, member_id));
    Ok(store(engine).get(&key)?.is_some() || standalone.get(&key)?.is_some())
}

/// Adds a member's record to `batch`.
pub(crate) fn put(batch: &mut MetaBatch, member: &Member) -> Result<()> {
    batch.put(key(MEMBER, member.get_member_id()), bytes(member)?);
    Ok(())
}

/// Marks a member as permanently removed and deletes its record.
pub(crate) fn leave(batch: &mut MetaBatch, member_id: u64) {
    batch.delete(key(MEMBER, member_id));
    batch.put(key(LEFT, member_id), Vec::new());
}

/// Adds the first member's record to the batch that creates the region.
pub(crate) fn put_first(batch: &mut impl WriteBatch, member: &Member) -> Result<()> {
    let mut record = MetaBatch::default();
    put(&mut record, member)?;
    for (key, value) in record.entries() {
        batch.put(
            Cf::Default,
            &[OUTER, &key].concat(),
            &value.unwrap_or_default(),
        );
    }
    Ok(())
}

pub(crate) fn store<E: KvEngine>(engine: &E) -> EngineMetaStore<E> {
    EngineMetaStore::with_prefix(engine.clone(), OUTER)
}

fn key(kind: &[u8], member_id: u64) -> Vec<u8> {
    [kind, &member_id.to_be_bytes()].concat()
}

fn bytes(member: &Member) -> Result<Vec<u8>> {
    let written = member.write_to_bytes();
    written.map_err(|error| Error::InvalidValue(format!("member record: {error}")))
}

pub(crate) fn parse(key: &[u8], value: &[u8]) -> Result<Member> {
    bounded::parse(value).map_err(|error| Error::Damaged {
        key: key.escape_ascii().to_string(),
        detail: error.to_string(),
    })
}
