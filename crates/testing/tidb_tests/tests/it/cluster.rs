//! One server, and a TiDB on it whose coprocessor requests the test can see.

use std::net::TcpListener;

use tempfile::TempDir;
use test_cluster::TikvServer;

use crate::blocking::block_on;
use crate::tap::{self, Requests};
use crate::tidb::Tidb;
use test_tools::mysql::Connection;

/// The tap reads only unary calls.
const CONFIG: &str =
    "split-table = false\n[tikv-client]\nmax-batch-size = 0\n[log]\nlevel = 'error'";

pub(crate) struct Cluster {
    tidb: Tidb,
    pub(crate) store: TikvServer,
    pub(crate) requests: Requests,
    _log_directory: TempDir,
}

impl Cluster {
    /// Returns `None` if there is no TiDB to start.
    pub(crate) fn start() -> Option<Cluster> {
        let program = test_tools::skip::program("TIDB_SERVER")?;

        let tap_listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let tap_address = tap_listener.local_addr().unwrap();
        let log_directory = TempDir::new().unwrap();
        let log_file = log_directory.path().join("tikv.log");
        let builder = TikvServer::builder()
            .argument(format!("--advertise-addr={tap_address}"))
            .argument(format!("--log-file={}", log_file.display()))
            .config("[split]\nqps-threshold = 0");

        let store = block_on(builder.start()).unwrap();

        Some(Cluster {
            requests: tap::start(tap_listener, store.client_address()),
            tidb: Tidb::start(&program, &store.pd_endpoints(), CONFIG),
            store,
            _log_directory: log_directory,
        })
    }

    /// Waits until TiDB accepts a connection.
    pub(crate) fn connect(&mut self) -> Connection {
        self.tidb.connect()
    }
}
