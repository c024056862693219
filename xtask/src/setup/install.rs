//! Installs missing packages where that needs no prompt, and otherwise prints the command to run.

use std::fs;
use std::process::{Command, Stdio};

use anyhow::bail;

use super::plan::Missing;
use crate::process::{ask, run_logged};
use crate::repo::Repo;

/// A package manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Manager {
    Apt,
    Dnf,
    Pacman,
    Zypper,
    Apk,
    Brew,
}

impl Manager {
    /// Returns the package manager of this machine, if it is a known one.
    pub(super) fn detect() -> Option<Manager> {
        [
            ("apt-get", Manager::Apt),
            ("dnf", Manager::Dnf),
            ("pacman", Manager::Pacman),
            ("zypper", Manager::Zypper),
            ("apk", Manager::Apk),
            ("brew", Manager::Brew),
        ]
        .into_iter()
        .find_map(|(program, manager)| {
            ask(Command::new(program).arg("--version"))
                .is_some()
                .then_some(manager)
        })
    }

    /// Returns the command that installs packages.
    fn command(self) -> &'static str {
        match self {
            Manager::Apt => "apt-get install -y --no-install-recommends",
            Manager::Dnf => "dnf install -y",
            Manager::Pacman => "pacman -S --needed",
            Manager::Zypper => "zypper install",
            Manager::Apk => "apk add",
            Manager::Brew => "brew install",
        }
    }

    fn package(self, part: Missing) -> &'static str {
        match (self, part) {
            (Manager::Apt, Missing::Compiler) => "g++",
            (Manager::Apt, Missing::PkgConfig) => "pkg-config",
            (Manager::Apt, Missing::OpenSsl) => "libssl-dev",
            (Manager::Apt, Missing::LibClang) => "libclang-dev",
            (Manager::Apt, Missing::Grpc) => "libgrpc-dev",
            (Manager::Dnf | Manager::Zypper, Missing::Compiler) => "gcc-c++",
            (Manager::Dnf | Manager::Zypper, Missing::PkgConfig) => "pkgconf-pkg-config",
            (Manager::Dnf, Missing::OpenSsl) => "openssl-devel",
            (Manager::Zypper, Missing::OpenSsl) => "libopenssl-devel",
            (Manager::Dnf | Manager::Zypper, Missing::LibClang) => "clang-devel",
            (Manager::Pacman, Missing::Compiler) => "gcc",
            (Manager::Pacman, Missing::OpenSsl) => "openssl",
            (Manager::Pacman, Missing::LibClang) => "clang",
            (Manager::Apk, Missing::Compiler) => "g++ linux-headers",
            (Manager::Apk, Missing::OpenSsl) => "openssl-dev",
            (Manager::Apk, Missing::LibClang) => "clang-dev",
            (Manager::Brew, Missing::Compiler | Missing::LibClang) => "llvm",
            (Manager::Brew, Missing::OpenSsl) => "openssl@3",
            (Manager::Pacman | Manager::Apk | Manager::Brew, Missing::PkgConfig) => "pkgconf",
            (_, Missing::Make) => "make",
            (_, Missing::Cmake) => "cmake",
            (_, Missing::Ccache) => "ccache",
            // Only apt's candidate version is probed, so elsewhere this is never missing.
            (_, Missing::Grpc) => "grpc",
        }
    }

    /// Returns the command line that installs `missing`.
    fn line(self, missing: &[Missing]) -> String {
        let mut line = self.command().to_owned();
        let mut packages: Vec<&str> = missing.iter().map(|part| self.package(*part)).collect();
        packages.dedup();
        for package in packages {
            line.push(' ');
            line.push_str(package);
        }
        line
    }
}

/// How to become root without being asked for a password.
enum Root {
    Already,
    Sudo,
    No,
}

fn root() -> Root {
    if ask(Command::new("id").arg("-u")).as_deref() == Some("0") {
        Root::Already
    } else if ask(Command::new("sudo").args(["-n", "true"])).is_some() {
        Root::Sudo
    } else {
        Root::No
    }
}

