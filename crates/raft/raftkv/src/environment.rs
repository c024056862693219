//! The traits that a store needs from its environment: a transport, and ids for new regions.

use std::sync::Arc;

use futures::future::BoxFuture;
use kv::Result;
use kvproto::metapb::Region;
use kvproto::raft_serverpb::RaftMessage;
use raftstore::{Event, SnapshotFiles};

/// Sends messages to other stores. No method may block. A message that cannot be sent is dropped,
/// which Raft tolerates.
pub trait Transport: Send + Sync + 'static {
    /// Sends messages, preserving the order of those to the same store.
    fn send(&self, messages: Vec<RaftMessage>);

    /// Sends a snapshot. The outcome must be reported to
    /// [`Inbox::snapshot_sent`](crate::Inbox::snapshot_sent).
    fn send_snapshot(&self, message: RaftMessage, files: SnapshotFiles);

    /// Returns the settings and the transport for store liveness heartbeats, or `None` to disable
    /// them. With store liveness, a leader is replaced as soon as its store stops responding, and
    /// idle regions hibernate. [`RaftEngine::liveness`](crate::RaftEngine::liveness) responds to
    /// the heartbeats of other stores.
    fn liveness(&self) -> Option<(liveness::Settings, Arc<dyn liveness::Transport>)> {
        None
    }

    /// Receives region events, for reporting to PD or to another observer of the store.
    fn observe(&self, _event: &Event) {}
}

/// The ids of a region that a split creates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SplitId {
    /// The id of the new region.
    pub region_id: u64,
    /// The ids of its peers, in the order of the parent region's peers.
    pub peer_ids: Vec<u64>,
}

/// Allocates ids that are unique in the cluster, normally from PD.
pub trait SplitIds: Send + Sync + 'static {
    /// Allocates the ids to split `new_regions` new regions from `region`.
    fn allocate(
        &self,
        region: &Region,
        new_regions: usize,
    ) -> BoxFuture<'static, Result<Vec<SplitId>>>;
}
