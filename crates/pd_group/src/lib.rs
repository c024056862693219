//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod channels;
mod directory;
mod follower;
mod greeting;
mod leader;
mod lost;
mod member;
mod members;
mod metadata;
mod mistakes;
mod records;
mod registration;
mod removed;
mod roster;
mod server;
mod settings;
mod ways;

pub use member::{ELECTION_TIMEOUT, Member, Start, found};
pub use removed::others_if_removed;
pub use server::{MEMBERS, MEMBERS_MAX, Options, Server, members_at};
pub use settings::OnlineSettings;

/// What Raft says went wrong, in the words of a placement driver.
fn refused_by_raft(error: raftstore::Error) -> pd::Error {
    pd::Error::Refused(format!("members of the placement driver: {error}"))
}
