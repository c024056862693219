//! Deprecated aliases that keep the former public names working.

use std::sync::Arc;

use engine_traits::KvEngine;
use kvproto::metapb::Region;
use pd::PdInstance;
use tokio::sync::watch;

use crate::{Member, Server};

#[doc(hidden)]
#[deprecated(note = "renamed to `bootstrap`")]
pub use crate::bootstrap as found;

impl<E: KvEngine> Member<E> {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `active_pd`")]
    #[must_use]
    pub fn driver(&self) -> Option<Arc<PdInstance>> {
        self.active_pd()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `watch_active_pd`")]
    #[must_use]
    pub fn drivers(&self) -> watch::Receiver<Option<Arc<PdInstance>>> {
        self.watch_active_pd()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `transfer_leader`")]
    pub async fn hand_over(&self, member_id: u64) -> pd::Result<()> {
        self.transfer_leader(member_id).await
    }
}

impl Server {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `needs_split`")]
    #[must_use]
    pub fn is_to_be_cut(&self, region: &Region) -> bool {
        self.needs_split(region)
    }
}