/// Returns whether this user can install packages with apt, without a prompt.
pub(crate) fn can_install() -> bool {
    Manager::detect() == Some(Manager::Apt) && !matches!(root(), Root::No)
}

/// Fetches apt's package lists if that is possible: without them a bare machine cannot report which
/// gRPC it would get. A failure is ignored here and shows in the installation.
pub(super) fn refresh(repo: &Repo) {
    if Manager::detect() == Some(Manager::Apt)
        && let Some(mut update) = apt(&["update"])
    {
        let _ = run_logged(&mut update, &repo.setup_log());
    }
}

/// Installs `missing`, or fails with the command that the user has to run.
pub(super) fn install(repo: &Repo, missing: &[Missing]) -> anyhow::Result<()> {
    let Some(manager) = Manager::detect() else {
        bail!(
            "install what is listed above, then run this again ({})",
            system()
        );
    };
    if manager == Manager::Apt {
        let mut arguments = vec!["install", "-y", "--no-install-recommends"];
        arguments.extend(missing.iter().map(|part| manager.package(*part)));
        if let Some(mut command) = apt(&arguments) {
            return run_logged(&mut command, &repo.setup_log());
        }
        bail!("type `sudo {}`, then run this again", manager.line(missing));
    }
    let sudo = if manager == Manager::Brew {
        ""
    } else {
        "sudo "
    };
    bail!(
        "type `{sudo}{}`, then run this again ({})",
        manager.line(missing),
        system()
    );
}

/// Installs Debian packages that the build does not need, without starting their services.
pub(crate) fn install_packages(repo: &Repo, packages: &[&str]) -> anyhow::Result<()> {
    let by_hand = format!("apt-get install {}", packages.join(" "));
    if Manager::detect() != Some(Manager::Apt) {
        bail!("on Debian `{by_hand}` installs them ({})", system());
    }
    refresh(repo);
    let mut arguments = vec!["install", "-y", "--no-install-recommends"];
    arguments.extend(packages);
    match apt(&arguments) {
        // At run level 1 the maintainers' scripts start no service.
        Some(mut command) => run_logged(command.env("RUNLEVEL", "1"), &repo.setup_log()),
        None => bail!("`sudo {by_hand}` installs them"),
    }
}

/// Returns a non-interactive apt-get with `arguments`, or `None` without the permission to run it.
fn apt(arguments: &[&str]) -> Option<Command> {
    let mut command = match root() {
        Root::Already => Command::new("apt-get"),
        Root::Sudo => {
            let mut command = Command::new("sudo");
            command.args(["-n", "DEBIAN_FRONTEND=noninteractive", "apt-get"]);
            command
        }
        Root::No => return None,
    };
    command
        .env("DEBIAN_FRONTEND", "noninteractive")
        .args(["-q"])
        .args(arguments);
    command.stdin(Stdio::null());
    Some(command)
}

/// The name of the operating system, for messages.
pub(crate) fn system() -> String {
    let release = fs::read_to_string("/etc/os-release").unwrap_or_default();
    release
        .lines()
        .find_map(|line| line.strip_prefix("PRETTY_NAME="))
        .map_or_else(
            || std::env::consts::OS.to_owned(),
            |name| name.trim_matches('"').to_owned(),
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_system_gets_its_own_names() {
        let missing = [
            Missing::PkgConfig,
            Missing::OpenSsl,
            Missing::LibClang,
            Missing::Cmake,
        ];
        assert_eq!(
            Manager::Dnf.line(&missing),
            "dnf install -y pkgconf-pkg-config openssl-devel clang-devel cmake"
        );
        assert_eq!(
            Manager::Pacman.line(&missing),
            "pacman -S --needed pkgconf openssl clang cmake"
        );
        assert_eq!(
            Manager::Brew.line(&missing),
            "brew install pkgconf openssl@3 llvm cmake"
        );
        let bare = [Missing::Make, Missing::OpenSsl, Missing::Grpc];
        assert_eq!(
            Manager::Apt.line(&bare),
            "apt-get install -y --no-install-recommends make libssl-dev libgrpc-dev"
        );
    }
}
