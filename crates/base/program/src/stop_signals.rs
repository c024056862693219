//! Closes the gap in which signal-hook drops a signal.
//!
//! It installs its handler before it stores the action, and a busy machine may suspend the thread
//! in between. A signal then goes only to the previous handler, so this module provides one.

#![allow(unsafe_code, reason = "installs a signal handler")]

use std::ffi::c_int;
use std::io;
use std::sync::atomic::{AtomicI32, Ordering};

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::low_level::raise;

const NO_SIGNAL: c_int = 0;

static LAST_SIGNAL: AtomicI32 = AtomicI32::new(NO_SIGNAL);

unsafe extern "C" {
    /// Returns the previous handler. It fails only for a signal that cannot be caught.
    fn signal(number: c_int, handler: extern "C" fn(c_int)) -> usize;
}

extern "C" fn remember(number: c_int) {
    LAST_SIGNAL.store(number, Ordering::SeqCst);
}

/// Runs `register`, and then repeats a SIGINT or SIGTERM that has arrived meanwhile. It must be
/// the first registration of these signals in the process.
pub fn register_without_loss<T>(register: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    for number in [SIGINT, SIGTERM] {
        // SAFETY: the handler only stores to an atomic, which is async-signal-safe.
        unsafe { signal(number, remember) };
    }

    let registered = register()?;

    let number = LAST_SIGNAL.load(Ordering::SeqCst);
    if number != NO_SIGNAL {
        raise(number)?;
    }
    Ok(registered)
}

#[cfg(test)]
mod tests {
    use signal_hook::iterator::Signals;

    use super::*;

    #[test]
    fn signal_before_the_action_is_stored_arrives() {
        let register = || {
            // As in the gap, signal-hook now has its handler and no action.
            drop(Signals::new([SIGTERM])?);
            raise(SIGTERM)?;

            Signals::new([SIGINT, SIGTERM])
        };

        let mut signals = register_without_loss(register).unwrap();
        assert_eq!(Vec::from_iter(signals.pending()), [SIGTERM]);
    }
}
