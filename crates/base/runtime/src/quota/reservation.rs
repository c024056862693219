//! The guard that holds bytes of a quota.

use super::{Quota, QuotaExceeded};

/// Bytes held in a quota and in all its ancestors. Dropping the reservation releases them.
#[derive(Debug)]
#[must_use = "dropping a reservation releases its bytes"]
pub struct Reservation {
    quota: Quota,
    bytes: usize,
}

impl Reservation {
    /// Creates a reservation of no bytes, to be grown later.
    pub fn empty(quota: &Quota) -> Reservation {
        Reservation::of_added(quota, 0)
    }

    /// Takes over `bytes` that have already been added to `quota`.
    pub(super) fn of_added(quota: &Quota, bytes: usize) -> Reservation {
        Reservation {
            quota: quota.clone(),
            bytes,
        }
    }

    /// Returns the bytes held.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the quota in which the bytes are held.
    pub fn quota(&self) -> &Quota {
        &self.quota
    }

    /// Reserves `bytes` more.
    ///
    /// # Errors
    /// Fails at once if they do not fit. The reservation then keeps its size.
    pub fn grow(&mut self, bytes: usize) -> Result<(), QuotaExceeded> {
        let added = self.quota.try_add(self.bytes, bytes);
        added.map_err(Quota::exceeded)?;

        self.bytes += bytes;
        Ok(())
    }

    /// Charges `bytes` more even beyond the capacity, like [`Quota::charge`].
    pub fn force_grow(&mut self, bytes: usize) {
        self.quota.force_add(bytes);
        self.bytes += bytes;
    }

    /// Releases `bytes`, or all that is held if that is less.
    pub fn shrink(&mut self, bytes: usize) {
        let released = bytes.min(self.bytes);
        if released == 0 {
            return;
        }

        self.bytes -= released;
        self.quota.subtract(released);
    }

    /// Sets the size to `bytes`, even beyond the capacity. It replaces an estimate with the real
    /// size, once the memory exists.
    pub fn force_resize(&mut self, bytes: usize) {
        if bytes > self.bytes {
            self.force_grow(bytes - self.bytes);
        } else {
            self.shrink(self.bytes - bytes);
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink(self.bytes);
    }
}
