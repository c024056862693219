//! What operators have configured for the scheduler, as JSON documents in PD's etcd store.
//!
//! No IO. A function reads the documents from an `EtcdState`, or plans the changes that its caller
//! passes to `Cluster::mutate`.

pub mod deletions;
pub mod documents;
pub mod evictions;
pub mod file_settings;
pub mod format;
mod known_settings;
pub mod placement_settings;
pub mod region_labels;
pub mod rules;
pub mod schedulers;
pub mod settings;
pub mod store_settings;
