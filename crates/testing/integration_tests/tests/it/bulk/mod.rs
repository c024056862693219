//! The `ImportSST` and `Backup` services, called as BR, TiDB and the Java client call them.

mod backup;
pub(crate) mod beside_snapshots;
mod ingest;
mod local_writers;
mod staged_files;
mod staging;
pub(crate) mod store;
