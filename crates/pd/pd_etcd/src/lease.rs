//! Leases: their expiry times and the keys attached to them.
//!
//! The keys of a lease are deleted in one revision, and so in one atomic change. Nobody can be told
//! that an expiry is too large, so the put that would make it too large is rejected instead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use runtime::Instant;

use super::change::{EtcdChange, KeyWrite, Position};
use super::store::EtcdState;
use super::{EtcdError, EtcdResult};
use crate::meta_store::{CHANGE_BYTES_MAX, GROUP_BYTES_MAX, WRITE_OVERHEAD_BYTES};
use crate::{Error, Result};

/// The protocol's maximum TTL, in seconds.
const TTL_MAX: i64 = 9_000_000_000;
/// The minimum TTL, in seconds. A shorter lease could not be kept alive over a network.
const TTL_MIN: i64 = 1;
/// The maximum number of leases that expire in one step, so that a step stays short.
const EXPIRE_AT_ONCE: usize = 128;
/// An upper bound of what the deletion of a key adds to a batch beyond the key itself: the position
/// in the log and the framing of the event. It also covers the deletion of a lease's own record.
const DELETION_OVERHEAD_BYTES: usize = WRITE_OVERHEAD_BYTES + 40;
/// An estimate of the memory of a lease: its entries in two half-full B-trees, and the first node
/// of its set of keys.
const LEASE_MEMORY_BYTES: usize = 320;
/// An estimate of the further memory of a key that has a lease: its entries in two such B-trees.
const ATTACHMENT_MEMORY_BYTES: usize = 80;

/// An etcd lease. Its keys are deleted when no keep-alive arrives within the TTL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The TTL in seconds.
    pub ttl: i64,
    /// The expiry time.
    pub expires_at: Instant,
    /// The attached keys.
    keys: BTreeSet<Arc<[u8]>>,
    /// An upper bound of the size of the batch that deletes the lease and its keys.
    revoke_bytes: usize,
}

impl Lease {
    /// Returns the attached keys in order.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.keys.iter().map(AsRef::as_ref)
    }

    /// Returns the remaining TTL in seconds, rounded up so that a live lease never appears expired.
    pub fn remaining(&self, now: Instant) -> i64 {
        let left = self.expires_at - now;
        let seconds = left.as_secs() + u64::from(left.subsec_nanos() > 0);
        i64::try_from(seconds).unwrap_or(i64::MAX)
    }

    fn is_over(&self, now: Instant) -> bool {
        self.expires_at <= now
    }
}

/// All leases, indexed by id, expiry time and attached key.
#[derive(Debug, Default)]
pub struct Leases {
    leases: BTreeMap<i64, Lease>,
    by_end: BTreeSet<(Instant, i64)>,
    by_key: BTreeMap<Arc<[u8]>, i64>,
}

impl Leases {
    /// Returns the lease with this id, even if it has expired and its keys are not yet deleted.
    pub fn get(&self, id: i64) -> Option<&Lease> {
        self.leases.get(&id)
    }

    /// Returns the lease with this id, unless it has expired.
    pub fn live(&self, id: i64, now: Instant) -> Option<&Lease> {
        self.get(id).filter(|lease| !lease.is_over(now))
    }

    /// Returns the ids of all leases.
    pub fn ids(&self) -> impl Iterator<Item = i64> {
        self.leases.keys().copied()
    }

    /// Returns the earliest expiry time.
    pub fn next_end(&self) -> Option<Instant> {
        self.by_end.first().map(|(at, _)| *at)
    }

    /// Returns the estimated memory of the leases, without that of the keys themselves.
    pub(super) fn memory(&self) -> usize {
        self.leases.len() * LEASE_MEMORY_BYTES + self.by_key.len() * ATTACHMENT_MEMORY_BYTES
    }

    pub(super) fn begin(&mut self, now: Instant) {
        let all: Vec<(i64, i64)> = self.leases.iter().map(|(id, l)| (*id, l.ttl)).collect();
        for (id, ttl) in all {
            self.renew(id, end_of(ttl, now));
        }
    }

    pub(super) fn grant(&mut self, id: i64, ttl: i64, expires_at: Instant) {
        self.revoke(id);
        self.by_end.insert((expires_at, id));
        let keys = BTreeSet::new();
        let lease = Lease {
            ttl,
            expires_at,
            keys,
            revoke_bytes: DELETION_OVERHEAD_BYTES,
        };
        self.leases.insert(id, lease);
    }

    pub(super) fn revoke(&mut self, id: i64) {
        if let Some(lease) = self.leases.remove(&id) {
            self.by_end.remove(&(lease.expires_at, id));
            for key in lease.keys {
                self.by_key.remove(&key);
            }
        }
    }

    pub(super) fn renew(&mut self, id: i64, expires_at: Instant) {
        if let Some(lease) = self.leases.get_mut(&id) {
            self.by_end.remove(&(lease.expires_at, id));
            lease.expires_at = expires_at;
            self.by_end.insert((expires_at, id));
        }
    }

    /// Attaches the key to this lease, or detaches it if the id is 0 or unknown.
    pub(super) fn attach(&mut self, key: &Arc<[u8]>, id: i64) {
        if let Some(old) = self.by_key.remove(key)
            && let Some(lease) = self.leases.get_mut(&old)
        {
            lease.keys.remove(key);
            lease.revoke_bytes -= deletion_bytes(key);
        }
        if let Some(lease) = self.leases.get_mut(&id) {
            lease.keys.insert(Arc::clone(key));
            lease.revoke_bytes += deletion_bytes(key);
            self.by_key.insert(Arc::clone(key), id);
        }
    }

