//! One server, and a TiDB on it whose coprocessor requests the test can see.

use std::net::{SocketAddr, TcpListener};
use std::process::Command;
use std::time::Duration;

use integration_tests::{Process, TikvServer, free_address};
use tempfile::TempDir;

use crate::mysql::Connection;
use crate::tap::{self, Requests};

/// The tap reads only unary calls.
const CONFIG: &str =
    "split-table = false\n[tikv-client]\nmax-batch-size = 0\n[log]\nlevel = 'error'";
const START_TIME_MAX: Duration = Duration::from_secs(300);

pub(crate) struct Cluster {
    tidb: Process,
    pub(crate) store: TikvServer,
    pub(crate) requests: Requests,
    address: SocketAddr,
    _home: TempDir,
}

impl Cluster {
    /// Returns `None` if there is no TiDB to start.
    pub(crate) fn start() -> Option<Cluster> {
        let Some(program) = std::env::var_os("TIDB_SERVER") else {
            println!("SKIPPED: a test with TiDB, because TIDB_SERVER is not set");
            return None;
        };
        let (listener, home) = (
            TcpListener::bind("127.0.0.1:0").unwrap(),
            TempDir::new().unwrap(),
        );
        let builder = TikvServer::builder().argument(format!(
            "--advertise-addr={}",
            listener.local_addr().unwrap()
        ));
        let builder = builder.argument(format!("--log-file={}/tikv.log", home.path().display()));
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let store = runtime
            .unwrap()
            .block_on(builder.config("[split]\nqps-threshold = 0").start())
            .unwrap();
        let (mut command, address) = (Command::new(program), free_address());
        std::fs::write(home.path().join("tidb.toml"), CONFIG).unwrap();
        command
            .current_dir(&home)
            .args(["-config=tidb.toml", "-socket=tidb.sock", "-temp-dir"])
            .arg(home.path());
        command.args([
            "-store=tikv",
            "-path",
            &store.pd_endpoints()[0],
            "-host=127.0.0.1",
            "-status-host=127.0.0.1",
        ]);
        command.args([
            format!("-P={}", address.port()),
            format!("-status={}", free_address().port()),
        ]);
        Some(Cluster {
            requests: tap::start(listener, store.client_address()),
            tidb: Process::spawn_command("tidb-server", command, &home.path().join("tidb.log"))
                .unwrap(),
            store,
            address,
            _home: home,
        })
    }

    /// Waits until TiDB accepts a connection.
    pub(crate) fn connect(&mut self) -> Connection {
        loop {
            if let Ok(connection) = Connection::open(self.address) {
                return connection;
            }
            let is_starting = self.tidb.exit_status().unwrap().is_none()
                && self.tidb.started().elapsed() < START_TIME_MAX;
            assert!(
                is_starting,
                "{}\n{}",
                self.tidb.log_tail(),
                self.store.log_tail()
            );
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}
