//! Crate root: the modules and their exports. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod accept;
mod connection;
mod event_loop;

/// Items that only the workspace needs. They are not part of the public API.
#[doc(hidden)]
pub mod internal {
    pub use crate::accept::{Accepted, accept_all};
    pub use crate::connection::Http1Limits;
    pub use crate::event_loop::EventLoop;
}
