//! The events of a store's regions that PD, the lock manager or the deadlock detector must learn.

use kvproto::metapb;
use raftstore::Event;

/// An event in a region of this store that other components must handle.
#[derive(Clone, Debug, PartialEq)]
pub enum RegionEvent {
    /// This store's peer became the leader, or has taken over a range as the leader of a merge.
    Elected {
        /// The region id.
        region_id: u64,
        /// The term in which it was elected.
        term: u64,
    },
    /// This store's peer is no longer the leader.
    Left {
        /// The region id.
        region_id: u64,
    },
    /// The region's range, membership or state changed.
    Changed {
        /// The region id.
        region_id: u64,
    },
    /// A region that this store leads was split into these regions, in key order.
    Split(Vec<metapb::Region>),
    /// The region's peer was removed from this store.
    Removed {
        /// The region id.
        region_id: u64,
    },
}

impl RegionEvent {
    /// Converts an event of `raftstore`, unless it concerns no other component.
    #[must_use]
    pub fn of(event: &Event) -> Option<RegionEvent> {
        Some(match event {
            Event::Role {
                region_id,
                term,
                leads: true,
            } => RegionEvent::Elected {
                region_id: *region_id,
                term: *term,
            },
            Event::Role { region_id, .. } | Event::Corrupt { region_id, .. } => RegionEvent::Left {
                region_id: *region_id,
            },
            Event::RegionChanged(region) => RegionEvent::Changed {
                region_id: region.get_id(),
            },
            Event::CaughtUp { region_id } => RegionEvent::Changed {
                region_id: *region_id,
            },
            Event::Split { parts, lead, .. } if *lead => RegionEvent::Split(parts.clone()),
            Event::Removed { region_id } => RegionEvent::Removed {
                region_id: *region_id,
            },
            Event::Split { .. } | Event::LogCompacted { .. } => return None,
        })
    }
}
