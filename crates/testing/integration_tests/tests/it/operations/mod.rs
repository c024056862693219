//! What operators do to a cluster, and their mistakes, on real processes.

mod backup;
mod import;
mod membership;
mod recovery;
mod sick_server;
mod site;
mod status;
