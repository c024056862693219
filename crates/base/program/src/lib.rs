//! Crate root: the modules, and the version of the programs.
#![doc = include_str!("../README.md")]

mod manual;
mod stop_signals;

use std::sync::LazyLock;

pub use manual::write_manual;
pub use stop_signals::register_without_loss;

static VERSION: LazyLock<String> = LazyLock::new(|| {
    let release = env!("CARGO_PKG_VERSION");

    match option_env!("TIKV_BUILD_GIT_HASH") {
        Some(build) => format!("{release} (build {build})"),
        None => release.to_owned(),
    }
});

/// Returns what `--version` prints: the release, and the build if `TIKV_BUILD_GIT_HASH` has named
/// it.
pub fn version() -> &'static str {
    &VERSION
}
