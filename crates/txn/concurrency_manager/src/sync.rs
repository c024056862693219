//! Synchronization primitives. The tests of this crate use the versions of `interleave`, where a
//! seed selects the next thread before each operation.
//! Must never: behave differently in tests and in production.

#[cfg(test)]
pub(crate) use interleave::{AtomicU64, AtomicUsize, RwLock};
#[cfg(not(test))]
pub(crate) use {
    parking_lot::RwLock,
    std::sync::atomic::{AtomicU64, AtomicUsize},
};
