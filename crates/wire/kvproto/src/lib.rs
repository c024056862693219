//! Crate root: the generated messages and services, by package. The crate never interprets a
//! message; that is left to its clients and servers.
#![doc = include_str!("../README.md")]

pub mod bounded;
mod boxed;
pub mod compression;
mod defaults;

pub use kvproto_messages::eraftpb;

/// Every schema file, encoded as a `google.protobuf.FileDescriptorSet`.
///
/// `eraftpb.proto` is in it too, although its Rust types are [`eraftpb`].
pub const FILE_DESCRIPTOR_SET: &[u8] =
    include_bytes!(concat!(env!("OUT_DIR"), "/descriptor_set.bin"));

#[allow(warnings, clippy::all, clippy::restriction, clippy::pedantic)]
mod generated {
    pub use kvproto_messages::*;

    include!(concat!(env!("OUT_DIR"), "/modules.rs"));
}

pub use generated::*;
