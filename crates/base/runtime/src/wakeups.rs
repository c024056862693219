//! Lets a producer queue several items before their consumer wakes.
//!
//! A consumer that wakes at the first item often runs before the second one is queued. It then pays
//! the fixed cost of a batch twice: a thread switch, a system call or an fsync.

use std::cell::RefCell;
use std::sync::Arc;
use std::task::{Wake, Waker};

thread_local! {
    /// `Some` within [`with_deferred_wakeups`].
    static DEFERRED: RefCell<Option<Vec<Waker>>> = const { RefCell::new(None) };
}

/// Wakes the consumers when it is dropped, so also after a panic.
struct Deferral;

impl Drop for Deferral {
    fn drop(&mut self) {
        DEFERRED.take().into_iter().flatten().for_each(Waker::wake);
    }
}

/// Runs `produce`, and only then wakes the consumers of a [`ByteQueue`](crate::ByteQueue) and the
/// [`deferrable`] tasks that it has woken. `produce` must be short, and must not wait for them.
pub fn with_deferred_wakeups<T>(produce: impl FnOnce() -> T) -> T {
    if DEFERRED.with_borrow(Option::is_some) {
        return produce();
    }

    DEFERRED.set(Some(Vec::new()));
    let _deferral = Deferral;
    produce()
}

/// Returns a waker for the same task that [`with_deferred_wakeups`] applies to.
#[must_use]
pub fn deferrable(waker: &Waker) -> Waker {
    Arc::new(Deferrable(waker.clone())).into()
}

struct Deferrable(Waker);

impl Wake for Deferrable {
    fn wake(self: Arc<Self>) {
        wake_consumer(self.0.clone());
    }
}

/// Wakes a task, at once or at the end of [`with_deferred_wakeups`].
pub(crate) fn wake_consumer(waker: Waker) {
    let is_deferred = DEFERRED.try_with(|deferred| deferred.borrow().is_some());

    match is_deferred {
        Ok(true) => DEFERRED.with_borrow_mut(|wakers| wakers.get_or_insert_default().push(waker)),
        Ok(false) | Err(_) => waker.wake(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[derive(Default)]
    struct Consumer(AtomicUsize);

    impl Wake for Consumer {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn consumer_wakes_at_the_end_of_the_outermost_scope() {
        let consumer = Arc::new(Consumer::default());
        let wake = || deferrable(&consumer.clone().into()).wake();
        let wakeups = || consumer.0.load(Ordering::Relaxed);

        with_deferred_wakeups(|| {
            with_deferred_wakeups(wake);
            assert_eq!(wakeups(), 0);
        });
        assert_eq!(wakeups(), 1);

        wake();
        assert_eq!(wakeups(), 2);
    }
}
