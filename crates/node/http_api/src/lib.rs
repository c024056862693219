//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod batch_reader;
mod call;
mod dispatch;
mod error;
mod key;
mod keyspaces;
mod limits;
mod list;
mod listener;
mod memory;
mod metrics;
mod openapi;
mod origin;
mod precondition;
mod query;
mod records;
mod routes;
mod shares;
mod txn;
mod watch;
mod wire;

/// What only the workspace uses. It may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::keyspaces::{KeyLayout, Keyspaces};
    pub use crate::limits::Limits;
    pub use crate::listener::{ApiOptions, ApiServer};
    pub use crate::metrics::all as metrics;
    pub use crate::openapi::document as openapi_document;
    pub use crate::origin::is_host_pattern;
    pub use crate::records::RecordLimits;
    pub use crate::routes::roles;
}
