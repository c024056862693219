//! Crate root: the harness that starts the binaries and talks to them. It must never use a
//! workspace crate below the wire protocol: it sees a server only from outside.
#![doc = include_str!("../README.md")]

pub mod binaries;
mod cluster;
mod deprecated;
mod event_stream;
pub mod go;
pub mod history;
mod http;
mod pd_server;
mod poll;
mod ports;
mod process;
mod resources;
mod small_disk;
mod tikv_server;
mod tls;

pub use cluster::Cluster;
pub use event_stream::{Event, EventStream};
pub use http::{Response, exchange, get, request};
pub use pd_server::PdServer;
pub use poll::PollPauses;
pub use ports::{FixedPorts, free_address, ports_in_a_row};
pub use process::Process;
pub use resources::{allocated_bytes, anonymous_bytes, peak_resident_bytes, resident_bytes};
pub use small_disk::SmallDisk;
pub use tikv_server::{ServerBuilder, TikvServer};
pub use tls::Trust;
