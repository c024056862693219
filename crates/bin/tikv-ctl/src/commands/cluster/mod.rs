//! Commands that check a cluster, and change or repair its servers.

pub(crate) mod decommission;
pub(crate) mod drain;
mod heartbeats;
pub(crate) mod init;
pub(crate) mod members;
pub(crate) mod placement;
pub(crate) mod playground;
pub(crate) mod recover;
pub(crate) mod takeover;
pub(crate) mod verdict;
