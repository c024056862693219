//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod client;
mod deprecated;
mod identity;
mod link;
pub mod metrics;
mod receiver;
mod service;
mod socket_poller;
mod store_liveness;

pub use client::{
    Addresses, ConnectionSettings, Links, NoAddress, RaftClient, RaftReports, SnapshotEnd,
    SnapshotLimits, Socket, Sockets,
};
pub use deprecated::*;
pub use identity::{CLUSTER_HEADER, ServiceIdentity};
pub use receiver::{
    InboxFull, RaftInbox, SnapshotFiles, SnapshotInbox, SnapshotPart, queued_bytes,
    snapshot_time_max,
};
pub use service::{RaftService, reject_stream};
pub use store_liveness::{BYTES, liveness_service};

/// What only the workspace uses.
#[doc(hidden)]
pub mod internal {
    pub use crate::client::{client_with_links, send_all};
    pub use crate::link::{
        Frame, FrameDecoder, FrameError, LinkListener, ListenerOptions, fallbacks,
    };
    pub use crate::service::{set_data_files, set_gate};
    pub use crate::store_liveness::gated_liveness_service;
}
