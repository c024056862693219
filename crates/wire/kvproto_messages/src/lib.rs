//! Crate root: the generated messages, by package. The crate never interprets a message.
#![doc = include_str!("../README.md")]

#[allow(warnings, clippy::all, clippy::restriction, clippy::pedantic)]
mod generated {
    pub use kvproto_core::*;

    include!(concat!(env!("OUT_DIR"), "/modules.rs"));
}

pub use generated::*;
