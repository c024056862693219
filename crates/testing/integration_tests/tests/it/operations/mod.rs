//! What operators do to a cluster, and their mistakes, on real processes.

mod backup;
mod backup_chains;
mod backup_keyspaces;
mod backup_locks;
pub(crate) mod backup_storage;
mod br;
mod damage_sweep;
mod deployment;
mod dns_outage;
mod histories;
mod import;
mod membership;
mod misplaced_data;
mod missed_merge;
mod new_directories;
mod old_copy;
mod preload;
mod recovery;
mod recovery_guards;
mod restore_faults;
mod restore_timestamps;
mod reused_address;
mod sick_server;
pub(crate) mod site;
mod status;
mod tiup;
mod unapplied_log;
