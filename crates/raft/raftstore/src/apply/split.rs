//! Applies a region split.
//!
//! All resulting regions get the same new epoch and the same peers in the same order, with new peer
//! ids in the new regions. A new region starts with an empty log. If this store already has a state
//! for the new region's id, because a message or a snapshot arrived before this entry, that state
//! is left unchanged.

use engine_traits::KvEngine;
use kvproto_messages::metapb::Region;
use kvproto_messages::raft_cmdpb::BatchSplitRequest;

use super::{Apply, Outcome};
use crate::{Result, states};

impl Apply {
    pub(super) fn split<E: KvEngine>(
        &mut self,
        request: &BatchSplitRequest,
        engine: &E,
        batch: &mut E::WriteBatch,
    ) -> Result<Outcome> {
        let (own, new) = match split_region(self.region(), request) {
            Ok(parts) => parts,
            Err(what) => return Ok(self.reject(what)),
        };
        self.state.set_region(own.clone());
        states::put_region_state(batch, &self.state)?;
        let mut created = Vec::new();
        for region in &new {
            if self.reserve(region.get_id(), engine)? {
                states::put_new_region(batch, region)?;
                created.push(region.clone());
            }
        }
        let mut parts = new;
        match request.get_right_derive() {
            true => parts.push(own),
            false => parts.insert(0, own),
        }
        Ok(Outcome::Split { parts, created })
    }

    /// Returns whether the split creates this region on this store, and if so reserves its id. The
    /// reservation comes first, so that no other shard writes a tombstone after the check.
    fn reserve(&self, region_id: u64, engine: &impl KvEngine) -> Result<bool> {
        let (meta, parent) = (self.meta.as_deref(), self.region().get_id());
        if meta.is_some_and(|meta| !meta.reserve_for_split(region_id, parent)) {
            return Ok(false);
        }
        let is_new = states::region_state(engine, region_id)?.is_none();
        if let Some(meta) = meta.filter(|_| !is_new) {
            meta.end_split(region_id);
        }
        Ok(is_new)
    }
}

/// Returns the region that keeps the id and the new regions in key order, or the reason why the
/// split is invalid.
pub(crate) fn split_region(
    region: &Region,
    request: &BatchSplitRequest,
) -> std::result::Result<(Region, Vec<Region>), String> {
    let requests = request.get_requests();
    if requests.is_empty() {
        return Err("the split has no split key".into());
    }
    let mut last = region.get_start_key();
    for split in requests {
        let key = split.get_split_key();
        if key <= last || (!region.get_end_key().is_empty() && key >= region.get_end_key()) {
            return Err("split keys must be inside the region and in ascending order".into());
        }
        last = key;
        if split.get_new_peer_ids().len() != region.get_peers().len() {
            return Err(format!(
                "the split has {} new peer ids for {} peers",
                split.get_new_peer_ids().len(),
                region.get_peers().len()
            ));
        }
    }

    let mut own = region.clone();
    let epoch = own.mut_region_epoch();
    epoch.set_version(epoch.get_version() + requests.len() as u64);

    let mut bounds: Vec<&[u8]> = vec![region.get_start_key()];
    bounds.extend(requests.iter().map(|split| split.get_split_key()));
    bounds.push(region.get_end_key());
    let mut ranges: Vec<_> = bounds.windows(2).map(|pair| (pair[0], pair[1])).collect();
    let kept = match request.get_right_derive() {
        true => ranges.pop(),
        false => Some(ranges.remove(0)),
    };
    let new = ranges.iter().zip(requests).map(|((start, end), split)| {
        let mut part = own.clone();
        part.set_id(split.get_new_region_id());
        part.set_start_key(start.to_vec());
        part.set_end_key(end.to_vec());
        let ids = split.get_new_peer_ids().iter();
        for (peer, id) in part.mut_peers().iter_mut().zip(ids) {
            peer.set_id(*id);
        }
        part
    });
    let new = new.collect();
    if let Some((start, end)) = kept {
        own.set_start_key(start.to_vec());
        own.set_end_key(end.to_vec());
    }
    Ok((own, new))
}
