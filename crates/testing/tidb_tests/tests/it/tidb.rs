//! A `tidb-server` process on loopback.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;
use test_cluster::{Process, TikvServer, free_address};

use test_tools::mysql::Connection;

use crate::blocking::{block_on, terminate};

const START_TIME_MAX: Duration = Duration::from_secs(300);

/// A running TiDB. Dropping it kills it, and removes its files unless the test is failing.
pub(crate) struct Tidb {
    // Declared before `home`: the process must be dead before its directory is removed.
    process: Process,
    address: SocketAddr,
    home: TempDir,
}

impl Tidb {
    /// Starts TiDB with the TOML in `config`, and does not wait until it is ready.
    pub(crate) fn start(program: &Path, pd_endpoints: &[String], config: &str) -> Tidb {
        let home = TempDir::with_prefix("tidb-test-").unwrap();
        let config = format!("enable-telemetry = false\n{config}");
        std::fs::write(home.path().join("tidb.toml"), config).unwrap();

        let mut command = Command::new(program);
        command.current_dir(&home);
        command.args(["-config=tidb.toml", "-socket=tidb.sock"]);
        command.arg("-temp-dir").arg(home.path());
        command.args(["-store=tikv", "-path", &pd_endpoints.join(",")]);

        // By default, TiDB opens both ports on all interfaces.
        let address = free_address();
        command.args(["-host=127.0.0.1", "-status-host=127.0.0.1"]);
        command.arg(format!("-P={}", address.port()));
        command.arg(format!("-status={}", free_address().port()));

        let log = home.path().join("tidb.log");
        Tidb {
            process: Process::spawn_command("tidb-server", command, &log).unwrap(),
            address,
            home,
        }
    }

    /// Starts a cluster of one server, and a TiDB on it.
    pub(crate) fn start_with_server(program: &Path) -> (Tidb, TikvServer) {
        let server = block_on(TikvServer::start()).unwrap();

        (Tidb::start(program, &server.pd_endpoints(), ""), server)
    }

    /// Returns the address of the MySQL port.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns a directory for the files that statements read and write.
    pub(crate) fn directory(&self) -> &Path {
        self.home.path()
    }

    /// Stops TiDB gracefully, so that it deletes its keys in PD.
    pub(crate) fn stop(mut self) {
        terminate(&mut self.process);
    }

    /// Waits until TiDB accepts a connection.
    pub(crate) fn connect(&mut self) -> Connection {
        loop {
            if let Ok(connection) = Connection::open(self.address) {
                return connection;
            }

            // A failing test prints the end of each log.
            assert_eq!(self.process.exit_status().unwrap(), None, "TiDB has exited");
            assert!(
                self.process.started().elapsed() < START_TIME_MAX,
                "TiDB accepts no connections"
            );
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

impl Drop for Tidb {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.home.disable_cleanup(true);
            println!("kept {}", self.home.path().display());
        }
    }
}
