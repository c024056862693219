//! Crate root: the modules, and the revision of the build.
#![doc = include_str!("../README.md")]

mod cgroup;
mod log_search;
mod profile;
mod server_info;
mod service;

pub use cgroup::memory_limit;
pub use profile::cpu_profile;
pub use service::service;

/// What a server reports as its `git_hash`: the value of `TIKV_BUILD_GIT_HASH` during the build, or
/// else the version of the package.
pub const REVISION: &str = match option_env!("TIKV_BUILD_GIT_HASH") {
    Some(hash) => hash,
    None => concat!("v", env!("CARGO_PKG_VERSION")),
};
