//! The signals that end a playground.
//!
//! Its servers have their own process groups, so the terminal's signals do not reach them.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use anyhow::Context as _;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

/// The bit of SIGHUP in the signal masks of `/proc`.
const SIGHUP_MASK: u64 = 1 << (SIGHUP - 1);

/// Returns a flag that is set by Ctrl-C, by SIGTERM, and when the terminal closes.
pub(super) fn stop_flag() -> anyhow::Result<Arc<AtomicBool>> {
    let mut signals = vec![SIGINT, SIGTERM];

    // With `nohup`, the user wants the playground to outlive its terminal.
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    if !ignores_hangup(&status) {
        signals.push(SIGHUP);
    }

    let stop = Arc::new(AtomicBool::new(false));
    for signal in signals {
        signal_hook::flag::register(signal, stop.clone())
            .context("failed to install signal handlers")?;
    }
    Ok(stop)
}

fn ignores_hangup(process_status: &str) -> bool {
    process_status
        .lines()
        .find_map(|line| line.strip_prefix("SigIgn:"))
        .and_then(|digits| u64::from_str_radix(digits.trim(), 16).ok())
        .is_some_and(|ignored| ignored & SIGHUP_MASK != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_mask_of_ignored_signals_counts() {
        assert!(ignores_hangup("SigBlk:\t0000\nSigIgn:\t1001\n"));
        assert!(!ignores_hangup("SigBlk:\t0001\nSigIgn:\t1006\n"));
    }
}
