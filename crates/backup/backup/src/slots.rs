//! Limits the number of requests that run at once. The limit can change while they run.

use parking_lot::Mutex;
use tokio::sync::Semaphore;

pub(crate) struct Slots {
    free: Semaphore,
    counts: Mutex<Counts>,
}

struct Counts {
    limit: usize,
    /// The slots in use that are not freed again, because the limit was lowered.
    surplus: usize,
}

/// The right to run. Dropping it lets the next request run.
pub(crate) struct Slot<'a>(&'a Slots);

impl Slots {
    pub(crate) fn new(limit: usize) -> Slots {
        Slots {
            free: Semaphore::new(limit),
            counts: Mutex::new(Counts { limit, surplus: 0 }),
        }
    }

    pub(crate) async fn acquire(&self) -> Slot<'_> {
        // The semaphore is never closed.
        if let Ok(permit) = self.free.acquire().await {
            permit.forget();
        }

        Slot(self)
    }

    /// Running requests are not interrupted.
    pub(crate) fn set_limit(&self, limit: usize) {
        let mut counts = self.counts.lock();
        let existing = counts.limit + counts.surplus;

        self.free.add_permits(limit.saturating_sub(existing));
        let excess = existing.saturating_sub(limit);
        counts.surplus = excess - self.free.forget_permits(excess);
        counts.limit = limit;
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        let mut counts = self.0.counts.lock();

        match counts.surplus {
            0 => self.0.free.add_permits(1),
            _ => counts.surplus -= 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn take_all(slots: &Slots) -> Vec<Slot<'_>> {
        std::iter::from_fn(|| slots.acquire().now_or_never()).collect()
    }

    #[test]
    fn lower_limit_holds_as_soon_as_enough_requests_have_ended() {
        let slots = Slots::new(3);
        let mut running = take_all(&slots);
        assert_eq!(running.len(), 3);

        slots.set_limit(1);
        running.truncate(1);
        assert_eq!(take_all(&slots).len(), 0);

        running.clear();
        assert_eq!(take_all(&slots).len(), 1);
    }

    #[test]
    fn higher_limit_counts_the_running_requests() {
        let slots = Slots::new(3);
        let running = take_all(&slots);

        slots.set_limit(1);
        slots.set_limit(4);
        assert_eq!(take_all(&slots).len(), 1);

        drop(running);
        assert_eq!(take_all(&slots).len(), 4);
    }
}
