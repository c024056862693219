//! `.cargo/native.toml`: the decision of `setup` in a form that every later cargo command reads.

use std::collections::BTreeMap;
use std::env;
use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;

use super::plan::Grpc;
use super::probe::Found;
use crate::process;
use crate::repo::Repo;

/// A repository on a machine that is set up: starts cargo with the environment just decided.
///
/// Cargo gave this process the variables of the *previous* `native.toml`, and a child's inherited
/// variables win over a file. So the children get the new ones explicitly.
pub(crate) struct Machine {
    repo: Repo,
    /// `None` takes a variable away that only the previous file had set.
    changes: BTreeMap<String, Option<String>>,
}

impl Machine {
    /// Returns the machine as the last `setup` has left it, if there was one.
    pub(crate) fn unchanged(repo: &Repo) -> Machine {
        Machine {
            repo: repo.clone(),
            changes: BTreeMap::new(),
        }
    }

    pub(crate) fn repo(&self) -> &Repo {
        &self.repo
    }

    /// Returns a cargo command that runs at the root, in the decided environment.
    pub(crate) fn cargo(&self) -> Command {
        self.configured(self.repo.cargo())
    }

    /// Returns a command for `program` in the same environment, since it may start cargo itself.
    pub(crate) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        self.configured(self.repo.command(program))
    }

    fn configured(&self, mut command: Command) -> Command {
        for (name, value) in &self.changes {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        command
    }

    /// Returns the directory for tools that are compiled once per machine.
    pub(crate) fn tools_directory(&self) -> PathBuf {
        cache_directory(&self.repo).join("tools")
    }

    /// Returns the program of a crates.io package, which is compiled on first use. A debug build
    /// takes a third of the time, and is fast enough.
    pub(crate) fn tool(&self, name: &str, version: &str) -> anyhow::Result<PathBuf> {
        let tools = self.tools_directory();
        let program = tools.join("bin").join(name);

        // Concurrent installations share the build directory, and break each other.
        fs::create_dir_all(&tools)?;
        let lock = fs::File::create(tools.join("lock"))?;
        lock.lock()?;

        let installed = process::ask(Command::new(&program).arg("--version"));
        if installed != Some(format!("{name} {version}")) {
            println!("setup: compiling {name}, once per machine");
            let mut install = self.cargo();
            install
                .args(["install", "--quiet", "--debug", "--locked", "--root"])
                .arg(&tools)
                .arg("--target-dir")
                .arg(tools.join("build"))
                .args(["--version", version, name])
                .env("CARGO_PROFILE_DEV_DEBUG", "0");
            process::run(&mut install)?;
        }
        Ok(program)
    }

    /// Returns the directory that cargo builds into.
    pub(crate) fn target_directory(&self) -> PathBuf {
        self.repo.target_directory()
    }
}

/// Returns the directory for what is compiled once per machine: the user's cache, or the target
/// directory if there is no writable one.
pub(crate) fn cache_directory(repo: &Repo) -> PathBuf {
    let absolute = |name| {
        env::var_os(name)
            .map(PathBuf::from)
            .filter(|it| it.is_absolute())
    };
    absolute("XDG_CACHE_HOME")
        .or_else(|| Some(absolute("HOME")?.join(".cache")))
        .map(|cache| cache.join("tikv-server"))
        .filter(|directory| fs::create_dir_all(directory).is_ok())
        .unwrap_or_else(|| repo.target_directory())
}

type Environment = BTreeMap<String, String>;

/// jemalloc's Makefile compiles each file three times, optimised and with `-g3`: to list its
/// symbols, for a library that Rust does not link, and for the one that it does. These variables
/// skip the second, and the listing of each file's headers (`CC_MM`). The first is not optimised,
/// and ignores forced inlining, with which it would take ten times as long.
const JEMALLOC: [(&str, &str); 2] = [
    ("EXTRA_CFLAGS", "-g0"),
    (
        "MAKEFLAGS",
        "--eval=%.sym.o:CFLAGS+=-O0 --eval=%.sym.o:CFLAGS+=-Dalways_inline=unused CC_MM= \
         STATIC_LIBS=lib/libjemalloc_pic.a",
    ),
];

pub(crate) const NATIVE_FILE: &str = ".cargo/native.toml";

fn read(repo: &Repo) -> Environment {
    let text = fs::read_to_string(repo.root().join(NATIVE_FILE));

    parse(&text.unwrap_or_default())
}

/// Returns the directory into which an earlier `setup` has compiled RocksDB.
pub(super) fn rocksdb_directory(repo: &Repo) -> Option<PathBuf> {
    read(repo).remove("TIKV_ROCKSDB_DIR").map(PathBuf::from)
}

