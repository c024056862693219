//! Turns off a debugging aid in the system's abseil, whose mutexes gRPC uses.
//!
//! Debian builds abseil with assertions. Each lock operation then updates a graph of the lock order
//! under one global lock. A release build of abseil, such as the bundled one, does not do that.

// SAFETY: `abseil.cc` defines the function with this signature. It only stores to an atomic.
#[allow(unsafe_code, reason = "declares a C++ function")]
unsafe extern "C" {
    #[link_name = "tikv_abseil_ignore_lock_order"]
    pub(crate) safe fn ignore_lock_order();
}
