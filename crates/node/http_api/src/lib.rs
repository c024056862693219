//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod batch_reader;
mod call;
mod dispatch;
mod error;
mod guard;
mod key;
mod keyspaces;
mod limits;
mod list;
mod listener;
mod memory;
mod metrics;
mod openapi;
mod precondition;
mod query;
mod read_buffer;
mod records;
mod routes;
mod shares;
mod txn;
mod watch;
mod wire;

pub use keyspaces::{KeyLayout, Keyspaces};
pub use limits::Limits;
pub use listener::{ApiOptions, ApiServer};
pub use metrics::all as metrics;
pub use openapi::document as openapi_document;
pub use records::RecordLimits;
pub use routes::roles;
