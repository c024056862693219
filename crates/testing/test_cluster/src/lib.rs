//! Crate root: the modules and their exports. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod addresses;
pub mod binaries;
pub mod careless;
mod cluster;
mod ctl_output;
mod event_stream;
mod http;
mod memory_cgroup;
pub mod pd_api;
mod pd_server;
mod peak_memory;
mod ports;
mod process;
mod process_clocks;
mod resources;
mod small_disk;
mod tikv_server;
mod tls;
mod wait;

pub use addresses::Addresses;
pub use cluster::Cluster;
pub use ctl_output::last_document;
pub use event_stream::{Event, EventStream};
pub use http::{Response, exchange, get, request};
pub use memory_cgroup::MemoryCgroup;
pub use pd_server::PdServer;
pub use peak_memory::PeakMemory;
pub use ports::{FixedPorts, free_address, ports_in_a_row};
pub use process::Process;
pub use process_clocks::ProcessClocks;
pub use resources::{allocated_bytes, anonymous_bytes, peak_resident_bytes, resident_bytes};
pub use small_disk::SmallDisk;
pub use tikv_server::{ServerBuilder, TikvServer};
pub use tls::Trust;
pub use wait::{Wait, poll_until, retry, until};
