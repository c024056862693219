//! The memory quota for in-flight requests, shared by reads and commands.
//!
//! On admission a request is charged for its own bytes plus a fixed overhead; a read is charged
//! more as its result grows. Both charges are released when the result is returned. From then on
//! the sender of the response counts it until the client has read it, because gRPC's own quota
//! covers only received messages. A response is never rejected for lack of quota, since the
//! operation has already happened, but unread responses reduce the quota for new requests.
//!
//! Commands that finish transactions have a reserve beyond the quota: they are small, and let other
//! requests complete.
//!
//! Must never: wait for memory. A request that does not fit is rejected immediately, so that no
//! request holds memory while it waits for more.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use crate::{Error, Result};

/// Fixed overhead of a request: context, tracker, futures and channel.
pub(crate) const REQUEST_OVERHEAD: usize = 4 * 1024;

/// Commands that finish transactions may exceed the quota by `1 / RESERVE` of it.
const RESERVE: usize = 8;

#[derive(Debug)]
struct Shared {
    used: AtomicUsize,
    /// Bytes of responses that clients have not read yet.
    unread: AtomicUsize,
    capacity: AtomicUsize,
    /// Whether a request holds the [`OversizePermit`].
    has_oversize_read: AtomicBool,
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
                used: AtomicUsize::new(0),
                unread: AtomicUsize::new(0),
                capacity: AtomicUsize::new(capacity),
                has_oversize_read: AtomicBool::new(false),
            }),
        }
    }

    /// Changes the capacity. Requests keep the memory that they already hold.
    pub(crate) fn set_capacity(&self, capacity: usize) {
        self.shared.capacity.store(capacity, Ordering::Relaxed);
    }

    /// Returns the bytes held by in-flight requests.
    pub fn used(&self) -> usize {
        self.shared.used.load(Ordering::Acquire)
    }

    /// Returns the capacity in bytes.
    pub fn capacity(&self) -> usize {
        self.shared.capacity.load(Ordering::Relaxed)
    }

    /// Returns the bytes of responses that clients have not read yet.
    pub fn unread(&self) -> usize {
        self.shared.unread.load(Ordering::Acquire)
    }

    /// Counts a response of `bytes` as unread until the returned guard is dropped.
    pub fn deliver(&self, bytes: usize) -> Delivery {
        self.shared.unread.fetch_add(bytes, Ordering::AcqRel);
        Delivery {
            quota: self.clone(),
            bytes,
        }
    }

    /// Returns the limit on `used` for new requests and growing results.
    fn limit(&self) -> usize {
        self.capacity().saturating_sub(self.unread())
    }

    /// Takes `bytes` until the lease is dropped.
    pub(crate) fn take(&self, bytes: usize) -> Result<MemoryLease> {
        self.take_within(self.limit(), bytes)
    }

    /// Takes `bytes` for a command that finishes a transaction, using the reserve if needed.
    pub(crate) fn take_to_end(&self, bytes: usize) -> Result<MemoryLease> {
        let capacity = self.capacity();
        self.take_within(capacity.saturating_add(capacity / RESERVE), bytes)
    }

    /// Takes the only permit to build a result outside the quota.
    pub(crate) fn take_oversize_permit(&self) -> Result<OversizePermit> {
        // The response of the last holder may still be in memory.
        let is_full_of_responses = self.limit() == 0;
        if is_full_of_responses || self.shared.has_oversize_read.swap(true, Ordering::AcqRel) {
            let capacity = self.capacity();
            return Err(Error::MemoryQuotaExceeded { capacity });
        }
        Ok(OversizePermit(self.clone()))
    }

    fn take_within(&self, limit: usize, bytes: usize) -> Result<MemoryLease> {
        let mut lease = MemoryLease {
            quota: self.clone(),
            bytes: 0,
        };
        lease.grow_within(limit, bytes)?;
        Ok(lease)
    }
}

/// A guard that counts a response against the quota until the client has read it.
#[derive(Debug)]
pub struct Delivery {
    quota: MemoryQuota,
    bytes: usize,
}

impl Drop for Delivery {
    fn drop(&mut self) {
        let unread = &self.quota.shared.unread;
        unread.fetch_sub(self.bytes, Ordering::AcqRel);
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

/// The part of the quota that one request holds.
#[derive(Debug)]
pub(crate) struct MemoryLease {
    quota: MemoryQuota,
    bytes: usize,
}

impl MemoryLease {
    /// Takes `bytes` more, or fails and takes nothing.
    pub(crate) fn grow(&mut self, bytes: usize) -> Result<()> {
        self.grow_within(self.quota.limit(), bytes)
    }

    fn grow_within(&mut self, limit: usize, bytes: usize) -> Result<()> {
        let used = &self.quota.shared.used;
        let before = used.fetch_add(bytes, Ordering::AcqRel);
        // These are sizes of allocated memory, so the sum cannot overflow.
        if before.saturating_add(bytes) > limit {
            used.fetch_sub(bytes, Ordering::AcqRel);
            let capacity = self.quota.capacity();
            return Err(Error::MemoryQuotaExceeded { capacity });
        }
        self.bytes += bytes;
        Ok(())
    }
}

impl Drop for MemoryLease {
    fn drop(&mut self) {
        self.quota
            .shared
            .used
            .fetch_sub(self.bytes, Ordering::AcqRel);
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
        let responses = (quota.deliver(40), quota.deliver(60));
        assert_eq!((quota.used(), quota.unread()), (30, 100));
        assert!(quota.take(1).is_err() && before.grow(1).is_err());
        quota.take_to_end(60).unwrap();
        drop(responses.1);
        before.grow(10).unwrap();
        assert!(quota.take(1).is_err());
        drop(responses.0);
        quota.take(40).unwrap();
        assert_eq!(quota.unread(), 0);
    }
}
