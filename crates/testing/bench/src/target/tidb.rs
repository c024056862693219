//! A `tidb-server` on loopback, in front of a cluster.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;
use test_cluster::{Process, free_address};

use super::ready::ready;

/// The first start creates the system tables.
const START_TIMEOUT: Duration = Duration::from_secs(300);

/// A running TiDB. Dropping it kills it and removes its files.
pub(crate) struct Tidb {
    // The process comes first: it must be dead before its directory is removed.
    _process: Process,
    _home: TempDir,
    /// The MySQL port.
    pub(crate) address: SocketAddr,
    pub(crate) status_address: SocketAddr,
}

impl Tidb {
    pub(crate) fn start(program: &Path, pd: SocketAddr) -> anyhow::Result<Tidb> {
        let home = TempDir::with_prefix("bench-tidb-")?;
        std::fs::write(home.path().join("tidb.toml"), "enable-telemetry = false\n")?;

        let address = free_address();
        let status_address = free_address();

        // Without the two hosts, TiDB would listen on all interfaces.
        let mut command = Command::new(program);
        command.current_dir(&home);
        command.args([
            "-config=tidb.toml".to_owned(),
            "-socket=tidb.sock".to_owned(),
            "-store=tikv".to_owned(),
            format!("-path={pd}"),
            format!("-temp-dir={}", home.path().display()),
            format!("-host={}", address.ip()),
            format!("-P={}", address.port()),
            format!("-status-host={}", status_address.ip()),
            format!("-status={}", status_address.port()),
        ]);

        let mut process = Process::spawn_command("TiDB", command, &home.path().join("log"))?;
        let connect = || Ok(TcpStream::connect(address)?);
        ready("TiDB", &mut process, START_TIMEOUT, connect)?;

        Ok(Tidb {
            _process: process,
            _home: home,
            address,
            status_address,
        })
    }
}
