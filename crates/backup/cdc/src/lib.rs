//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod errors;
mod resolved;
mod rows;
mod service;
mod session;
mod stream;

/// What only the workspace uses. It may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::service::ChangeDataService;
    pub use crate::session::StreamOptions;
    pub use crate::stream::{StreamError, serve_stream};
}
