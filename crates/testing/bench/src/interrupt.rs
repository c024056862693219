//! Signal handling: kills the servers that this process started, then exits. Must never: kill a
//! process that is not a child of this one.

use std::{io, thread};

use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::procfs;

/// The shell's exit status for a process killed by a signal is this plus the signal number.
const ENDED_BY_SIGNAL: i32 = 128;

/// Installs handlers for SIGINT and SIGTERM that kill all child processes and then exit. The
/// servers' data directories are not removed.
pub fn kill_children_on_signal() -> io::Result<()> {
    let mut signals = Signals::new([SIGINT, SIGTERM])?;
    let ender = move || {
        if let Some(signal) = signals.forever().next() {
            for child in procfs::children(std::process::id()) {
                end(child);
            }
            signal_hook::low_level::exit(ENDED_BY_SIGNAL + signal);
        }
    };
    thread::Builder::new()
        .name("interrupt".to_owned())
        .spawn(ender)?;
    Ok(())
}

fn end(child: u32) {
    let pid = i32::try_from(child).ok().and_then(Pid::from_raw);
    if let Some(pid) = pid {
        // An error means that the process has already exited.
        let _ = kill_process(pid, Signal::KILL);
        let _ = waitpid(Some(pid), WaitOptions::empty());
    }
}
