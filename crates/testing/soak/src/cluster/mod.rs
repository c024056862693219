//! The cluster of a run: how to reach it, and its servers if the run has started them.

mod access;
mod cgroup;
mod log_backup;
mod servers;

pub(crate) use self::access::Access;
pub(crate) use self::log_backup::LogBackup;
pub(crate) use self::servers::Servers;
