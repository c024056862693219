//! Crate root: what the end-to-end tests share with the fault campaigns. It must never use a
//! workspace crate below the wire protocol: it sees a server only from outside.
#![doc = include_str!("../README.md")]

pub mod go;
