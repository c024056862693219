//! Changes to the etcd store and their on-disk format.
//!
//! One write is one record under `etcd/log/` + revision + index in the transaction, both
//! big-endian, so that reading in key order replays history. All records of a transaction are in
//! one batch.

use crate::meta_store::{MetaBatch, corrupt, number_value, parse_number};
use crate::{Error, Result};
use kvproto_messages::mvccpb::{Event, Event_EventType, KeyValue};
use protobuf::Message as _;
use runtime::Instant;

/// The prefix of all keys of the etcd store.
const TOPIC: &[u8] = b"etcd/";
const COMPACTED: &[u8] = b"etcd/compacted";
const LEASE: &[u8] = b"etcd/lease/";
const LOG: &[u8] = b"etcd/log/";

/// The position of a write in history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The transaction's revision.
    pub revision: i64,
    /// The index within the transaction.
    pub sub: u32,
}

/// A write to one key.
#[derive(Clone, Debug, PartialEq)]
pub enum KeyWrite {
    /// Sets the key. All fields are filled in.
    Put(KeyValue),
    /// Deletes the key.
    Delete(Vec<u8>),
}

impl KeyWrite {
    /// Returns the value of the write's record.
    pub fn encode(&self) -> Result<Vec<u8>> {
        event_of(self)
            .write_to_bytes()
            .map_err(|error| Error::Refused(format!("failed to encode event: {error}")))
    }
}

/// One change to the etcd store.
#[derive(Clone, Debug, PartialEq)]
pub enum EtcdChange {
    /// Writes one key. Durable.
    Write(Position, KeyWrite),
    /// Discards history before `revision`. Durable.
    Compact {
        /// The earliest revision that can be read from now on.
        revision: i64,
        /// The store's revision, which must survive even if all its records are dropped.
        current: i64,
        /// The records that are no longer readable.
        dropped: Vec<Position>,
    },
    /// Grants a lease. Durable, except for its expiry time.
    LeaseGrant {
        /// The lease id.
        id: i64,
        /// The TTL in seconds.
        ttl: i64,
        /// The expiry time.
        expires_at: Instant,
    },
    /// Revokes a lease. Durable.
    LeaseRevoke(i64),
    /// Renews a lease after a keep-alive. In memory only.
    LeaseRenew {
        /// The lease id.
        id: i64,
        /// The new expiry time.
        expires_at: Instant,
    },
}

impl EtcdChange {
    /// Adds the change's writes, if any, to `batch`.
    pub fn encode(&self, batch: &mut MetaBatch) -> Result<()> {
        match self {
            EtcdChange::Write(position, write) => {
                batch.put(record_key(*position), write.encode()?);
            }
            EtcdChange::Compact {
                revision,
                current,
                dropped,
            } => {
                let pair = [revision, current].map(|number| number_value(number.cast_unsigned()));
                batch.put(COMPACTED.to_vec(), pair.concat());
                for position in dropped {
                    batch.delete(record_key(*position));
                }
            }
            EtcdChange::LeaseGrant { id, ttl, .. } => {
                batch.put(lease_key(*id), number_value(ttl.cast_unsigned()));
            }
            EtcdChange::LeaseRevoke(id) => batch.delete(lease_key(*id)),
            EtcdChange::LeaseRenew { .. } => {}
        }
        Ok(())
    }

    /// Decodes the change that wrote this entry. Returns `None` for entries outside the etcd store.
    /// Decoded leases do not expire until [`EtcdState::begin`](super::EtcdState::begin) is called.
    pub fn decode(key: &[u8], value: &[u8]) -> Result<Option<EtcdChange>> {
        if !key.starts_with(TOPIC) {
            return Ok(None);
        }
        let bad = |detail: &str| corrupt(key, detail.to_owned());
        let number = |bytes: &[u8]| match parse_number(key, bytes)?.cast_signed() {
            number if number < 0 => Err(bad("a number is negative")),
            number => Ok(number),
        };
        let change = if key == COMPACTED {
            let (revision, current) = value.split_at_checked(8).ok_or_else(|| bad("too short"))?;
            EtcdChange::Compact {
                revision: number(revision)?,
                current: number(current)?,
                dropped: Vec::new(),
            }
        } else if let Some(id) = key.strip_prefix(LEASE) {
            EtcdChange::LeaseGrant {
                id: parse_number(key, id)?.cast_signed(),
                ttl: number(value)?,
                expires_at: Instant::MAX,
            }
        } else if let Some(position) = key.strip_prefix(LOG) {
            let (revision, sub) = position.split_at_checked(8).ok_or_else(|| bad("bad key"))?;
            let sub = sub.try_into().map_err(|_| bad("bad key"))?;
            let position = Position {
                revision: number(revision)?,
                sub: u32::from_be_bytes(sub),
            };
            let mut event =
                Event::parse_from_bytes(value).map_err(|error| bad(&error.to_string()))?;
            let mut kv = event.take_kv();
            EtcdChange::Write(
                position,
                match event.get_field_type() {
                    Event_EventType::PUT => KeyWrite::Put(kv),
                    Event_EventType::DELETE => KeyWrite::Delete(kv.take_key()),
                },
            )
        } else {
            return Err(bad("unknown"));
        };
        Ok(Some(change))
    }
}

fn event_of(write: &KeyWrite) -> Event {
    let mut event = Event::default();
    match write {
        KeyWrite::Put(kv) => {
            event.set_field_type(Event_EventType::PUT);
            event.set_kv(kv.clone());
        }
        KeyWrite::Delete(key) => {
            event.set_field_type(Event_EventType::DELETE);
            event.mut_kv().set_key(key.clone());
        }
    }
    event
}

fn record_key(position: Position) -> Vec<u8> {
    let revision = position.revision.to_be_bytes();
    [LOG, &revision, &position.sub.to_be_bytes()].concat()
}

fn lease_key(id: i64) -> Vec<u8> {
    [LEASE, &id.to_be_bytes()].concat()
}
