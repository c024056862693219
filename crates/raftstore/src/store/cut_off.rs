//! What a store does that has lost the support of others: it sends clients away from regions whose majority is there.
//!
//! The others have elected leaders by then. Raft alone would take one or two election timeouts to notice, and meanwhile every
//! request here would wait for the end of the cut. Nothing is unsafe without this: the leases have run out before.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use engine_traits::KvEngine;
use fail::fail_point;
use kvproto::metapb::Region;
use liveness::Liveness;
use raft_log_engine::RaftLog;
use runtime::Instant;

use super::Store;
use crate::members;

/// Support that returns within this costs nobody an answer. And clients that are sent away find the next leader.
const GRACE: Duration = Duration::from_millis(500);
/// The first answer of a store takes longer: it has to be found and connected to.
const FIRST_GRACE: Duration = Duration::from_millis(1_500);

/// Whose support this store lacks.
#[derive(Default)]
pub(super) struct CutOff {
    /// Since a moment ago, with the end of the grace.
    lately: BTreeMap<u64, Instant>,
    /// For longer.
    from: BTreeSet<u64>,
}

impl CutOff {
    /// These stores promise something else than before, or nothing.
    pub(super) fn heed(&mut self, changed: &BTreeSet<u64>, liveness: &Liveness, now: Instant) {
        let lacking = liveness.lacking();
        for store_id in changed {
            self.from.remove(store_id);
            match lacking.contains(store_id) {
                true => self.lately.insert(*store_id, now + GRACE),
                false => self.lately.remove(store_id),
            };
        }
    }

    /// A store is asked from now on. If it never answers there will be no news of it.
    pub(super) fn await_first_answer(&mut self, store_id: u64, now: Instant) {
        self.from.remove(&store_id);
        self.lately.insert(store_id, now + FIRST_GRACE);
    }

    pub(super) fn next_end(&self) -> Option<Instant> {
        self.lately.values().min().copied()
    }

    /// Whether too few members are left to decide anything.
    pub(super) fn leaves_no_majority(&self, region: &Region) -> bool {
        let is_away = |id: &&u64| {
            members::by_id(region, **id).is_some_and(|it| self.from.contains(&it.get_store_id()))
        };
        !self.from.is_empty()
            && members::voters(region).iter().any(|set| {
                let away = set.iter().filter(is_away).count();
                away > 0 && away * 2 >= set.len()
            })
    }
}

impl<E: KvEngine, L: RaftLog> Store<E, L> {
    /// When a grace is over, lets the replicas resign that have no majority.
    pub(super) fn resign_where_cut_off(&mut self, liveness: &Liveness, now: Instant) {
        let cut_off = &mut self.lives.cut_off;
        if cut_off.next_end().is_none_or(|end| now < end) {
            return;
        }
        cut_off.lately.retain(|_, end| now < *end);
        fail_point!("raftstore_cut_unnoticed", |_| ());
        cut_off.from = liveness.lacking();
        cut_off.from.retain(|it| !cut_off.lately.contains_key(it));
        let mut led = Vec::new();
        for (region_id, peer) in &mut self.peers {
            if cut_off.leaves_no_majority(peer.region()) && peer.resign(now) {
                led.push(*region_id);
            }
        }
        if !led.is_empty() {
            tracing::warn!(
                stores = ?cut_off.from,
                regions = led.len(),
                "these stores do not answer, and regions that need them are led here no longer: see whether they run and can be reached"
            );
        }
        for region_id in led {
            // The others may be down instead, and then nobody else has all that was written.
            self.vacate(region_id, self.context.store_id, None, now);
        }
    }
}
