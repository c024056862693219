//! Finds the PD leader: calls `GetMembers` on the endpoints until one names a leader that responds.
//!
//! Every search dials new connections, so that a restarted server is reached without waiting for
//! gRPC's reconnect backoff.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, select};
use futures::stream::{FuturesUnordered, StreamExt as _};
use grpcio::{CallOption, Channel, Environment, RpcStatus, RpcStatusCode};
use kvproto::{keyspacepb, meta_storagepb, pdpb, resource_manager};
use parking_lot::Mutex;
use runtime::{Shutdown, ShutdownTrigger, Timer, shutdown_pair};
use security::{Dial, Recipient, Security, remember_host};

use crate::config::dial_address;
use crate::{Error, Result};

/// The size limit of messages in both directions, the same as PD's.
const MESSAGE_BYTES_MAX: i32 = 128 << 20;

/// A search tries the next address if the previous ones have not responded within this time.
const STAGGER: Duration = Duration::from_millis(200);

/// A channel to the PD leader, with the member list that it returned.
pub(crate) struct Connection {
    /// Counts connections of one client, so that a failure is matched with the connection it
    /// happened on.
    pub(crate) generation: u64,
    /// The stub of the PD service.
    pub(crate) pd: pdpb::PdClient,
    /// The stub of the service for resource groups.
    pub(crate) resources: resource_manager::ResourceManagerClient,
    /// The stub of the keyspace service.
    pub(crate) keyspace: keyspacepb::KeyspaceClient,
    /// The stub of the service for PD's etcd store.
    pub(crate) meta_storage: meta_storagepb::MetaStorageClient,
    /// The leader's last `GetMembers` response.
    members: Mutex<pdpb::GetMembersResponse>,
    /// Triggered when another member is found to be the leader. Connections to the same leader
    /// share it.
    deposed: Arc<(ShutdownTrigger, Shutdown)>,
}

impl Connection {
    fn new(generation: u64, channel: Channel, members: pdpb::GetMembersResponse) -> Connection {
        remember_hosts(&members);

        Connection {
            generation,
            pd: pdpb::PdClient::new(channel.clone()),
            resources: resource_manager::ResourceManagerClient::new(channel.clone()),
            meta_storage: meta_storagepb::MetaStorageClient::new(channel.clone()),
            keyspace: keyspacepb::KeyspaceClient::new(channel),
            members: Mutex::new(members),
            deposed: Arc::new(shutdown_pair()),
        }
    }

    /// Returns the leader's cluster id.
    pub(crate) fn cluster_id(&self) -> u64 {
        self.members.lock().get_header().get_cluster_id()
    }

    pub(crate) fn members(&self) -> pdpb::GetMembersResponse {
        self.members.lock().clone()
    }

    pub(crate) fn leader_id(&self) -> u64 {
        self.members.lock().get_leader().get_member_id()
    }

    /// Returns whether the member confirms its leadership within `timeout`. Its member list is kept
    /// for the next search.
    pub(crate) async fn still_leads(&self, timeout: Duration) -> bool {
        let request = members_request(Some(self.cluster_id()), None);

        match get_members(&self.pd, &request, timeout).await {
            Ok(response)
                if response.get_header().get_cluster_id() == self.cluster_id()
                    && response.get_leader().get_member_id() == self.leader_id() =>
            {
                let mut members = self.members.lock();
                if members.get_members() != response.get_members() {
                    remember_hosts(&response);
                }

                *members = response;
                true
            }
            Ok(_) | Err(_) => false,
        }
    }

    /// Replaces `former`. If that is connected to another member, all calls waiting for it are
    /// aborted.
    pub(crate) fn succeed(&mut self, former: &Connection) {
        match self.leader_id() == former.leader_id() {
            true => self.deposed = Arc::clone(&former.deposed),
            false => former.deposed.0.trigger(),
        }
    }

