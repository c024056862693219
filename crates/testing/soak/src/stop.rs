//! The requests to stop a run: Ctrl-C, SIGTERM, a terminal that closes, and `--stop-after`.

use std::fs;
use std::future::pending;
use std::time::Duration;

use futures::future::select_all;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep_until};

/// The bit of SIGHUP, signal 1, in the signal masks of `/proc`.
const SIGHUP_MASK: u64 = 1;

/// Installs the signal handlers, and returns a future that ends when the run is to stop.
pub(crate) fn request(after: Option<Duration>) -> anyhow::Result<impl Future<Output = ()>> {
    let mut signals = vec![
        signal(SignalKind::interrupt())?,
        signal(SignalKind::terminate())?,
    ];

    // With `nohup`, the user wants the run to outlive its terminal.
    let process_status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    if !ignores_hangup(&process_status) {
        signals.push(signal(SignalKind::hangup())?);
    }

    let deadline = after.map(|time| Instant::now() + time);

    Ok(async move {
        let arrivals = signals.iter_mut().map(Signal::recv).map(Box::pin);
        let time_is_up = async {
            match deadline {
                Some(deadline) => sleep_until(deadline).await,
                None => pending().await,
            }
        };

        tokio::select! {
            _ = select_all(arrivals) => {}
            () = time_is_up => {}
        }
    })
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
    fn hangup_is_ignored_only_under_nohup() {
        assert!(ignores_hangup("SigBlk:\t0000\nSigIgn:\t1001\n"));
        assert!(!ignores_hangup("SigBlk:\t0001\nSigIgn:\t1000\n"));
    }
}
