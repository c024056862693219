//! What the task of `tikv-ctl log start` has beyond a task of BR.
//!
//! The global checkpoint rests on the flushes of all stores. If the last flushes of a chain vanish
//! together with its head, for example on a mount that was gone for a moment, no object of that
//! chain reveals it. So:
//!
//! 1. A store records the length of its chain in PD, and only then publishes the checkpoints of a
//!    flush.
//! 2. A store reads the global checkpoint first, and then all lengths. It writes them to the
//!    storage as one object.
//! 3. A reader that trusts a checkpoint demands that many flushes.

use txn_types::KeyRange;

use super::objects::{ChainId, FlushId};

/// The name of the task.
pub const NAME: &str = "tikv_ctl";
/// The object with its catalog, which exists before the task does.
pub const CATALOG: &str = "log.json";

const CHAINS_PREFIX: &str = "/tikv-server/log-chains/";

/// Returns PD's keys with the lengths of chains, also those that earlier tasks have left.
#[must_use]
pub fn all_chain_keys() -> KeyRange {
    KeyRange::with_prefix(CHAINS_PREFIX.as_bytes())
}

/// Returns those of the task that has begun at `start_ts`.
#[must_use]
pub fn chain_keys(start_ts: u64) -> KeyRange {
    KeyRange::with_prefix(format!("{CHAINS_PREFIX}{start_ts}/").as_bytes())
}

/// Returns the one of them for a chain. Its value is [`FlushId::uuid`] of the last flush.
#[must_use]
pub fn chain_key(start_ts: u64, chain: ChainId) -> Vec<u8> {
    [chain_keys(start_ts).start, chain.name().into_bytes()].concat()
}

/// Decodes the value of such a key.
#[must_use]
pub fn last_flush(value: &[u8]) -> Option<FlushId> {
    FlushId::of_uuid(std::str::from_utf8(value).ok()?)
}
