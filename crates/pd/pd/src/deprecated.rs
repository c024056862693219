//! Former names of public items, kept as hidden, deprecated aliases.

use kvproto::metapb::Region;
use kvproto::pdpb::RegionHeartbeatResponse;

use crate::{Backend, PdInstance, RegionHeartbeats, Server};

#[doc(hidden)]
#[deprecated(note = "renamed to `Backend`")]
pub type Behind = Backend;

#[doc(hidden)]
#[deprecated(note = "renamed to `PdInstance`")]
pub type Driver = PdInstance;

#[doc(hidden)]
#[deprecated(note = "renamed to `member_info`")]
pub use crate::member_info as described;

#[doc(hidden)]
#[deprecated(note = "renamed to `local_routes`")]
pub use crate::local_routes as own_paths;

impl PdInstance {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `needs_split`")]
    pub fn is_to_be_cut(&self, region: &Region) -> bool {
        self.needs_split(region)
    }
}

impl Server {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `needs_split`")]
    pub fn is_to_be_cut(&self, region: &Region) -> bool {
        self.needs_split(region)
    }
}

impl RegionHeartbeats {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `next_step`")]
    pub async fn next_order(&mut self) -> Option<RegionHeartbeatResponse> {
        self.next_step().await
    }
}
