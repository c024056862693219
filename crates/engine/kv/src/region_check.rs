//! Checks a request against the current state of the region's peer on this store, and its keys
//! against the region's bounds.
//!
//! Every engine runs the same checks in the same order, because a client sees only the first
//! mismatch and decides from it what to refresh: store, region, peer, leader, term, epoch, keys.
//! The checked state must not change before the result is used.

use kvproto_core::{kvrpcpb, metapb};
use txn_types::Key;

use crate::{Modify, Result, region_error};

/// The state of a peer that requests are checked against.
#[derive(Clone, Copy, Debug)]
pub struct PeerState<'a> {
    /// The region with its current epoch. Its bounds are encoded keys.
    pub region: &'a metapb::Region,
    /// The id of this store.
    pub store_id: u64,
    /// The id of the region's peer on this store.
    pub peer_id: u64,
    /// The leader, as far as the peer knows.
    pub leader: Option<&'a metapb::Peer>,
    /// The peer's term.
    pub term: u64,
}

impl PeerState<'_> {
    /// Checks that the request addresses this peer in its current state, and that the peer is the
    /// leader.
    pub fn check_context(&self, ctx: &kvrpcpb::Context) -> Result<()> {
        self.check_peer(ctx)?;
        self.check_leader()?;
        self.check_state(ctx)
    }

    /// Checks that the request addresses this store, region and peer.
    pub fn check_peer(&self, ctx: &kvrpcpb::Context) -> Result<()> {
        let store_id = ctx.get_peer().get_store_id();
        if store_id != self.store_id {
            return Err(region_error::store_not_match(store_id, self.store_id).into());
        }
        if ctx.get_region_id() != self.region.get_id() {
            return Err(region_error::region_not_found(ctx.get_region_id()).into());
        }
        let peer_id = ctx.get_peer().get_id();
        if peer_id != self.peer_id {
            return Err(region_error::mismatch_peer_id(peer_id, self.peer_id).into());
        }
        Ok(())
    }

    /// Checks that this peer is the leader. Replica reads skip this check.
    pub fn check_leader(&self) -> Result<()> {
        match self.leader {
            Some(leader) if leader.get_id() == self.peer_id => Ok(()),
            leader => Err(region_error::not_leader(self.region.get_id(), leader).into()),
        }
    }

    /// Checks the request's term and epoch.
    pub fn check_state(&self, ctx: &kvrpcpb::Context) -> Result<()> {
        // A request may be one term behind, because the same leader may have held that term.
        if ctx.get_term() != 0 && ctx.get_term().saturating_add(1) < self.term {
            return Err(region_error::stale_command().into());
        }
        // A conf change does not affect reads or writes, so only the version is compared.
        let sent = ctx.has_region_epoch().then(|| ctx.get_region_epoch());
        let version = self.region.get_region_epoch().get_version();
        if sent.is_none_or(|sent| sent.get_version() != version) {
            return Err(region_error::epoch_not_match(sent, vec![self.region.clone()]).into());
        }
        Ok(())
    }
}

/// Returns the error for a request to a region that store `store_id` does not have.
pub fn missing_region(store_id: u64, ctx: &kvrpcpb::Context) -> kvproto_core::errorpb::Error {
    match ctx.get_peer().get_store_id() {
        requested if requested != store_id => region_error::store_not_match(requested, store_id),
        _ => region_error::region_not_found(ctx.get_region_id()),
    }
}

/// Checks that the region contains an encoded key, with or without a timestamp.
pub fn check_key(region: &metapb::Region, key: &[u8]) -> Result<()> {
    let end = region.get_end_key();
    if key < region.get_start_key() || (!end.is_empty() && key >= end) {
        return Err(region_error::key_not_in_region(key, region).into());
    }
    Ok(())
}

/// Checks that the region contains every single-key range; see
/// [`SnapshotContext::key_ranges`](crate::SnapshotContext::key_ranges).
pub fn check_ranges(region: &metapb::Region, ranges: &[(Key, Key)]) -> Result<()> {
    let is_one_key = |(start, end): &&(Key, Key)| {
        end.as_encoded().strip_prefix(start.as_encoded()) == Some(&[0])
    };
    let mut keys = ranges.iter().filter(is_one_key);
    keys.try_for_each(|(key, _)| check_key(region, key.as_encoded()))
}

/// Checks that the region contains every key of a write. An exclusive end key may equal the
/// region's end key; an empty one stands for it.
pub fn check_modifies(region: &metapb::Region, modifies: &[Modify]) -> Result<()> {
    let region_end = region.get_end_key();
    if region.get_start_key().is_empty() && region_end.is_empty() {
        return Ok(());
    }
    for modify in modifies {
        check_key(region, modify.key().as_encoded())?;
        if let Modify::DeleteRange(_, _, end) = modify
            && !region_end.is_empty()
            && end.as_encoded() > region_end
        {
            return Err(region_error::key_not_in_region(end.as_encoded(), region).into());
        }
    }
    Ok(())
}

