//! Crate root: what the end-to-end tests share with the fault campaigns. It must never use a
//! workspace crate below the wire protocol: it sees a server only from outside.
#![doc = include_str!("../README.md")]

mod deprecated;
pub mod go;
pub mod history;

pub use test_cluster::{
    Cluster, Event, EventStream, FixedPorts, PdServer, PollPauses, Process, Response,
    ServerBuilder, SmallDisk, TikvServer, Trust, allocated_bytes, anonymous_bytes, binaries,
    exchange, free_address, get, peak_resident_bytes, ports_in_a_row, request, resident_bytes,
};
