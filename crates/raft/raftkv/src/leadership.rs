//! Leadership and lease queries, for callers that store something other than transactions in a
//! region.

use std::num::NonZeroU64;

use engine_traits::KvEngine;
use kvproto::kvrpcpb::Context;

use crate::engine::RaftEngine;

/// This store's leadership of a region.
#[derive(Clone, Debug, PartialEq)]
pub struct Leading {
    /// The leader's term.
    pub term: NonZeroU64,
    /// A request context with the region's current epoch and this store's peer.
    pub ctx: Context,
}

impl<E: KvEngine> RaftEngine<E> {
    /// Returns the term and a request context if this store believes that it leads the region.
    #[must_use]
    pub fn leading(&self, region_id: u64) -> Option<Leading> {
        let view = self.inner.regions.get(region_id)?;
        let term = view.term().filter(|_| view.leads)?;
        let ctx = view.context();
        Some(Leading { term, ctx })
    }

    /// Returns whether this store holds the region's leader lease for `term`, so that no other
    /// leader can exist yet. Without a lease, take a snapshot to confirm the leadership with a
    /// quorum.
    #[must_use]
    pub fn has_lease(&self, region_id: u64, term: NonZeroU64) -> bool {
        let view = self.inner.regions.get(region_id);
        view.is_some_and(|view| view.term() == Some(term) && self.inner.holds_lease(&view))
    }
}
