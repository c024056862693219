//! The schedule on which hibernated regions are woken up for a check. Without it, a fault that
//! affects only one region would go unnoticed.

use std::collections::BTreeSet;

/// The ticks of one cycle.
const CYCLE_TICKS: u64 = 300;
/// A shard with n times this many regions checks each of them in every nth cycle.
const REGIONS_PER_CYCLE: u64 = 12_000;
/// The upper limit of that n.
const CYCLES_MAX: u64 = 4;

/// All regions of a shard, each after its tick within a cycle.
#[derive(Default)]
pub(super) struct HibernateChecks(BTreeSet<(u64, u64)>);

impl HibernateChecks {
    pub(super) fn insert(&mut self, region_id: u64) {
        self.0.insert((region_id % CYCLE_TICKS, region_id));
    }

    pub(super) fn remove(&mut self, region_id: u64) {
        self.0.remove(&(region_id % CYCLE_TICKS, region_id));
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the ticks between two checks of a region.
    pub(super) fn period(&self) -> u64 {
        (self.len() as u64 / REGIONS_PER_CYCLE).clamp(1, CYCLES_MAX) * CYCLE_TICKS
    }

    /// Returns the regions that are checked at `tick`.
    pub(super) fn due(&self, tick: u64) -> impl Iterator<Item = u64> {
        let (phase, period) = (tick % CYCLE_TICKS, self.period());
        let regions = self.0.range((phase, 0)..=(phase, u64::MAX));
        let regions = regions.map(|(_, region_id)| *region_id);
        regions.filter(move |region_id| region_id % period == tick % period)
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    #[test_case(100 => 300)]
    #[test_case(23_999 => 300)]
    #[test_case(36_000 => 900)]
    #[test_case(100_000 => 1_200)]
    fn each_region_is_checked_once_per_period(regions: u64) -> u64 {
        // Region ids alternate with the ids of three peers.
        let ids: Vec<u64> = (1..=regions).map(|number| number * 4).collect();
        let mut checks = HibernateChecks::default();
        ids.iter().for_each(|id| checks.insert(*id));
        let ticks = 777..777 + checks.period();
        let mut checked: Vec<u64> = ticks.flat_map(|tick| checks.due(tick)).collect();
        checked.sort_unstable();
        assert!(checked == ids);
        checks.period()
    }
}
