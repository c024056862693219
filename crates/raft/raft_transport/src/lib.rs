//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod client;
mod identity;
mod link;
pub mod metrics;
mod receiver;
mod service;
mod socket_poller;
mod store_liveness;

pub use client::{
    Addresses, Carrier, ConnectionSettings, Links, NoAddress, RaftClient, RaftReports, SnapshotEnd,
    SnapshotLimits, Socket, Sockets,
};
pub use identity::{CLUSTER_HEADER, ServiceIdentity};
pub use link::{Frame, FrameDecoder, FrameError, LinkListener, ListenerOptions, fallbacks};
pub use receiver::{
    InboxFull, RaftInbox, SnapshotFiles, SnapshotInbox, SnapshotPart, queued_bytes,
};
pub use service::{RaftService, reject_stream};
pub use store_liveness::{BYTES, liveness_service};
