//! The systems under test: servers as child processes with their own data, and in-process
//! libraries.

mod bulk;
mod callgrind;
mod etcd;
mod keyspace;
pub(crate) mod lineitem;
mod local;
mod modes;
mod pd;
mod protected;
mod ready;
mod regions;
mod store;
mod stores;
mod system_calls;
mod tidb;
mod tikv;
mod trio;

pub(crate) use bulk::BULK_ROW_BYTES;
pub(crate) use callgrind::{Callgrind, Executed};
pub(crate) use etcd::Etcd;
pub(crate) use keyspace::{KEYS, Keyspace, VALUE_BYTES, key};
pub(crate) use local::Rocks;
pub(crate) use pd::Pd;
pub(crate) use protected::{GRANTED_FAMILY, Protected, Protection, create_certificates, with_tls};
pub(crate) use store::{Pending, Store, bytes_of_thread};
pub(crate) use stores::{Build, Layout, Stores};
pub(crate) use system_calls::{can_count_system_calls, count_system_calls};
pub(crate) use tidb::Tidb;
pub(crate) use tikv::{CommandTimes, Tikv, ctl};
pub(crate) use trio::{Fault, Trio};
