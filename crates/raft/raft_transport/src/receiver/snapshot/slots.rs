//! Limits the number and size of incoming snapshots, from their first message until their regions
//! have taken them.

use std::sync::Arc;

use parking_lot::Mutex;

/// The default limit on the number of snapshots.
const COUNT_MAX: usize = 32;
/// The limit on their total bytes. A larger snapshot is accepted if it is the only one, so that an
/// oversized region can still move.
const BYTES_MAX: u64 = 16 << 30;

/// The number and total bytes of the current snapshots.
struct Taken {
    count: usize,
    count_max: usize,
    bytes: u64,
}

/// The slots for incoming snapshots, limited in number and in total bytes.
pub(super) struct Slots {
    taken: Arc<Mutex<Taken>>,
}

impl Default for Slots {
    fn default() -> Self {
        let taken = Taken {
            count: 0,
            count_max: COUNT_MAX,
            bytes: 0,
        };
        Slots {
            taken: Arc::new(Mutex::new(taken)),
        }
    }
}

/// The slot of one snapshot, released on drop.
pub(super) struct Slot {
    taken: Arc<Mutex<Taken>>,
    bytes: u64,
}

impl Slots {
    /// Sets the number of slots. Slots in use are not revoked.
    pub(super) fn set_count_max(&self, count_max: usize) {
        self.taken.lock().count_max = count_max;
    }

    /// Returns a slot for `bytes` bytes, if the limits allow it.
    pub(super) fn take(&self, bytes: u64) -> Option<Slot> {
        let mut taken = self.taken.lock();
        let total = taken.bytes.saturating_add(bytes);
        if taken.count >= taken.count_max || (taken.count > 0 && total > BYTES_MAX) {
            return None;
        }
        taken.count += 1;
        taken.bytes = total;
        Some(Slot {
            taken: self.taken.clone(),
            bytes,
        })
    }
}

impl Slot {
    /// Returns the bytes reserved by this slot.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut taken = self.taken.lock();
        taken.count -= 1;
        taken.bytes -= self.bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_bounded_in_number_and_bytes() {
        let slots = Slots::default();
        let mut taken: Vec<_> = (0..COUNT_MAX).map(|_| slots.take(1)).collect();
        assert!(taken.iter().all(Option::is_some));
        assert!(slots.take(0).is_none());
        taken.truncate(1);
        assert!(slots.take(BYTES_MAX).is_none());
        taken.extend([slots.take(BYTES_MAX - 1)]);
        assert!(slots.take(1).is_none());
        taken.clear();
        let all = slots.take(u64::MAX);
        assert!(all.is_some() && slots.take(0).is_none());
        drop(all);
        assert!(slots.take(1).is_some());
    }

    #[test]
    fn lower_limit_does_not_revoke_slots() {
        let slots = Slots::default();
        let taken = [slots.take(1), slots.take(1)];
        slots.set_count_max(1);
        assert!(slots.take(1).is_none());
        drop(taken);
        let one = slots.take(1);
        assert!(one.is_some() && slots.take(1).is_none());
    }
}
