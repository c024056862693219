//! The evict-leader scheduler: moves leaders off a store, before a restart or during maintenance.
//!
//! The code that selects new leaders keeps them from returning: see
//! [`Store::may_lead`](crate::Store::may_lead). A region without another live voter keeps its
//! leader, because a leader on such a store is better than none.

use std::collections::BTreeSet;

use crate::build;
use crate::cluster::Region;
use crate::operator::{Operator, Reason};
use crate::operators::Operators;
use crate::plan::Planner;
use crate::step::Step;

/// Maximum number of concurrent evictions. Each is short, but clients notice it.
const EVICTIONS_MAX: usize = 64;
/// Number of a store's leaders that one search samples.
const TRIES: usize = 1024;

/// Returns the leader transfers that should start now.
pub(crate) fn leaders(planner: &Planner<'_>, operators: &Operators) -> Vec<Operator> {
    let view = planner.view;
    let may_not_lead = |store_id| !view.may_lead(store_id);
    let emptied = view.stores.keys().copied().filter(|id| may_not_lead(*id));
    let emptied: BTreeSet<u64> = emptied.collect();
    if emptied.is_empty() || view.settings.off.contains(&Reason::EvictLeader) {
        return Vec::new();
    }
    let running = operators.iter();
    let running = running.filter(|(operator, _)| operator.reason == Reason::EvictLeader);
    let available = EVICTIONS_MAX.saturating_sub(running.count());
    // A region must leave its joint state first.
    let movable = |region: &&Region| operators.running(region.id).is_none() && !region.is_joint();
    let stores = emptied
        .iter()
        .filter_map(|id| planner.index.by_store.get(id));
    let regions = stores.flat_map(|store| planner.sample(&store.leaders, TRIES));
    let transfer = |region: &Region| {
        let next = build::next_leader(planner, region, |peer| view.may_lead(peer.store_id))?;
        let steps = vec![Step::TransferLeader(next)];
        Some(Operator::new(region, Reason::EvictLeader, steps))
    };
    regions
        .filter(movable)
        .filter_map(transfer)
        .take(available)
        .collect()
}
