//! Judges corrupt replicas: PD replaces one from an intact replica, and without any only a backup
//! helps. No IO.

use std::collections::{BTreeMap, BTreeSet};

use super::{Findings, regions};
use crate::Condition;
use crate::survey::Survey;

pub(super) fn check(survey: &Survey, found: &mut Findings) {
    let count = count_without_intact_replica(survey);
    let text = format!(
        "every replica of {} has a corrupt SST: some keys there cannot be read or backed up",
        regions(count)
    );
    let is_beyond_repair = found.problem(Condition::DATA_CORRUPT, count, text);
    if is_beyond_repair {
        found.advise(
            "check the disks, and restore a backup into a new cluster; if the read error was transient: tikv-ctl compact",
        );
    }

    for store in survey.stores.values() {
        let name = store.name();
        let count = store.probe().map_or(0, |probe| probe.quarantined);

        let text = format!("{name} has a corrupt replica of {}", regions(count));
        if found.problem(Condition::REPLICA_CORRUPT, count, text) && !is_beyond_repair {
            found.advise(format!(
                "check the log and the disk of {name}; PD replaces a corrupt replica once the others have a quorum"
            ));
        }
    }
}

/// Counts the regions of which every store with a replica reports a corrupt SST.
fn count_without_intact_replica(survey: &Survey) -> u64 {
    // By region id. While a conf change is applied, the stores name different replicas.
    let mut holders = BTreeMap::<u64, BTreeSet<u64>>::new();
    let mut reporters = BTreeMap::<u64, BTreeSet<u64>>::new();

    for (store_id, store) in &survey.stores {
        let Some(probe) = store.probe() else {
            continue;
        };

        for region in &probe.corrupt_regions {
            holders.entry(region.id).or_default().extend(&region.stores);
            reporters.entry(region.id).or_default().insert(*store_id);
        }
    }

    let without_intact = holders
        .iter()
        .filter(|(region_id, stores)| stores.is_subset(&reporters[*region_id]));
    without_intact.count() as u64
}
