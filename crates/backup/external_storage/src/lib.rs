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

pub use backend::{AllowedStorage, Policy};
pub use cipher::{Cipher, IV_BYTES};
pub use digest::{Sha256, sha256};
pub use environment::Environment;
pub use error::{Error, Result};
pub use local::{NewDirectories, create_directory};
pub use opener::Opener;
pub use rate_limiter::RateLimiter;
pub use retry::{Retry, is_unavailable};
pub use storage::{CHUNK_BYTES, ExternalStorage, ObjectReader, ObjectWriter, read_chunk};
pub use url::{describe, parse_url, secret_option_in};
