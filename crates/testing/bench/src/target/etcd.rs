//! etcd with its default configuration: one or more members, each with its own data directory.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use grpcio::CallOption;
use kvproto::etcdserverpb::{KvClient, PutRequest};
use tempfile::TempDir;
use test_cluster::{Process, free_address};

use super::ready::ready;
use crate::client::connect;
use crate::lab::Lab;

/// A cluster starts within a second or two.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// A running etcd. Dropping it kills it and removes its data.
pub(crate) struct Etcd {
    _processes: Vec<Process>,
    _home: TempDir,
    /// Of all members. They serve both gRPC and its HTTP gateway.
    pub(crate) client_addresses: Vec<SocketAddr>,
}

impl Etcd {
    /// Starts a cluster with the given number of members.
    pub(crate) fn start(lab: &Lab, program: &Path, count: usize) -> anyhow::Result<Etcd> {
        let home = TempDir::with_prefix("bench-etcd-").context("failed to create a directory")?;
        let client_addresses = Vec::from_iter((0..count).map(|_| free_address()));
        let peer_urls = Vec::from_iter((0..count).map(|_| format!("http://{}", free_address())));

        let members = (0..count).map(|number| format!("bench{number}={}", peer_urls[number]));
        let initial_cluster = Vec::from_iter(members).join(",");

        let mut processes = Vec::new();
        for (number, (address, peer_url)) in client_addresses.iter().zip(&peer_urls).enumerate() {
            let data = home.path().join(format!("bench{number}"));

            let mut command = Command::new(program);
            command.arg(format!("--name=bench{number}"));
            command.arg(format!("--data-dir={}", data.display()));
            command.arg(format!("--listen-client-urls=http://{address}"));
            command.arg(format!("--advertise-client-urls=http://{address}"));
            command.arg(format!("--listen-peer-urls={peer_url}"));
            command.arg(format!("--initial-advertise-peer-urls={peer_url}"));
            command.arg(format!("--initial-cluster={initial_cluster}"));

            // The default backend quota would end a long run.
            command.arg(format!("--quota-backend-bytes={}", 8u64 << 30));

            let log = data.with_extension("log");
            processes.push(Process::spawn_command("etcd", command, &log)?);
        }

        // A member serves once it can commit a write.
        let mut probe = PutRequest::default();
        probe.set_key(b"ready".to_vec());

        for (address, process) in client_addresses.iter().zip(&mut processes) {
            let client = KvClient::new(connect(&lab.env, *address));

            ready("etcd", process, START_TIMEOUT, || {
                let brief = CallOption::default().timeout(Duration::from_secs(1));
                Ok(client.put_opt(&probe, brief)?)
            })?;
        }

        Ok(Etcd {
            _processes: processes,
            _home: home,
            client_addresses,
        })
    }
}
