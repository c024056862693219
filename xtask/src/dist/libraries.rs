//! Checks that the distribution's packages have the shared libraries that the programs need.
//!
//! cargo-deb only warns if they do not, and then builds a package that installs and cannot start.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

use crate::process::read;

/// dpkg-shlibdeps ends its warning about a missing symbol with this, and still succeeds.
const MISSING_SYMBOL: &str = "found in none of the libraries";

/// The directory of the distribution's shared libraries.
pub(super) struct Libraries {
    directory: PathBuf,
}

impl Libraries {
    pub(super) fn of_distribution() -> anyhow::Result<Libraries> {
        let multiarch = read(Command::new("dpkg-architecture").arg("-qDEB_HOST_MULTIARCH"))?;
        let directory = Path::new("/usr/lib").join(String::from_utf8(multiarch)?.trim());

        Ok(Libraries { directory })
    }

    /// Makes dpkg-shlibdeps look here first, also as a child of `command`. A compiler that is not
    /// the distribution's brings copies of libstdc++ and libgcc, which belong to no package.
    pub(super) fn prefer_in(&self, command: &mut Command) {
        command.env("LD_LIBRARY_PATH", &self.directory);
    }

    /// Fails if `program` needs a library or a symbol that no package has.
    pub(super) fn ensure_sufficient(&self, program: &Path, scratch: &Path) -> anyhow::Result<()> {
        // dpkg-shlibdeps runs only in a source package.
        let debian = scratch.join("debian");
        fs::create_dir_all(&debian)?;
        fs::write(debian.join("control"), "")?;

        let mut shlibdeps = Command::new("dpkg-shlibdeps");
        shlibdeps.arg("-O").arg(program);
        shlibdeps.current_dir(scratch).env("LC_ALL", "C");
        self.prefer_in(&mut shlibdeps);

        let output = shlibdeps.output().context("cannot start dpkg-shlibdeps")?;
        let complaints = String::from_utf8_lossy(&output.stderr);

        ensure!(
            output.status.success() && !complaints.contains(MISSING_SYMBOL),
            "{} needs libraries that the packages of this distribution lack, so it would not start \
             after an installation. Build it on a release whose own compiler and libraries are \
             recent enough.\n{complaints}",
            program.display()
        );
        Ok(())
    }
}
