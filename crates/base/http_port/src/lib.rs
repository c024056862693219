//! Crate root: the modules and their exports. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod accept;
mod browser;
mod connection;
mod event_loop;
mod guard;
mod hosts;

pub use accept::{Accepted, accept_all};
pub use connection::Http1Limits;
pub use event_loop::EventLoop;
pub use guard::{Exposure, Guard, Rejection};
pub use hosts::{HostRule, is_host_pattern};
