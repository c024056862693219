//! etcd with its default configuration: one or more members, each with its own data directory.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use grpcio::{CallOption, Environment};
use integration_tests::{Process, free_address};
use kvproto::etcdserverpb::{KvClient, MaintenanceClient, PutRequest, StatusRequest, TxnRequest};
use tempfile::TempDir;

use super::keyspace::{KEYS, VALUE_BYTES, key};
use super::ready::ready;
use crate::client::{CONNECTIONS, Connections, connect};
use crate::random::Random;

/// A cluster starts within a second or two.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// Operations per transaction: the maximum that etcd accepts.
const LOAD_BATCH: u64 = 128;

/// The name and addresses of a cluster member.
struct Member {
    name: String,
    client: SocketAddr,
    peer: String,
}

/// A running etcd. Dropping it kills it and removes its data.
pub(crate) struct Etcd {
    /// The process id of the leader.
    leader: u32,
    _processes: Vec<Process>,
    _home: TempDir,
    /// Of all members. They serve both gRPC and its HTTP gateway.
    pub(crate) client_addresses: Vec<SocketAddr>,
    /// Connections to the leader.
    pub(crate) connections: Connections,
}

impl Etcd {
    /// Starts a single member.
    pub(crate) fn start(program: &Path, env: &Arc<Environment>) -> anyhow::Result<Etcd> {
        Etcd::start_members(program, env, 1)
    }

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
        let mut leader = None;
        for (member, process) in members.iter().zip(&mut processes) {
            let channel = connect(env, &member.client.to_string());
            let (client, status) = (
                KvClient::new(channel.clone()),
                MaintenanceClient::new(channel),
            );
            let is_leader = ready("etcd", process, START_TIMEOUT, || {
                let brief = CallOption::default().timeout(Duration::from_secs(1));
                client.put_opt(&put(&mut Random::new(0)), brief.clone())?;
                let status = status.status_opt(&StatusRequest::default(), brief)?;
                Ok(status.get_leader() == status.get_header().get_member_id())
            })?;
            if is_leader {
                leader = Some((process.pid(), member.client));
            }
        }
        let (leader, address) = leader.context("etcd has no leader")?;
        Ok(Etcd {
            leader,
            _processes: processes,
            _home: home,
            client_addresses: members.iter().map(|member| member.client).collect(),
            connections: Connections::open(env, &address.to_string(), CONNECTIONS),
        })
    }

    /// The process that clients are connected to.
    pub(crate) fn pid(&self) -> u32 {
        self.leader
    }

    /// Writes every key that [`put`] may choose.
    pub(crate) fn load(&self) -> anyhow::Result<()> {
        let client = KvClient::new(self.connections.channel(0));
        for first in (0..KEYS).step_by(LOAD_BATCH as usize) {
            let mut request = TxnRequest::default();
            for number in first..KEYS.min(first + LOAD_BATCH) {
                let mut put = PutRequest::default();
                put.set_key(key(b'p', number));
                put.set_value(Random::new(number).bytes(VALUE_BYTES));
                request.mut_success().push_default().set_request_put(put);
            }
            ensure!(
                client.txn(&request)?.get_succeeded(),
                "etcd rejected the initial data"
            );
        }
        Ok(())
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
pub(crate) fn put(random: &mut Random) -> PutRequest {
    let mut request = PutRequest::default();
    request.set_key(key(b'p', random.below(KEYS)));
    request.set_value(random.bytes(VALUE_BYTES));
    request
}
