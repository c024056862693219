//! Random region faults, so that a seed finds cases that no scripted test covers.

use kvproto_core::metapb;
use runtime::Rng;
use txn_types::Key;

use crate::{Behaviour, Loss, RegionEngine, Writes};

impl RegionEngine {
    /// Applies one random event to a random region: a split at one of `keys`, a merge with an
    /// adjacent region, a leader change or a change of its [`Behaviour`].
    pub fn perturb(&self, rng: &Rng, keys: &[Key]) {
        let regions = self.regions();
        let at = pick(rng, regions.len());
        let region_id = regions[at].get_id();
        let writes = |writes| self.change(region_id, |now| now.writes = writes);
        match rng.below(9) {
            0 if !keys.is_empty() => {
                self.split(region_id, vec![keys[pick(rng, keys.len())].clone()]);
            }
            1 if at > 0 => {
                let (left, right) = (regions[at - 1].get_id(), region_id);
                let (gone, into) = if rng.chance(1, 2) {
                    (left, right)
                } else {
                    (right, left)
                };
                self.merge(gone, into);
            }
            2 => self.depose(region_id, None),
            3 => self.transfer(region_id, elsewhere(&regions[at])),
            4 => self.change(region_id, |now| now.snapshots_wait = !now.snapshots_wait),
            5 => writes(Writes::Stuck),
            6 => writes(Writes::Committed),
            7 => {
                let loss = Loss::ALL[pick(rng, Loss::ALL.len())];
                writes(Writes::Lost(pick(rng, 3), loss));
            }
            _ => {
                self.change(region_id, |now| *now = Behaviour::default());
                self.elect(region_id);
            }
        }
    }

    /// Makes this store the leader of every region, clears all faults and resumes waiting requests.
    pub fn calm(&self) {
        for region in self.regions() {
            self.elect(region.get_id());
            self.change(region.get_id(), |now| *now = Behaviour::default());
        }
    }
}

/// Returns a random index below `count`, which must not be zero.
fn pick(rng: &Rng, count: usize) -> usize {
    rng.below(count as u64) as usize
}

/// Returns a peer of the region on a store that does not exist.
fn elsewhere(region: &metapb::Region) -> metapb::Peer {
    let mut peer = metapb::Peer::default();
    peer.set_id(region.get_id() + 1_000_000);
    peer.set_store_id(1_000_000);
    peer
}
