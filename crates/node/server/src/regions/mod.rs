//! Assembles the `RaftEngine` of a node: its Raft log, its transport and its settings.

mod addresses;
mod raft;
mod transport;

pub(crate) use raft::{RegionParts, start};
