//! The memory quota for in-flight requests, shared by reads and commands.
//!
//! On admission a request is charged for its own bytes plus a fixed overhead; a read is charged
//! more as its result grows. Both charges are released when the result is returned. From then on
//! the sender of the response counts it until the client has read it, because gRPC's own quota
//! covers only received messages. Unread responses reduce the quota for new requests.
//!
//! Commands that finish transactions have a reserve beyond the quota: they are small, and let other
//! requests complete.
//!
//! Must never: wait for memory. A request that does not fit is rejected immediately, so that no
//! request holds memory while it waits for more.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use runtime::quota::{Quota, QuotaExceeded, Reservation};

use crate::{Error, Result};

/// Fixed overhead of a request: context, tracker, futures and channel.
pub(crate) const REQUEST_OVERHEAD: usize = 4 * 1024;

/// Commands that finish transactions may exceed the quota by `1 / RESERVE` of it.
const RESERVE: usize = 8;

#[derive(Debug)]
struct Shared {
    /// Set by [`MemoryQuota::attach`]. A storage without a server gets a tree of its own, of
    /// `initial_capacity`, at its first request.
    quotas: OnceLock<Quotas>,
    initial_capacity: usize,
    /// Whether a request holds the [`OversizePermit`].
    has_oversize_read: AtomicBool,
}

#[derive(Debug)]
struct Quotas {
    requests: Quota,
    /// A child of `requests` with the same capacity.
    unread_responses: Quota,
}

impl Quotas {
    fn new(requests: Quota) -> Quotas {
        Quotas {
            unread_responses: requests.child("unread-responses", requests.capacity()),
            requests,
        }
    }
}

/// The memory that all in-flight requests may use together. Clones share the quota.
#[derive(Clone, Debug)]
pub struct MemoryQuota {
    shared: Arc<Shared>,
}

impl MemoryQuota {
    pub(crate) fn new(capacity: usize) -> Self {
        Self {
            shared: Arc::new(Shared {
                quotas: OnceLock::new(),
                initial_capacity: capacity,
                has_oversize_read: AtomicBool::new(false),
            }),
        }
    }

    /// Counts all requests in `requests`, a quota in the tree of the process.
    pub(crate) fn attach(&self, requests: Quota) {
        let attached = self.shared.quotas.set(Quotas::new(requests));
        assert!(attached.is_ok(), "the memory quota is already in use");
    }

    /// Changes the capacity. Requests keep the memory that they already hold.
    pub(crate) fn set_capacity(&self, capacity: usize) {
        let quotas = self.quotas();
        quotas.requests.set_capacity(capacity);
        quotas.unread_responses.set_capacity(capacity);
    }

    /// Returns the bytes held by in-flight requests, without the unread responses.
    pub fn used(&self) -> usize {
        let quotas = self.quotas();
        let unread = quotas.unread_responses.used();
        quotas.requests.used().saturating_sub(unread)
    }

    /// Returns the capacity in bytes.
    pub fn capacity(&self) -> usize {
        self.quotas().requests.capacity()
    }

    /// Returns the quota to which the sender of a response charges it until the client has read it.
    pub fn unread_responses(&self) -> &Quota {
        &self.quotas().unread_responses
    }

    /// Takes `bytes` until the reservation is dropped.
    pub(crate) fn take(&self, bytes: usize) -> Result<Reservation> {
        Ok(self.quotas().requests.reserve(bytes)?)
    }

    /// Takes `bytes` for a command that finishes a transaction. Only other requests in flight can
    /// keep it out, and only when they have used up the reserve too.
    pub(crate) fn take_to_end(&self, bytes: usize) -> Result<Reservation> {
        let capacity = self.capacity();
        let reservation = self.quotas().requests.charge(bytes);

        if self.used() > capacity.saturating_add(capacity / RESERVE) {
            return Err(Error::MemoryQuotaExceeded { capacity });
        }
        Ok(reservation)
    }

    /// Takes the only permit to build a result outside the quota.
    pub(crate) fn take_oversize_permit(&self) -> Result<OversizePermit> {
        let capacity = self.capacity();

        // The response of the last holder may still be in memory.
        let is_full_of_responses = self.unread_responses().used() >= capacity;
        if is_full_of_responses || self.shared.has_oversize_read.swap(true, Ordering::AcqRel) {
            return Err(Error::MemoryQuotaExceeded { capacity });
        }
        Ok(OversizePermit(self.clone()))
    }

    fn quotas(&self) -> &Quotas {
        let own_tree = || Quotas::new(Quota::root("requests", self.shared.initial_capacity));
        self.shared.quotas.get_or_init(own_tree)
    }
}

impl From<QuotaExceeded> for Error {
    fn from(exceeded: QuotaExceeded) -> Error {
        Error::MemoryQuotaExceeded {
            capacity: exceeded.capacity,
        }
    }
}

/// The right to build one result outside the quota: see [`crate::range_budget`].
#[derive(Debug)]
pub(crate) struct OversizePermit(MemoryQuota);

impl Drop for OversizePermit {
    fn drop(&mut self) {
        self.0
            .shared
            .has_oversize_read
            .store(false, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_lease_returns_its_memory() {
        let quota = MemoryQuota::new(100);
        let mut first = quota.take(60).unwrap();
        assert!(matches!(
            quota.take(41),
            Err(Error::MemoryQuotaExceeded { capacity: 100 })
        ));
        assert_eq!(quota.used(), 60);
        let second = quota.take(30).unwrap();
        first.grow(10).unwrap();
        assert!(first.grow(1).is_err());
        assert_eq!(quota.used(), 100);
        drop(second);
        first.grow(30).unwrap();
        drop(first);
        assert_eq!(quota.used(), 0);
    }

    #[test]
    fn full_process_rejects_new_requests_but_not_finishing_commands() {
        let process = Quota::root("process", 100);
        let quota = MemoryQuota::new(80);
        quota.attach(process.child("requests", 80));
        let _others = process.charge(95);

        assert!(matches!(
            quota.take(10),
            Err(Error::MemoryQuotaExceeded { capacity: 100 })
        ));

        let _commit = quota.take_to_end(10).unwrap();
        assert_eq!(process.used(), 105);
    }

    #[test]
    fn finishing_commands_have_a_bounded_reserve() {
        let quota = MemoryQuota::new(80);
        let all = quota.take(80).unwrap();
        let end = quota.take_to_end(10).unwrap();
        assert!(quota.take_to_end(1).is_err() && quota.take(0).is_err());
        drop((all, end));
        assert_eq!(quota.used(), 0);
    }

    #[test]
    fn unread_responses_reduce_the_quota_except_for_finishing_commands() {
        let quota = MemoryQuota::new(80);
        let mut before = quota.take(30).unwrap();
        let unread = quota.unread_responses();
        let responses = (unread.charge(40), unread.charge(60));
        assert_eq!((quota.used(), unread.used()), (30, 100));
        assert!(quota.take(1).is_err() && before.grow(1).is_err());
        drop(quota.take_to_end(60).unwrap());
        drop(responses.1);
        before.grow(10).unwrap();
        assert!(quota.take(1).is_err());
        drop(responses.0);
        drop(quota.take(40).unwrap());
        assert_eq!(unread.used(), 0);
    }
}