    /// Returns the future's output, unless another member is found to be the leader first. A
    /// hanging leader never ends a call itself.
    pub(crate) async fn while_leading<F: Future>(&self, future: F) -> grpcio::Result<F::Output> {
        match select(pin!(future), self.deposed.1.wait()).await {
            Either::Left((output, _)) => Ok(output),
            Either::Right(_) => Err(grpcio::Error::RpcFailure(RpcStatus::with_message(
                RpcStatusCode::UNAVAILABLE,
                "another PD member is the leader".to_owned(),
            ))),
        }
    }
}

/// Resolves the names of all members, because DNS may fail together with the leader.
fn remember_hosts(response: &pdpb::GetMembersResponse) {
    let members = response.get_members().iter();
    let urls = members.flat_map(pdpb::Member::get_client_urls);

    urls.filter_map(|url| dial_address(url).ok())
        .for_each(remember_host);
}

/// A caller that knows its cluster always names it in the header. An empty PD takes one that names
/// it only in the channel for a store of an earlier release, and refuses to found a cluster.
fn members_request(cluster_id: Option<u64>, component: Option<&str>) -> pdpb::GetMembersRequest {
    let mut request = pdpb::GetMembersRequest::default();

    if let Some(cluster_id) = cluster_id {
        let header = request.mut_header();
        header.set_cluster_id(cluster_id);
        header.set_caller_component(component.unwrap_or_default().to_owned());
    }

    request
}

async fn get_members(
    client: &pdpb::PdClient,
    request: &pdpb::GetMembersRequest,
    timeout: Duration,
) -> grpcio::Result<pdpb::GetMembersResponse> {
    let options = CallOption::default().timeout(timeout);
    client.get_members_async_opt(request, options)?.await
}

/// Searches for the PD leader.
pub(crate) struct Connector {
    pub(crate) env: Arc<Environment>,
    /// Read at each dial, so that a search after a certificate rotation presents the new
    /// certificate.
    pub(crate) security: Security,
    /// The configured endpoints.
    pub(crate) endpoints: Vec<String>,
    /// The timeout for one endpoint.
    pub(crate) timeout: Duration,
    /// See [`Config::caller_component`](crate::Config::caller_component).
    pub(crate) caller_component: Option<&'static str>,
    pub(crate) timer: Timer,
}

impl Connector {
    /// Tries the endpoints and the known members once each. An address that hangs or belongs to
    /// another cluster than `cluster_id` does not hold up the others.
    pub(crate) async fn find_leader(
        &self,
        known: &pdpb::GetMembersResponse,
        cluster_id: Option<u64>,
        generation: u64,
    ) -> Result<Connection> {
        let candidates = self.candidates(known);
        let (mut last_problem, mut mismatch) = ("no endpoint was tried".to_owned(), None);
        let mut untried = candidates.iter();
        let mut attempts = FuturesUnordered::new();
        loop {
            attempts.extend(
                untried
                    .next()
                    .map(|endpoint| self.ask(endpoint, cluster_id, generation)),
            );
            let Ok(response) = self.timer.timeout(STAGGER, attempts.next()).await else {
                continue;
            };
            match response {
                Some(Ok(Ok(connection))) => return Ok(connection),
                Some(Ok(Err(problem))) => last_problem = problem,
                Some(Err(error)) => mismatch = Some(error),
                None => break,
            }
        }
        Err(mismatch.unwrap_or(Error::Unreachable {
            endpoints: candidates.clone(),
            detail: last_problem,
        }))
    }

    /// Asks all other members concurrently whether one has replaced `former` as the leader. It does
    /// not wait for `former`.
    pub(crate) async fn find_successor(&self, former: &Connection) -> Option<Connection> {
        let (known, leader_id) = (former.members(), former.leader_id());
        let others = known.get_members().iter();
        let others = others.filter(|member| member.get_member_id() != leader_id);
        let mut attempts = FuturesUnordered::new();
        for member in others {
            for url in member.get_client_urls() {
                attempts.push(async move {
                    let response =
                        self.members_of(dial_address(url).ok()?, Some(former.cluster_id()));
                    let (channel, response) = response.await.ok()?.ok()?;
                    let leads = response.get_leader().get_member_id() == member.get_member_id();
                    leads.then(|| Connection::new(former.generation + 1, channel, response))
                });
            }
        }
        loop {
            if let Some(found) = attempts.next().await? {
                return Some(found);
            }
        }
    }