/// Replaces empty end keys with the region's end key at apply time. Later keys belong to other
/// regions.
pub fn end_ranges(region: &metapb::Region, modifies: &mut [Modify]) {
    for modify in modifies {
        if let Modify::DeleteRange(_, _, end) = modify
            && end.is_empty()
        {
            *end = Key::from_encoded_slice(region.get_end_key());
        }
    }
}

#[cfg(test)]
mod tests {
    use engine_traits::Cf;
    use kvproto_core::errorpb;

    use super::*;
    use crate::LocalRegion;

    fn region(start: &[u8], end: &[u8]) -> metapb::Region {
        let mut region = LocalRegion::all_keys(2, 1, 3).region;
        region.set_start_key(start.to_vec());
        region.set_end_key(end.to_vec());
        region
    }

    fn key(text: &str) -> Key {
        Key::from_encoded_slice(text.as_bytes())
    }

    fn rejected(result: Result<()>) -> errorpb::Error {
        result.unwrap_err().region_error().unwrap().clone()
    }

    #[test]
    fn a_follower_names_the_leader_if_it_knows_one() {
        let local = LocalRegion::all_keys(2, 1, 3);
        let mut elsewhere = metapb::Peer::default();
        elsewhere.set_id(5);
        elsewhere.set_store_id(4);
        let ctx = local.context();
        let state = |leader| PeerState {
            region: &local.region,
            store_id: 1,
            peer_id: 3,
            leader,
            term: 6,
        };
        assert!(state(Some(&local.peer)).check_context(&ctx).is_ok());
        for leader in [Some(&elsewhere), None] {
            let state = state(leader);
            let error = rejected(state.check_context(&ctx));
            assert_eq!(error.get_not_leader().get_region_id(), 2);
            assert_eq!(error.get_not_leader().leader.as_ref(), leader);
            assert!(state.check_peer(&ctx).is_ok() && state.check_state(&ctx).is_ok());
        }
        // The leader is checked after the peer, and before the term and epoch.
        let mut wrong = ctx;
        wrong.set_term(1);
        assert!(rejected(state(None).check_context(&wrong)).has_not_leader());
        wrong.mut_peer().set_id(8);
        assert!(rejected(state(None).check_context(&wrong)).has_mismatch_peer_id());
    }

    #[test]
    fn writes_outside_the_region_are_rejected() {
        let region = region(b"c", b"f");
        let put = |text| [Modify::Put(Cf::Write, key(text), Vec::new())];
        for inside in ["c", "d", "ef"] {
            assert!(check_modifies(&region, &put(inside)).is_ok(), "{inside}");
        }
        for outside in ["", "b", "f", "z"] {
            let error = rejected(check_modifies(&region, &put(outside)));
            let detail = error.get_key_not_in_region();
            assert_eq!(detail.get_key(), outside.as_bytes());
            let bounds = (detail.get_start_key(), detail.get_end_key());
            assert_eq!(bounds, (&b"c"[..], &b"f"[..]));
            assert_eq!(detail.get_region_id(), 2);
        }
        for (start, end, inside) in [
            ("c", "f", true),
            ("d", "", true),
            ("b", "d", false),
            ("d", "g", false),
            ("", "", false),
        ] {
            let delete = [Modify::DeleteRange(Cf::Default, key(start), key(end))];
            let checked = check_modifies(&region, &delete);
            assert_eq!(checked.is_ok(), inside, "[{start}, {end})");
        }
    }

    #[test]
    fn single_keys_are_checked_and_ranges_are_clamped() {
        let region = region(b"c", b"f");
        for (start, end, may) in [
            ("a", "z", true),
            ("a", "b", true),
            ("", "", true),
            ("d", "d\0", true),
            ("a", "a\0", false),
            ("f", "f\0", false),
        ] {
            let checked = check_ranges(&region, &[(key(start), key(end))]);
            assert_eq!(checked.is_ok(), may, "[{start}, {end})");
        }
    }

    #[test]
    fn open_ranges_end_with_the_region() {
        let delete = |end| Modify::DeleteRange(Cf::Default, key("d"), key(end));
        for (region_end, given, applied) in [("f", "", "f"), ("f", "e", "e"), ("", "", "")] {
            let mut modifies = [delete(given)];
            end_ranges(&region(b"c", region_end.as_bytes()), &mut modifies);
            assert_eq!(modifies, [delete(applied)]);
        }
    }
}
