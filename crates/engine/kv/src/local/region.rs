//! The single region of a local engine. Its only peer is always the leader, in a fixed term.

use std::num::NonZeroU64;

use kvproto_core::{kvrpcpb, metapb};

use crate::Result;
use crate::in_memory_locks::RegionStamp;
use crate::region_check::PeerState;

/// The term of the only peer: the one that its first election would have given it.
const LOCAL_TERM: u64 = 6;

/// The region, store and peer of a local engine.
#[derive(Clone, Debug)]
pub struct LocalRegion {
    /// The region as PD knows it, with its epoch and peers. Its bounds are encoded keys.
    pub region: metapb::Region,
    /// The store that serves it.
    pub store_id: u64,
    /// The region's peer on that store.
    pub peer: metapb::Peer,
}

impl LocalRegion {
    /// Creates a region with one peer that covers all keys, as in a new cluster.
    #[must_use]
    pub fn all_keys(region_id: u64, store_id: u64, peer_id: u64) -> Self {
        let mut peer = metapb::Peer::default();
        peer.set_id(peer_id);
        peer.set_store_id(store_id);
        let mut region = metapb::Region::default();
        region.set_id(region_id);
        region.mut_region_epoch().set_conf_ver(1);
        region.mut_region_epoch().set_version(1);
        region.mut_peers().push(peer.clone());
        LocalRegion {
            region,
            store_id,
            peer,
        }
    }

    /// Returns a request context that passes every check, for in-process callers.
    pub fn context(&self) -> kvrpcpb::Context {
        let mut ctx = kvrpcpb::Context::default();
        ctx.set_region_id(self.region.get_id());
        ctx.set_region_epoch(self.region.get_region_epoch().clone());
        ctx.set_peer(self.peer.clone());
        ctx
    }

    /// Returns the current term.
    pub fn term(&self) -> Option<NonZeroU64> {
        NonZeroU64::new(LOCAL_TERM)
    }

    /// The state that snapshots are taken in.
    pub(crate) fn stamp(&self) -> RegionStamp {
        RegionStamp {
            term: LOCAL_TERM,
            version: self.region.get_region_epoch().get_version(),
        }
    }

    /// Checks the request context against the current state of the region.
    pub(crate) fn check_context(&self, ctx: &kvrpcpb::Context) -> Result<()> {
        let state = PeerState {
            region: &self.region,
            store_id: self.store_id,
            peer_id: self.peer.get_id(),
            leader: Some(&self.peer),
            term: LOCAL_TERM,
        };
        state.check_context(ctx)
    }
}

#[cfg(test)]
mod tests {
    use kvproto_core::errorpb;

    use super::*;
    use crate::Error;

    fn region() -> LocalRegion {
        let mut local = LocalRegion::all_keys(2, 1, 3);
        local.region.mut_region_epoch().set_version(7);
        local
    }

    fn rejected(change: impl FnOnce(&mut kvrpcpb::Context)) -> errorpb::Error {
        let region = region();
        let mut ctx = region.context();
        change(&mut ctx);
        match region.check_context(&ctx) {
            Err(Error::Region(error)) => *error,
            other => panic!("not a region error: {other:?}"),
        }
    }

    #[test]
    fn its_own_context_passes() {
        let region = region();
        let mut ctx = region.context();
        assert!(region.check_context(&ctx).is_ok());
        ctx.set_term(5);
        assert!(region.check_context(&ctx).is_ok());
        ctx.set_term(u64::MAX);
        assert!(region.check_context(&ctx).is_ok());
        ctx.mut_region_epoch().set_conf_ver(9);
        assert!(region.check_context(&ctx).is_ok());
    }

    #[test]
    fn each_mismatch_has_its_error() {
        let error = rejected(|ctx| ctx.mut_peer().set_store_id(8));
        assert_eq!(error.get_store_not_match().get_request_store_id(), 8);
        assert_eq!(error.get_store_not_match().get_actual_store_id(), 1);

        let error = rejected(|ctx| ctx.set_region_id(8));
        assert_eq!(error.get_region_not_found().get_region_id(), 8);

        let error = rejected(|ctx| ctx.mut_peer().set_id(8));
        assert_eq!(error.get_mismatch_peer_id().get_request_peer_id(), 8);
        assert_eq!(error.get_mismatch_peer_id().get_store_peer_id(), 3);

        let error = rejected(|ctx| ctx.set_term(4));
        assert!(error.has_stale_command());

        for version in [6, 8] {
            let error = rejected(|ctx| ctx.mut_region_epoch().set_version(version));
            let current = error.get_epoch_not_match().get_current_regions();
            assert_eq!(current, [region().region]);
            assert!(error.get_message().contains("epoch"));
        }
        let error = rejected(kvrpcpb::Context::clear_region_epoch);
        assert_eq!(error.get_epoch_not_match().get_current_regions().len(), 1);
    }

    #[test]
    fn the_order_of_checks_is_store_region_peer_term_epoch() {
        let spoil: [fn(&mut kvrpcpb::Context); 5] = [
            |ctx| ctx.mut_region_epoch().set_version(8),
            |ctx| ctx.set_term(1),
            |ctx| ctx.mut_peer().set_id(8),
            |ctx| ctx.set_region_id(8),
            |ctx| ctx.mut_peer().set_store_id(8),
        ];
        let raised: [fn(&errorpb::Error) -> bool; 5] = [
            errorpb::Error::has_epoch_not_match,
            errorpb::Error::has_stale_command,
            errorpb::Error::has_mismatch_peer_id,
            errorpb::Error::has_region_not_found,
            errorpb::Error::has_store_not_match,
        ];
        for (count, raised) in (1..).zip(raised) {
            let error = rejected(|ctx| spoil[..count].iter().for_each(|spoil| spoil(ctx)));
            assert!(raised(&error), "with {count} mismatches: {error:?}");
        }
    }
}