    /// Checks that every lease can still be revoked in one change after `changes`.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidArgument`] if they attach keys to a lease beyond [`CHANGE_BYTES_MAX`].
    pub fn check_attachments<'a>(
        &self,
        changes: impl Iterator<Item = &'a EtcdChange>,
    ) -> Result<()> {
        let mut revoke_bytes = BTreeMap::new();

        for change in changes {
            let EtcdChange::Write(_, KeyWrite::Put(pair)) = change else {
                continue;
            };

            let id = pair.get_lease();
            let Some(lease) = self.get(id) else {
                continue;
            };
            if lease.keys.contains(pair.get_key()) {
                continue;
            }

            let bytes = revoke_bytes.entry(id).or_insert(lease.revoke_bytes);
            *bytes += deletion_bytes(pair.get_key());
            if *bytes > CHANGE_BYTES_MAX {
                return Err(Error::InvalidArgument(format!(
                    "lease has too many keys: its expiry would change {bytes} bytes of PD's \
                     metadata, and the limit is {CHANGE_BYTES_MAX}: use another lease"
                )));
            }
        }
        Ok(())
    }
}

impl EtcdState {
    /// Plans a new lease. The caller chooses `id`: the client's, or a random one.
    pub fn plan_lease_grant(
        &self,
        id: i64,
        ttl: i64,
        now: Instant,
    ) -> EtcdResult<(Vec<EtcdChange>, i64)> {
        if ttl > TTL_MAX {
            return Err(EtcdError::LeaseTtlTooLarge);
        }
        if id == 0 || self.leases.get(id).is_some() {
            return Err(EtcdError::LeaseExists);
        }
        if self.leases.leases.len() >= self.limits.leases_max {
            return Err(EtcdError::TooManyRequests);
        }
        let ttl = ttl.max(TTL_MIN);
        let expires_at = end_of(ttl, now);
        let grant = EtcdChange::LeaseGrant {
            id,
            ttl,
            expires_at,
        };
        Ok((vec![grant], ttl))
    }

    /// Plans revoking a lease and deleting its keys.
    pub fn plan_lease_revoke(&self, id: i64) -> EtcdResult<Vec<EtcdChange>> {
        let lease = self.leases.get(id).ok_or(EtcdError::LeaseNotFound)?;
        Ok(end_lease(id, lease, self.revision + 1))
    }

    /// Plans renewing a lease, and returns its TTL.
    pub fn plan_lease_renew(&self, id: i64, now: Instant) -> EtcdResult<(Vec<EtcdChange>, i64)> {
        let lease = self.leases.live(id, now).ok_or(EtcdError::LeaseNotFound)?;
        let expires_at = end_of(lease.ttl, now);
        Ok((vec![EtcdChange::LeaseRenew { id, expires_at }], lease.ttl))
    }

    /// Plans revoking expired leases, within [`CHANGE_BYTES_MAX`]. Some may be left for the next
    /// call.
    pub fn plan_lease_expire(&self, now: Instant) -> Vec<EtcdChange> {
        let mut revision = self.revision;
        let mut changes = Vec::new();
        let mut planned_bytes = 0;

        let over = self.leases.by_end.iter();
        for (_, id) in over.take_while(|(at, _)| *at <= now).take(EXPIRE_AT_ONCE) {
            let Some(lease) = self.leases.get(*id) else {
                continue;
            };

            planned_bytes += lease.revoke_bytes;
            if planned_bytes > GROUP_BYTES_MAX && !changes.is_empty() {
                break;
            }
            if lease.revoke_bytes > CHANGE_BYTES_MAX {
                return shrink_lease(lease, revision + 1);
            }

            changes.extend(end_lease(*id, lease, revision + 1));
            revision += i64::from(!lease.keys.is_empty());
        }
        changes
    }
}

/// Returns the changes that revoke a lease and delete its keys, all in one revision.
fn end_lease(id: i64, lease: &Lease, revision: i64) -> Vec<EtcdChange> {
    let mut changes = delete_keys(lease.keys(), revision);

    changes.push(EtcdChange::LeaseRevoke(id));
    changes
}

/// Returns the changes that delete some keys of an expired lease that is too large for one change.
/// Only an earlier release, or the PD from which this one took over, can have stored such a lease.
fn shrink_lease(lease: &Lease, revision: i64) -> Vec<EtcdChange> {
    let mut planned_bytes = 0;
    let first_keys = lease.keys().take_while(|key| {
        let has_room = planned_bytes < GROUP_BYTES_MAX;
        planned_bytes += deletion_bytes(key);
        has_room
    });

    delete_keys(first_keys, revision)
}

fn delete_keys<'a>(keys: impl Iterator<Item = &'a [u8]>, revision: i64) -> Vec<EtcdChange> {
    let deletions = (0..).zip(keys).map(|(sub, key)| {
        let position = Position { revision, sub };
        EtcdChange::Write(position, KeyWrite::Delete(key.to_vec()))
    });

    deletions.collect()
}

fn deletion_bytes(key: &[u8]) -> usize {
    key.len() + DELETION_OVERHEAD_BYTES
}

fn end_of(ttl: i64, now: Instant) -> Instant {
    now + Duration::from_secs(u64::try_from(ttl).unwrap_or(0))
}
