//! Finds the long-running work in a cluster. No tool registers its work with PD, but each leaves a
//! mark there while it runs: a GC barrier, a record, or the state of a store.

use std::collections::BTreeMap;

use cluster_control::RESTORE_PREFIX;
use pd_health::{Job, StoreStatus, Survey};

use crate::service::Shared;
use crate::service::global_config::values_under;

const RESTORE: &str = "a restore";

/// The beginnings of the ids of GC barriers, and the jobs that set them.
const BARRIER_JOBS: [(&str, &str); 6] = [
    ("tikv-ctl-backup-", "a backup"),
    ("tikv-ctl-export-", "an export"),
    ("tikv-ctl-import-", "an import"),
    (RESTORE_PREFIX, RESTORE),
    ("br-", "a job of BR"),
    ("lightning-", "an import by Lightning"),
];

pub(crate) fn running_jobs(shared: &Shared, survey: &Survey) -> Vec<Job> {
    let now = shared.oracle.moment();
    let mut titles = BTreeMap::<String, String>::new();

    shared.cluster.read(|state| {
        for (id, _) in state.gc().all_live_barriers(now) {
            let job = BARRIER_JOBS
                .iter()
                .find(|(prefix, _)| id.starts_with(prefix));
            titles.extend(job.map(|(_, title)| (id.to_owned(), (*title).to_owned())));
        }

        // The record of a restore has the id of its barrier, and outlives it.
        for (name, _) in values_under(state.etcd(), RESTORE_PREFIX) {
            titles.insert(format!("{RESTORE_PREFIX}{name}"), RESTORE.to_owned());
        }
    });

    if let Some(log) = &survey.leftovers.log_backup {
        titles.insert(log.name.clone(), "a log backup".to_owned());
    }
    if survey.is_recovering {
        titles.insert("recovery".to_owned(), "an unsafe recovery".to_owned());
    }
    for (id, store) in &survey.stores {
        if store.status() == StoreStatus::Leaving {
            titles.insert(format!("store-{id}"), format!("the removal of store {id}"));
        }
    }

    let job = |(id, title)| Job { id, title };
    titles.into_iter().map(job).collect()
}
