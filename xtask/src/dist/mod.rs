//! `cargo xtask dist`: the programs as a Debian package and as a tarball.
//!
//! `package.metadata.deb` in the manifest of `tikv-server` lists the files, and cargo-deb builds
//! the package. The tarball holds the files of the unpacked package, without the leading "usr".

mod image;
mod libraries;
mod notices;

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use clap::Args;

pub(crate) use self::image::{ImagePlan, image};
use self::libraries::Libraries;
use crate::optimize;
use crate::process::{ask, read, run};
use crate::setup::{self, Machine};

/// The version of cargo-deb that makes the packages.
const CARGO_DEB: &str = "3.8.0";

/// The packaged programs, each with the argument that makes it write its manual page.
const PROGRAMS: [(&str, &str); 3] = [
    ("tikv-server", "--write-manual"),
    ("pd-server", "--write-manual"),
    ("tikv-ctl", "write-manual"),
];

/// What to package.
#[derive(Args)]
pub(crate) struct Contents {
    /// Package tikv-server, pd-server and tikv-ctl from this directory instead of building them.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Compress less, for test packages.
    #[arg(long)]
    fast: bool,
}

impl Contents {
    /// Returns whether the command compiles the programs.
    pub(crate) fn builds_programs(&self) -> bool {
        self.programs.is_none()
    }

    /// Returns the directory of the programs, after building them if none was given.
    fn provide_programs(&self, machine: &Machine) -> anyhow::Result<PathBuf> {
        let directory = match &self.programs {
            Some(directory) => directory.clone(),
            None => {
                println!("dist: building the programs, which takes over an hour on two cores");
                optimize::build_programs(machine, &["pd-server", "tikv-ctl"])?
            }
        };

        fs::canonicalize(&directory)
            .with_context(|| format!("no directory {}", directory.display()))
    }
}

/// What to package, and where to put it.
#[derive(Args)]
pub(crate) struct Plan {
    #[command(flatten)]
    pub(crate) contents: Contents,
    /// Where the packages go [default: dist in the target directory].
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

/// Builds both packages and prints their paths.
pub(crate) fn dist(machine: &Machine, plan: &Plan) -> anyhow::Result<()> {
    let default = || machine.target_directory().join("dist");
    let out = plan.out.clone().unwrap_or_else(default);

    let stage = Stage::new(&out)?;
    let package = stage.build_package(machine, &plan.contents)?;
    let tarball = stage.tarball(&package, plan.contents.fast)?;

    println!("dist: the packages are");
    for file in [stage.publish(&package)?, stage.publish(&tarball)?] {
        let megabytes = fs::metadata(&file)?.len() >> 20;
        println!("  {} ({megabytes} MiB)", file.display());
    }
    Ok(())
}

/// Returns whether the machine has dpkg-shlibdeps, which maps shared libraries to Debian packages.
pub(crate) fn has_debian_tools() -> bool {
    ask(Command::new("dpkg-shlibdeps").arg("--version")).is_some()
}

/// Installs the packaging tools, and returns the path of cargo-deb.
pub(crate) fn tools(machine: &Machine) -> anyhow::Result<PathBuf> {
    if !has_debian_tools() {
        println!("dist: installing dpkg-dev, which determines the package's dependencies");
        setup::install_packages(machine.repo(), &["dpkg-dev"])?;
    }
    machine.tool("cargo-deb", CARGO_DEB)
}

/// A staging directory beside the packages, removed on drop. cargo-deb uses it as its target
/// directory.
struct Stage {
    out: PathBuf,
    root: PathBuf,
}

impl Drop for Stage {
    fn drop(&mut self) {
        // A leftover directory is harmless.
        let _ = fs::remove_dir_all(&self.root);
    }
}

impl Stage {
    fn new(out: &Path) -> anyhow::Result<Stage> {
        fs::create_dir_all(out).with_context(|| format!("failed to create {}", out.display()))?;
        let out = fs::canonicalize(out)?;

        let root = out.join(format!(".stage-{}", std::process::id()));
        fs::create_dir_all(root.join("release"))
            .with_context(|| format!("cannot write to {}", out.display()))?;
        Ok(Stage { out, root })
    }

    /// Returns the path of the Debian package, which is alone in its directory.
    fn build_package(&self, machine: &Machine, contents: &Contents) -> anyhow::Result<PathBuf> {
        let cargo_deb = tools(machine)?;
        let programs = contents.provide_programs(machine)?;
        let libraries = Libraries::of_distribution()?;

        self.gather(machine, &programs, &libraries)?;
        self.package(machine, &cargo_deb, &libraries, contents.fast)
    }

