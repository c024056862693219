//! Names the stuck replicas and the stuck merges that the stores report in their heartbeats. No IO.

use std::collections::BTreeMap;

use cluster_control::store_warnings::StoreWarnings;

use super::Findings;
use crate::Condition;
use crate::survey::Survey;

/// A problem names at most this many regions.
const NAMED_MAX: usize = 10;

pub(super) fn check(survey: &Survey, found: &mut Findings) {
    // After a leader change, two stores report the same merge.
    let mut merges = BTreeMap::new();

    for store in survey.stores.values().filter(|store| store.is_live()) {
        let warnings = StoreWarnings::of(&store.stats);
        merges.extend(warnings.prepared_merges);

        let stuck = warnings.stuck_replicas;
        let names = stuck.iter().map(|region_id| format!("region {region_id}"));
        let text = format!("{} makes no progress in {}", store.name(), list(names));
        if found.problem(Condition::REPLICA_STUCK, stuck.len() as u64, text) {
            found.advise(
                "check the log and the disk of that server; PD replaces a stuck replica if the others have a quorum",
            );
        }
    }

    let names = merges
        .iter()
        .map(|(source, target)| format!("region {source} into region {target}"));
    let text = format!(
        "the merge of {} stays prepared: the keys of its source cannot be read or written",
        list(names)
    );
    if found.problem(Condition::MERGE_STUCK, merges.len() as u64, text) {
        found
            .advise("check that the target of the merge has a leader, which commits or cancels it");
    }
}

fn list(names: impl ExactSizeIterator<Item = String>) -> String {
    let omitted = names.len().saturating_sub(NAMED_MAX);
    let named = names.take(NAMED_MAX).collect::<Vec<_>>().join(", ");

    match omitted {
        0 => named,
        _ => format!("{named} and {omitted} more"),
    }
}
