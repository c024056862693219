//! Crate root: the generated messages, by package. The crate never interprets a message.
#![doc = include_str!("../README.md")]

pub use raft_proto::eraftpb;

#[allow(warnings, clippy::all, clippy::restriction, clippy::pedantic)]
mod generated {
    use raft_proto::eraftpb;

    include!(concat!(env!("OUT_DIR"), "/modules.rs"));
}

pub use generated::*;