    /// Puts the programs and generated files where cargo-deb looks for assets.
    fn gather(
        &self,
        machine: &Machine,
        programs: &Path,
        libraries: &Libraries,
    ) -> anyhow::Result<()> {
        println!("dist: manual pages, completions and licences");
        let release = self.root.join("release");
        for (name, write_manual) in PROGRAMS {
            let program = programs.join(name);
            ensure!(
                program.is_file(),
                "there is no {name} in {}: build it, or omit --programs",
                programs.display()
            );
            libraries.ensure_sufficient(&program, &self.root.join("shlibdeps"))?;

            symlink(&program, release.join(name))?;
            let mut manual = Command::new(&program);
            manual.arg(write_manual).arg(release.join("manual"));
            read(&mut manual)
                .with_context(|| format!("{} may be older than this tree", program.display()))?;
        }
        let names = PROGRAMS.map(|(name, _)| name);
        fs::write(
            release.join("THIRD-PARTY"),
            notices::text(machine.repo(), &names)?,
        )?;
        Ok(())
    }

    fn package(
        &self,
        machine: &Machine,
        cargo_deb: &Path,
        libraries: &Libraries,
        fast: bool,
    ) -> anyhow::Result<PathBuf> {
        println!("dist: the Debian package; compressing takes a while");
        let into = self.root.join("package");
        let mut command = Command::new(cargo_deb);
        command
            .args([
                "--no-build",
                "--strip",
                "--compress-system",
                "--locked",
                "--package",
                "tikv-server",
            ])
            .arg("--output")
            .arg(&into)
            .args(if fast {
                &["--fast", "--compress-type", "gz"][..]
            } else {
                &[]
            })
            .current_dir(machine.repo().root())
            .env("CARGO_TARGET_DIR", &self.root);
        libraries.prefer_in(&mut command);
        run(&mut command)?;

        let mut made = fs::read_dir(&into)?;
        let package = made.next().context("cargo-deb made no package")??;
        Ok(package.path())
    }

    /// The same files for systems without dpkg, below one directory that can be unpacked anywhere.
    fn tarball(&self, package: &Path, fast: bool) -> anyhow::Result<PathBuf> {
        println!("dist: the tarball");
        let field = |name: &str| -> anyhow::Result<String> {
            let told = read(
                Command::new("dpkg-deb")
                    .arg("--field")
                    .arg(package)
                    .arg(name),
            )?;
            Ok(String::from_utf8_lossy(&told).trim().to_owned())
        };
        let version = field("Version")?;
        // Without the Debian revision.
        let version = version.split('-').next().unwrap_or(&version);
        let name = format!("tikv-{version}-{}", setup::host()?);
        let unpacked = self.root.join("unpacked");
        run(Command::new("dpkg-deb")
            .arg("--extract")
            .arg(package)
            .arg(&unpacked))?;
        let top = self.root.join(&name);
        fs::rename(unpacked.join("usr"), &top)?;
        fs::copy(top.join("share/doc/tikv/copyright"), top.join("LICENSE"))?;
        fs::write(
            top.join("README"),
            read_me(&setup::system(), &field("Depends")?),
        )?;
        let tarball = self.root.join(format!("{name}.tar.gz"));
        let mut tar = Command::new("tar");
        tar.args([
            "--create",
            if fast {
                "--use-compress-program=gzip -1"
            } else {
                "--gzip"
            },
            "--sort=name",
            "--owner=0",
            "--group=0",
            "--numeric-owner",
        ])
        .arg("--file")
        .arg(&tarball)
        .arg("--directory")
        .arg(&self.root)
        .arg(&name);
        run(&mut tar)?;
        Ok(tarball)
    }

    /// Renames a finished file into the output directory, which thus never has a partial one.
    fn publish(&self, file: &Path) -> anyhow::Result<PathBuf> {
        let place = self
            .out
            .join(file.file_name().context("a file has a name")?);
        fs::rename(file, &place).with_context(|| format!("cannot write {}", place.display()))?;
        Ok(place)
    }
}

/// Returns the README of the tarball.
fn read_me(system: &str, depends: &str) -> String {
    let libraries: Vec<_> = depends
        .split(", ")
        .filter(|package| *package != "adduser")
        .map(|package| format!("    {package}\n"))
        .collect();
    format!(
        "A transactional key-value store that speaks TiKV: tikv-server, pd-server and tikv-ctl.\n\
         \n\
         \x20   bin/tikv-server --data-dir DIR\n\
         \n\
         starts a whole node, which clients reach at 127.0.0.1:2379. share/tikv/tikv.toml shows every setting,\n\
         share/man has the manual, share/doc/tikv the documents.\n\
         \n\
         The programs were linked on {system}. They need its shared libraries, or the same versions from elsewhere;\n\
         `ldd bin/tikv-server` names those that are missing. There they are the packages\n\
         \n\
         {}\
         \n\
         The units in lib/systemd/system expect the programs in /usr/bin, a user tikv and /etc/tikv/tikv.toml.\n",
        libraries.concat()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tarball_says_which_libraries_it_needs() {
        let text = read_me(
            "Debian",
            "libc6 (>= 2.36), adduser, libgrpc++1.51 (>= 1.51.1)",
        );
        assert!(
            text.contains("    libc6 (>= 2.36)\n    libgrpc++1.51 (>= 1.51.1)\n\nThe units"),
            "{text}"
        );
        assert!(
            text.contains("\n    bin/tikv-server --data-dir DIR\n\nstarts"),
            "{text}"
        );
    }
}
