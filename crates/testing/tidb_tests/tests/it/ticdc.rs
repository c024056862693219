//! A `cdc` server on loopback.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use test_cluster::{Process, free_address};

use crate::blocking::{terminate, wait_until};
use crate::tidb::Tidb;

/// A running TiCDC. Dropping it kills it.
pub(crate) struct Ticdc {
    program: PathBuf,
    address: SocketAddr,
    process: Process,
}

impl Ticdc {
    /// Starts the server with its files in `home`, and does not wait until it is ready.
    pub(crate) fn start(program: &Path, pd_endpoints: &[String], home: &Path) -> Ticdc {
        let address = free_address();
        let pd_urls = pd_endpoints
            .iter()
            .map(|endpoint| format!("http://{endpoint}"));

        let mut server = Command::new(program);
        server.args(["server", "--pd", &Vec::from_iter(pd_urls).join(",")]);
        server.arg(format!("--addr={address}"));
        server.arg("--data-dir").arg(home.join("ticdc"));

        Ticdc {
            program: program.to_owned(),
            address,
            process: Process::spawn_command("cdc", server, &home.join("ticdc.log")).unwrap(),
        }
    }

    /// Replicates all tables to `target`.
    pub(crate) fn create_changefeed(&self, target: &Tidb) {
        let mut create = Command::new(&self.program);
        create.args(["cli", "changefeed", "create"]);
        create.args(["--no-confirm", "--changefeed-id=all"]);
        create.arg(format!("--server=http://{}", self.address));
        create.arg(format!("--sink-uri=mysql://root@{}/", target.address()));

        wait_until("TiCDC has the changefeed", || {
            create.output().unwrap().status.success()
        });
    }

    /// Sends SIGTERM, and waits until the server has exited.
    pub(crate) fn stop(mut self) {
        terminate(&mut self.process);
    }
}