    /// Returns the previous leader first, then the configured endpoints, then the other members.
    fn candidates(&self, known: &pdpb::GetMembersResponse) -> Vec<String> {
        let leader = known.get_leader().get_client_urls().iter();
        let members = known.get_members();
        let others = members.iter().flat_map(|member| member.get_client_urls());
        let mut seen = BTreeSet::new();
        leader
            .chain(&self.endpoints)
            .chain(others)
            .filter_map(|url| dial_address(url).ok())
            .filter(|address| seen.insert(*address))
            .map(str::to_owned)
            .collect()
    }

    /// Queries one address and connects to the leader that it names. The outer error means that
    /// the address belongs to another cluster.
    async fn ask(
        &self,
        address: &str,
        cluster_id: Option<u64>,
        generation: u64,
    ) -> Result<std::result::Result<Connection, String>> {
        let (channel, members) = match self.members_of(address, cluster_id).await? {
            Ok(response) => response,
            Err(problem) => return Ok(Err(problem)),
        };
        let leader = members.get_leader();
        if leader.get_client_urls().is_empty() {
            return Ok(Err(format!("{address} knows no leader")));
        }
        let mut problem = format!("the leader that {address} names has no usable url");
        for url in leader.get_client_urls() {
            let leader_address = match dial_address(url) {
                Ok(leader_address) => leader_address,
                Err(text) => {
                    problem = text;
                    continue;
                }
            };
            if leader_address == address {
                return Ok(Ok(Connection::new(generation, channel, members)));
            }
            let expected = Some(members.get_header().get_cluster_id());
            match self.members_of(leader_address, expected).await? {
                Ok((channel, response))
                    if response.get_leader().get_member_id() == leader.get_member_id() =>
                {
                    return Ok(Ok(Connection::new(generation, channel, response)));
                }
                Ok(_) => problem = format!("{leader_address} is no longer the leader"),
                Err(text) => problem = text,
            }
        }
        Ok(Err(problem))
    }

    async fn members_of(
        &self,
        address: &str,
        cluster_id: Option<u64>,
    ) -> Result<std::result::Result<(Channel, pdpb::GetMembersResponse), String>> {
        let channel = self.dial(address, cluster_id);
        let client = pdpb::PdClient::new(channel.clone());
        let request = members_request(cluster_id, self.caller_component);

        let members = match get_members(&client, &request, self.timeout).await {
            Ok(members) => members,
            Err(error) => return Ok(Err(format!("{address}: {error}"))),
        };
        if members.get_header().has_error() {
            let text = members.get_header().get_error().get_message();
            return Ok(Err(format!("{address}: {text}")));
        }
        let got = members.get_header().get_cluster_id();
        if got == 0 {
            return Ok(Err(format!("{address} has no cluster id yet")));
        }
        match cluster_id {
            Some(expected) if expected != got => Err(Error::ClusterIdMismatch {
                endpoint: address.to_owned(),
                expected,
                got,
            }),
            Some(_) => Ok(Ok((channel, members))),
            // gRPC reconnects by itself, perhaps to another cluster. So the channel must name one.
            None => Ok(Ok((self.dial(address, Some(got)), members))),
        }
    }

    fn dial(&self, address: &str, cluster_id: Option<u64>) -> Channel {
        // Any member will do, because it forwards calls to the leader.
        let recipient = cluster_id.map_or(Recipient::ANY, Recipient::in_cluster);

        Dial::new(Arc::clone(&self.env), recipient)
            .message_bytes_max(MESSAGE_BYTES_MAX)
            .keepalive(Duration::from_secs(10), Duration::from_secs(3))
            .open(&self.security, address)
    }
}
