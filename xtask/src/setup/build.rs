//! What a command is about to build: its size, and about how long it takes.
//!
//! The figures are those of `docs/internals/testing.md`. The size of the profile's directory tells
//! how much of a build is done.

use super::resources::{self, GIB};
use crate::compile::Profile;
use crate::repo::Repo;

/// Even a finished build needs room to link a changed program.
const HEADROOM_BYTES: u64 = GIB;

/// A build from an empty target directory.
#[derive(Clone, Copy)]
pub(crate) struct Build {
    pub(super) profile: Profile,
    what: &'static str,
    bytes: u64,
    cpu_minutes: u64,
}

impl Build {
    pub(crate) const TESTS: Build = Build {
        profile: Profile::Dev,
        what: "the servers and the tests",
        bytes: 11 * GIB / 2,
        cpu_minutes: 20,
    };

    pub(crate) fn programs(profile: Profile) -> Build {
        let cpu_minutes = match profile {
            Profile::Dev => 10,
            Profile::Release => 35,
        };

        Build {
            profile,
            what: "the programs",
            bytes: 2 * GIB,
            cpu_minutes,
        }
    }

    /// Returns a build for which no figures are known, such as that of a few crates.
    pub(crate) fn unmeasured(profile: Profile) -> Build {
        Build {
            profile,
            what: "",
            bytes: 0,
            cpu_minutes: 0,
        }
    }

    /// Returns how much the target directory will still grow.
    pub(crate) fn remaining_bytes(self, repo: &Repo) -> u64 {
        let written_bytes = resources::used_bytes(&self.profile.directory(repo));

        self.bytes.saturating_sub(written_bytes)
    }

    /// Fails if the machine has too little memory or disk space for the rest of the build.
    pub(super) fn ensure_resources(self, repo: &Repo) -> anyhow::Result<()> {
        resources::ensure_memory()?;

        let needed_bytes = self.remaining_bytes(repo) + HEADROOM_BYTES;
        resources::ensure_space(&repo.target_directory(), needed_bytes, "CARGO_TARGET_DIR")
    }

    /// Tells the user how long the build will take, unless most of it is done.
    pub(super) fn announce(self, repo: &Repo) {
        let remaining_bytes = self.remaining_bytes(repo);
        if remaining_bytes <= self.bytes / 4 {
            return;
        }

        let cpu_minutes = self.cpu_minutes * remaining_bytes / self.bytes;
        println!(
            "build: compiling {} ({}); if it is interrupted, the same command resumes it",
            self.what,
            resources::estimate(cpu_minutes as usize)
        );
    }
}
