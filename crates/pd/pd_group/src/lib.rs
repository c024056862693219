//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod address_claims;
mod announcement;
mod channels;
mod contacts;
mod directory;
mod displacement;
mod fence;
mod follower;
mod force;
mod founding;
mod hello;
mod leader;
mod local_api;
mod lost_writes;
mod member;
mod member_dir;
mod members;
mod metadata;
mod reconcile;
mod records;
mod registration;
mod removed;
mod roster;
mod running;
mod server;
mod settings;
mod startup_checks;
mod transfer_api;
mod transport;
mod watchdog;

pub use cluster_control::encryption::Protection;
pub use fence::FenceRequests;
pub use founding::STORE_COMPONENT;
pub use member::{ELECTION_TIMEOUT, Member, Quarantine, QuarantineHandler, Start, bootstrap};
pub use member_dir::{check_metadata_exists, verify_member_log};
pub use server::{Host, MEMBERS, MEMBERS_MAX, Options, Server};
pub use settings::OnlineSettings;
pub use watchdog::LeaderTerm;

/// Converts a raftstore error to a PD error.
fn from_raft_error(error: raftstore::Error) -> pd::Error {
    pd::Error::Refused(format!("PD Raft group: {error}"))
}
