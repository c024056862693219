//! Notes who holds the memory of a server whose quotas are filling up. A full quota slows clients
//! down and endangers no data, so it does not change the verdict.

use cluster_control::store_warnings::StoreWarnings;

use super::{Findings, Survey};

pub(super) fn check(survey: &Survey, found: &mut Findings) {
    for store in survey.stores.values().filter(|store| store.is_live()) {
        for quota in StoreWarnings::of(&store.stats).memory_quotas {
            let usage = format!(
                "{} uses {} of {} MiB of its memory quota `{}`",
                store.name(),
                quota.used_bytes >> 20,
                quota.capacity_bytes >> 20,
                quota.name
            );

            let held_mib = quota.largest_holder_bytes >> 20;
            found.note(match quota.largest_holder {
                Some(holder) => format!("{usage}; `{holder}` holds {held_mib} MiB"),
                None => usage,
            });
        }
    }
}
