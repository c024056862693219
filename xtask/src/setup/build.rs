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
    cost: Option<Cost>,
}

#[derive(Clone, Copy)]
struct Cost {
    targets: &'static str,
    bytes: u64,
    cpu_minutes: u64,
}

impl Build {
    pub(crate) const TESTS: Build = Build {
        profile: Profile::Dev,
        cost: Some(Cost {
            targets: "the servers and the tests",
            bytes: 11 * GIB / 2,
            cpu_minutes: 20,
        }),
    };

    pub(crate) fn programs(profile: Profile) -> Build {
        let cpu_minutes = match profile {
            Profile::Dev => 10,
            Profile::Release => 35,
        };

        Build {
            profile,
            cost: Some(Cost {
                targets: "the programs",
                bytes: 2 * GIB,
                cpu_minutes,
            }),
        }
    }

    /// Returns a build for which no figures are known, such as that of a few crates.
    pub(crate) fn unmeasured(profile: Profile) -> Build {
        Build {
            profile,
            cost: None,
        }
    }

    /// Returns how much the target directory will still grow, as far as that is known.
    pub(crate) fn remaining_bytes(self, repo: &Repo) -> u64 {
        let Some(cost) = self.cost else {
            return 0;
        };

        let written_bytes = resources::used_bytes(&self.profile.directory(repo));
        cost.bytes.saturating_sub(written_bytes)
    }

    /// Fails if the machine has too little memory or disk space for the rest of the build.
    pub(super) fn ensure_resources(self, repo: &Repo) -> anyhow::Result<()> {
        let remaining_bytes = self.remaining_bytes(repo);

        match resources::ensure_memory() {
            // There may be nothing to compile, and the programs need less memory than a compiler.
            Err(error) if self.is_mostly_done(remaining_bytes) => println!("warning: {error}"),
            result => result?,
        }

        let needed_bytes = remaining_bytes + HEADROOM_BYTES;
        resources::ensure_space(&repo.target_directory(), needed_bytes, "CARGO_TARGET_DIR")
    }

    /// Tells the user how long the build will take, unless most of it is done.
    pub(super) fn announce(self, repo: &Repo) {
        let Some(cost) = self.cost else {
            return;
        };

        let remaining_bytes = self.remaining_bytes(repo);
        if self.is_mostly_done(remaining_bytes) {
            return;
        }

        let cpu_minutes = cost.cpu_minutes * remaining_bytes / cost.bytes;
        println!(
            "build: compiling {} ({}); if it is interrupted, the same command resumes it",
            cost.targets,
            resources::estimate(cpu_minutes as usize)
        );
    }

    fn is_mostly_done(self, remaining_bytes: u64) -> bool {
        self.cost
            .is_some_and(|cost| remaining_bytes <= cost.bytes / 4)
    }
}
