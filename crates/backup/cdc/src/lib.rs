//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod errors;
mod resolved;
mod rows;
mod service;
mod session;
mod stream;

pub use service::ChangeDataService;
pub use session::StreamOptions;
pub use stream::{StreamError, serve_stream};
