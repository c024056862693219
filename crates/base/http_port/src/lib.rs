//! Crate root: the modules and their exports. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod accept;
mod connection;
mod event_loop;

pub use accept::{Accepted, accept_all};
pub use connection::Http1Limits;
pub use event_loop::EventLoop;
