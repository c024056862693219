//! Libraries that change what the system calls of a server do.

use std::fs;
use std::process::Command;

use tempfile::TempDir;

pub(super) const BAD_SECTOR: &str = include_str!("bad_sector.c");
pub(super) const DNS_OUTAGE: &str = include_str!("dns_outage.c");
pub(super) const PRINT_SYNCS: &str = include_str!("print_syncs.c");

const LIBRARY: &str = "preload.so";

pub(super) struct Library(TempDir);

impl Library {
    pub(super) fn compile(source: &str) -> Library {
        let dir = TempDir::with_prefix("tikv-preload-").unwrap();
        fs::write(dir.path().join("preload.c"), source).unwrap();

        let mut compiler = Command::new("cc");
        compiler.args(["-std=c23", "-shared", "-fPIC"]);
        compiler.args(["-Wall", "-Wextra", "-Werror"]);
        compiler.args(["-o", LIBRARY, "preload.c", "-ldl"]);
        assert!(compiler.current_dir(&dir).status().unwrap().success());

        Library(dir)
    }

    /// Returns the environment variable that loads it.
    pub(super) fn variable(&self) -> (&'static str, String) {
        let path = self.0.path().join(LIBRARY);

        ("LD_PRELOAD", path.display().to_string())
    }
}
