//! Crate root: the modules and what they export. It holds no logic of its own.
#![doc = include_str!("../README.md")]

mod backend;
mod cipher;
mod cloud;
mod digest;
mod environment;
mod error;
mod local;
mod opener;
mod rate_limiter;
mod retry;
mod storage;
mod url;

pub use backend::{Policy, open};
pub use cipher::{Cipher, IV_BYTES};
pub use digest::{Sha256, sha256};
pub use error::{Error, Result};
pub use rate_limiter::RateLimiter;
pub use storage::{CHUNK_BYTES, ExternalStorage, ObjectReader, ObjectWriter, read_chunk};
pub use url::{describe, parse_url};

/// Items that only the workspace needs. They are not part of the public API.
#[doc(hidden)]
pub mod internal {
    pub use crate::environment::Environment;
    pub use crate::opener::Opener;
    pub use crate::retry::{Retry, is_unavailable, was_stopped};
}
