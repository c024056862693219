//! The generated messages, and a decoder that limits how far a message can expand.
#![doc = include_str!("../README.md")]

mod limits;

pub use bytes::Bytes;
use protobuf::Message;

#[allow(warnings, clippy::all, clippy::restriction, clippy::pedantic)]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/modules.rs"));
}

pub use generated::*;
pub use limits::parse_within;

/// Decodes a message. Fails with the reason if it is malformed or has too many fields.
pub fn parse<M: Message>(bytes: &Bytes) -> Result<M, String> {
    limits::parse_within(bytes, limits::DEFAULT_BYTES_MAX)
}