/// Writes the file if it has changed, and returns the machine.
pub(super) fn write(
    repo: &Repo,
    grpc: Grpc,
    found: &Found,
    rocksdb: Option<&Path>,
) -> anyhow::Result<Machine> {
    let path = repo.root().join(NATIVE_FILE);
    let before = read(repo);

    let mut wanted = decide(grpc, found.ccache, &host()?);
    wanted.extend(prebuilt(rocksdb));
    wanted.extend(JEMALLOC.map(|(name, value)| (name.to_owned(), value.to_owned())));
    if before != wanted {
        println!("setup: writing {}", path.display());
        fs::write(&path, render(&wanted))
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    let changes = changes(&before, &wanted, |name| env::var(name).ok());
    Ok(Machine {
        repo: repo.clone(),
        changes,
    })
}

/// The variables that the build scripts of the native libraries read.
fn decide(grpc: Grpc, ccache: bool, host: &str) -> Environment {
    let mut environment = Environment::new();
    let mut set = |name: &str, value: &str| {
        environment.insert(name.to_owned(), value.to_owned());
    };
    match grpc {
        Grpc::Linked => {
            set("GRPCIO_SYS_USE_PKG_CONFIG", "1");
            // Not for C: those libraries differ between profiles, and a miss costs time.
            if ccache {
                set("CXX", "ccache c++");
            }
        }
        Grpc::FromSource if ccache => {
            // grpcio-sys hands CXX to cmake as the name of a program, so the wrapper must come in
            // by names that only the `cc` crate and cmake itself read.
            let target = host.replace('-', "_");
            set(&format!("CC_{target}"), "ccache cc");
            set(&format!("CXX_{target}"), "ccache c++");
            set("CMAKE_C_COMPILER_LAUNCHER", "ccache");
            set("CMAKE_CXX_COMPILER_LAUNCHER", "ccache");
        }
        Grpc::FromSource => {}
    }
    if ccache {
        // Hits across clones and target directories.
        set("CCACHE_BASEDIR", "/");
        set("CCACHE_NOHASHDIR", "1");
    }
    environment
}

/// Returns the variables that make `librocksdb-sys` link the libraries in `directory`.
fn prebuilt(directory: Option<&Path>) -> Environment {
    let mut environment = Environment::new();
    if let Some(directory) = directory {
        // For the build script of `engine_rocks`.
        environment.insert(
            "TIKV_ROCKSDB_DIR".to_owned(),
            directory.display().to_string(),
        );

        for library in ["ROCKSDB", "SNAPPY"] {
            environment.insert(
                format!("{library}_LIB_DIR"),
                directory.display().to_string(),
            );
            // Otherwise the linker would prefer a shared library of the system.
            environment.insert(format!("{library}_STATIC"), "1".to_owned());
        }
    }
    environment
}

/// Returns the changes to a child's environment: set the wanted variables, except those that the
/// user has set, and remove those that only the previous file had.
fn changes(
    before: &Environment,
    wanted: &Environment,
    current: impl Fn(&str) -> Option<String>,
) -> BTreeMap<String, Option<String>> {
    let mut changes = BTreeMap::new();
    for (name, value) in wanted {
        let users_own = current(name).is_some_and(|now| before.get(name) != Some(&now));
        if !users_own {
            changes.insert(name.clone(), Some(value.clone()));
        }
    }
    for (name, value) in before {
        if !wanted.contains_key(name) && current(name).as_ref() == Some(value) {
            changes.insert(name.clone(), None);
        }
    }
    changes
}

fn parse(text: &str) -> Environment {
    let table = text.parse::<toml::Table>().unwrap_or_default();
    let values = table
        .get("env")
        .and_then(toml::Value::as_table)
        .cloned()
        .unwrap_or_default();
    values
        .into_iter()
        .filter_map(|(name, value)| Some((name, value.as_str()?.to_owned())))
        .collect()
}

fn render(environment: &Environment) -> String {
    let mut text = String::from("# Written by `cargo xtask setup` for this machine.\n[env]\n");
    for (name, value) in environment {
        text.push_str(&format!("{name} = {}\n", toml::Value::from(value.as_str())));
    }
    text
}

/// Returns rustc's host triple.
pub(crate) fn host() -> anyhow::Result<String> {
    let rustc = env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let output = process::read(Command::new(rustc).arg("-vV"))?;
    String::from_utf8_lossy(&output)
        .lines()
        .find_map(|line| line.strip_prefix("host: ").map(str::to_owned))
        .context("rustc names no host")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn environment(pairs: &[(&str, &str)]) -> Environment {
        pairs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect()
    }

    #[test]
    fn the_file_is_read_as_it_was_written() {
        let wanted = decide(Grpc::Linked, true, "x86_64-unknown-linux-gnu");
        assert_eq!(parse(&render(&wanted)), wanted);
        assert_eq!(wanted["CXX"], "ccache c++");
        assert_eq!(parse("not toml ["), Environment::new());
    }

    #[test]
    fn from_source_cmake_gets_a_plain_compiler() {
        let wanted = decide(Grpc::FromSource, true, "aarch64-unknown-linux-gnu");
        assert!(!wanted.contains_key("CXX") && !wanted.contains_key("GRPCIO_SYS_USE_PKG_CONFIG"));
        assert_eq!(wanted["CXX_aarch64_unknown_linux_gnu"], "ccache c++");
        assert!(decide(Grpc::FromSource, false, "any").is_empty());
    }

    #[test]
    fn children_see_the_new_file_and_not_the_old() {
        let before = environment(&[("A", "old"), ("GONE", "1"), ("MINE", "file")]);
        let wanted = environment(&[("A", "new"), ("B", "b"), ("MINE", "file")]);
        let current = |name: &str| match name {
            "A" => Some("old".to_owned()),
            "GONE" => Some("1".to_owned()),
            "MINE" => Some("the user's".to_owned()),
            _ => None,
        };
        let expected: BTreeMap<_, _> = [
            ("A".to_owned(), Some("new".to_owned())),
            ("B".to_owned(), Some("b".to_owned())),
            ("GONE".to_owned(), None),
        ]
        .into();
        assert_eq!(changes(&before, &wanted, current), expected);
    }
}
