//! What operators do to a cluster, and their mistakes, on real processes.

mod backup;
mod backup_storage;
mod deployment;
mod import;
mod membership;
mod missed_merge;
mod old_copy;
mod recovery;
mod recovery_guards;
mod sick_server;
mod site;
mod status;
