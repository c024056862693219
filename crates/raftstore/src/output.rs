//! What a region wants done by whoever runs it.

use kvproto::metapb::Region;
use kvproto::raft_serverpb::RaftMessage;

use crate::snapshot::{Restore, SnapshotFiles};

/// Something that concerns others than the region itself.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// A peer leads its region from now on, or no longer.
    Role {
        /// Which region.
        region_id: u64,
        /// In which term.
        term: u64,
        /// Whether it leads.
        leads: bool,
    },
    /// The region has another range, other members or another state.
    RegionChanged(Box<Region>),
    /// A member that waited for a snapshot goes on with the log, or one that was down is heard: whoever reported it so should report again.
    CaughtUp {
        /// Of which region, which is led here.
        region_id: u64,
    },
    /// New regions were cut off.
    Split {
        /// From which region.
        region_id: u64,
        /// What it was before, in the order of the keys.
        parts: Vec<Region>,
        /// Those that this store has a new replica of; their states are in the engine.
        created: Vec<Region>,
        /// This store led the region, so it should lead these as well.
        lead: bool,
    },
    /// Entries before `first` are no longer needed, as soon as the engine is synced.
    LogCompacted {
        /// Of which region.
        region_id: u64,
        /// The first that is.
        first: u64,
    },
    /// What is stored of a region cannot be right. It serves no longer; others do.
    Corrupt {
        /// Which region.
        region_id: u64,
        /// What was found.
        what: String,
    },
    /// This store's replica was removed: its log and its data can go, as soon as the engine is synced.
    Removed {
        /// Of which region.
        region_id: u64,
    },
}

/// What came out of a round.
#[derive(Debug, Default)]
pub struct Output {
    /// To other stores.
    pub messages: Vec<RaftMessage>,
    /// Snapshots to other stores: the message, and the data that go before it.
    pub snapshots: Vec<(RaftMessage, SnapshotFiles)>,
    /// Regions that want a snapshot to be made: see [`Store::make_snapshot`](crate::Store::make_snapshot).
    pub wanted_snapshots: Vec<u64>,
    /// Snapshots that came and are to replace what is here. Their regions do nothing until
    /// [`Store::restored`](crate::Store::restored) is told.
    pub restores: Vec<Restore>,
    /// To whoever runs the store.
    pub events: Vec<Event>,
}

impl Output {
    /// Adds what came out of a later round.
    pub(crate) fn append(&mut self, later: Output) {
        self.messages.extend(later.messages);
        self.snapshots.extend(later.snapshots);
        self.wanted_snapshots.extend(later.wanted_snapshots);
        self.restores.extend(later.restores);
        self.events.extend(later.events);
    }
}
