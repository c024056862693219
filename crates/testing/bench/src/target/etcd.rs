//! etcd with its default configuration: one or more members, each with its own data directory.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use grpcio::{CallOption, Environment};
use kvproto::etcdserverpb::{KvClient, PutRequest};
use tempfile::TempDir;
use test_cluster::{Process, free_address};

use super::keyspace::{KEYS, VALUE_BYTES, key};
use super::ready::ready;
use crate::client::connect;
use crate::random::Random;

/// A cluster starts within a second or two.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The name and addresses of a cluster member.
struct Member {
    name: String,
    client: SocketAddr,
    peer: String,
}

/// A running etcd. Dropping it kills it and removes its data.
pub(crate) struct Etcd {
    _processes: Vec<Process>,
    _home: TempDir,
    /// Of all members. They serve both gRPC and its HTTP gateway.
    pub(crate) client_addresses: Vec<SocketAddr>,
}

impl Etcd {
    /// Starts a cluster with the given number of members.
    pub(crate) fn start_members(
        program: &Path,
        env: &Arc<Environment>,
        count: usize,
    ) -> anyhow::Result<Etcd> {
        let home = TempDir::with_prefix("bench-etcd-").context("failed to create a directory")?;
        let members = (0..count).map(|number| Member {
            name: format!("bench{number}"),
            client: free_address(),
            peer: format!("http://{}", free_address()),
        });
        let members: Vec<_> = members.collect();
        let cluster = members
            .iter()
            .map(|member| format!("{}={}", member.name, member.peer));
        let cluster = cluster.collect::<Vec<_>>().join(",");
        let mut processes = Vec::new();
        for member in &members {
            processes.push(member.spawn(program, home.path(), &cluster)?);
        }

        for (member, process) in members.iter().zip(&mut processes) {
            let client = KvClient::new(connect(env, &member.client.to_string()));

            ready("etcd", process, START_TIMEOUT, || {
                let brief = CallOption::default().timeout(Duration::from_secs(1));
                Ok(client.put_opt(&put(&mut Random::new(0)), brief)?)
            })?;
        }

        Ok(Etcd {
            _processes: processes,
            _home: home,
            client_addresses: members.iter().map(|member| member.client).collect(),
        })
    }
}

impl Member {
    fn spawn(&self, program: &Path, home: &Path, cluster: &str) -> anyhow::Result<Process> {
        let url = format!("http://{}", self.client);
        let data = home.join(&self.name);
        fs::create_dir(&data)?;
        let arguments = [
            ("--name", self.name.clone()),
            ("--data-dir", data.display().to_string()),
            ("--listen-client-urls", url.clone()),
            ("--advertise-client-urls", url),
            ("--listen-peer-urls", self.peer.clone()),
            ("--initial-advertise-peer-urls", self.peer.clone()),
            ("--initial-cluster", cluster.to_owned()),
            // The default backend quota would end a long run.
            ("--quota-backend-bytes", (8u64 << 30).to_string()),
        ]
        .into_iter()
        .flat_map(|(flag, value)| [flag.to_owned(), value])
        .collect::<Vec<_>>();
        let log = home.join(format!("{}.log", self.name));
        Process::spawn("etcd", program, &arguments, &log)
    }
}

/// Builds a put with the same key and value size as RawPut.
fn put(random: &mut Random) -> PutRequest {
    let mut request = PutRequest::default();
    request.set_key(key(b'p', random.below(KEYS)));
    request.set_value(random.bytes(VALUE_BYTES));
    request
}
