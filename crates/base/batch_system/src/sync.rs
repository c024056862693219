//! The locks of this crate. Its unit tests replace them with locks at which a seed decides which
//! thread continues. Both kinds must behave the same.

#[cfg(test)]
pub(crate) use interleave::{Mutex, RwLock};
#[cfg(not(test))]
pub(crate) use parking_lot::{Mutex, RwLock};
