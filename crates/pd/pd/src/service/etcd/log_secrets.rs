//! Keeps the secrets of a log backup off the disk of a plain member of an encrypted cluster.
//!
//! The check is on the planned changes, so it covers each service and each tool that writes a task.

use cluster_control::encryption::rejection_of_log_task;
use cluster_control::log_task;
use pd_core::state::PdState;
use pd_etcd::{EtcdChange, KeyWrite};

use crate::members::Group;
use crate::{Error, Result};

/// Fails if `changes` write the task of a log backup, and a member of `group` must not get it.
pub(super) fn check(state: &PdState, group: &dyn Group, changes: &[EtcdChange]) -> Result<()> {
    let task_keys = log_task::all_tasks();

    let writes_task = changes.iter().any(|change| match change {
        EtcdChange::Write(_, KeyWrite::Put(pair)) => task_keys.contains(pair.get_key()),
        _ => false,
    });
    if !writes_task {
        return Ok(());
    }

    let members = group.members()?;
    let stores = Vec::from_iter(state.stores().iter().map(|info| info.store.clone()));

    match rejection_of_log_task(&members, &group.protections(), &stores) {
        Some(reason) => Err(Error::Refused(reason)),
        None => Ok(()),
    }
}
