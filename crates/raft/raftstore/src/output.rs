//! The output of a round: the messages, events and snapshot work that the caller must handle.

use kvproto_messages::metapb::Region;
use kvproto_messages::raft_serverpb::RaftMessage;

use crate::snapshot::{Restore, SnapshotFiles};

/// A change in a region that other components must know about.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// A peer's Raft role or leader has changed.
    Role {
        /// The region's id.
        region_id: u64,
        /// The peer's term.
        term: u64,
        /// Whether the peer is now the leader.
        leads: bool,
    },
    /// The region's range, peers or state changed.
    RegionChanged(Box<Region>),
    /// A pending peer has caught up with the log, a down peer has responded, or an ingest has
    /// changed the size. PD should be sent a new region heartbeat.
    CaughtUp {
        /// The id of the region, whose leader is on this store.
        region_id: u64,
    },
    /// A region was split.
    Split {
        /// The id of the parent region.
        region_id: u64,
        /// All resulting regions, in key order.
        parts: Vec<Region>,
        /// The regions for which this store has created a new peer. Their states are in the engine.
        created: Vec<Region>,
        /// Whether this store leads the parent region, and so should lead the new regions too.
        lead: bool,
    },
    /// The entries before `first` can be deleted once the engine is synced.
    LogCompacted {
        /// The region's id.
        region_id: u64,
        /// The index of the first entry to keep.
        first: u64,
    },
    /// The persisted state of a region is corrupt. The region is quarantined; other regions
    /// continue to serve.
    Corrupt {
        /// The region's id.
        region_id: u64,
        /// A description of the corruption.
        what: String,
        /// Whether the peer has just found that its leader lacks committed entries. After a
        /// restart, [`regions_with_lost_writes`](crate::old_copy::regions_with_lost_writes) tells.
        has_lost_writes: bool,
    },
    /// This store's peer was removed. Its log and data can be deleted once the engine is synced.
    Removed {
        /// The region's id.
        region_id: u64,
    },
}

/// The output of one or more rounds.
#[derive(Debug, Default)]
pub struct Output {
    /// Raft messages to send to other stores.
    pub messages: Vec<RaftMessage>,
    /// Snapshots to send to other stores: the `MsgSnapshot`, and the files that must arrive before
    /// it.
    pub snapshots: Vec<(RaftMessage, SnapshotFiles)>,
    /// Regions that need a snapshot generated: see
    /// [`Store::make_snapshot`](crate::Store::make_snapshot).
    pub wanted_snapshots: Vec<u64>,
    /// Received snapshots to restore. Their regions are paused until
    /// [`Store::restored`](crate::Store::restored) is called.
    pub restores: Vec<Restore>,
    /// Events for the caller that runs the store.
    pub events: Vec<Event>,
}

impl Output {
    /// Appends the output of a later round.
    pub(crate) fn append(&mut self, later: Output) {
        self.messages.extend(later.messages);
        self.snapshots.extend(later.snapshots);
        self.wanted_snapshots.extend(later.wanted_snapshots);
        self.restores.extend(later.restores);
        self.events.extend(later.events);
    }
}
