//! The receiving side: checks messages and snapshots from other stores and passes them to inboxes.

mod messages;
mod recipient;
mod revocation;
mod snapshot;

pub(crate) use messages::RaftReceiver;
pub use messages::{InboxFull, RaftInbox, queued_bytes};
pub(crate) use recipient::RecipientCheck;
pub(crate) use revocation::unless_revoked;
pub use snapshot::{SnapshotFiles, SnapshotInbox, SnapshotPart};
pub(crate) use snapshot::{SnapshotReceiver, snapshot_time_max};
