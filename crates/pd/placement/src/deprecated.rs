//! Deprecated aliases that keep the former public names working.

use std::time::Duration;

use crate::{ClusterView, Operator, Operators, Region, StepCommand};

#[doc(hidden)]
#[deprecated(note = "renamed to `Rejection`")]
pub use crate::Rejection as Refusal;

#[doc(hidden)]
#[deprecated(note = "renamed to `ClusterView`")]
pub type Picture = ClusterView;

#[doc(hidden)]
#[deprecated(note = "renamed to `StepCommand`")]
pub type Order = StepCommand;

impl Operators {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `on_region_heartbeat`")]
    pub fn heard(&mut self, region: &Region, now: Duration) -> Option<StepCommand> {
        self.on_region_heartbeat(region, now)
    }
}

impl Operator {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `assign_ids`")]
    pub fn give_ids(&mut self, next: impl FnMut() -> u64) {
        self.assign_ids(next);
    }
}

impl Region {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `is_healthy`")]
    #[must_use]
    pub fn is_well(&self, peer_id: u64) -> bool {
        self.is_healthy(peer_id)
    }
}
