//! PD members that join a single PD: any of them can be killed, removed or contacted, and clients
//! continue.

use std::net::SocketAddr;
use std::time::Duration;

use futures::{SinkExt as _, StreamExt as _};
use grpcio::{CallOption, WriteFlags};
use kvproto::pdpb::{AllocIDRequest, GetMembersRequest, GetMembersResponse, PdClient, TsoRequest};
use test_cluster::{PdServer, TikvServer, Wait, request, retry};
use test_tools::tier::time_limit;

use crate::pd_ctl::Admin;
use crate::wire::pd_client_at;

/// Timeout for a new PD leader on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) async fn start(name: &str, join: &[&PdServer]) -> PdServer {
    let mut arguments = vec![
        format!("--name={name}"),
        "--peer-urls=http://127.0.0.1:0".to_owned(),
    ];
    let urls = join.iter().map(|pd| format!("http://{}", pd.address()));
    if !join.is_empty() {
        arguments.push(format!("--join={}", urls.collect::<Vec<_>>().join(",")));
    }
    PdServer::start_with(arguments).await.unwrap()
}

/// A client that knows one member.
pub(crate) struct Client {
    pd: PdClient,
    cluster_id: u64,
}

impl Client {
    pub(crate) async fn of(address: SocketAddr) -> Client {
        let pd = pd_client_at(&address.to_string());
        let mut client = Client { pd, cluster_id: 0 };
        client.cluster_id = client.members().await.get_header().get_cluster_id();
        client
    }

    /// Returns a client of the same cluster on a new connection, without a call.
    pub(crate) fn reconnected(&self, address: SocketAddr) -> Client {
        Client {
            pd: pd_client_at(&address.to_string()),
            cluster_id: self.cluster_id,
        }
    }

    /// Gets the members, with retries like a real client: a change of leadership aborts a member's
    /// calls.
    async fn members(&self) -> GetMembersResponse {
        retry(TIMEOUT, || self.ask()).await
    }

    async fn ask(&self) -> grpcio::Result<GetMembersResponse> {
        let option = CallOption::default()
            .timeout(time_limit(TIMEOUT))
            .wait_for_ready(true);
        let call = self
            .pd
            .get_members_async_opt(&GetMembersRequest::default(), option);
        call?.await
    }

    pub(crate) async fn timestamp(&self) -> grpcio::Result<u64> {
        let option = CallOption::default().timeout(Duration::from_secs(5));
        let (mut asking, mut responses) = self.pd.tso_opt(option)?;
        let mut request = TsoRequest::default();
        request.mut_header().set_cluster_id(self.cluster_id);
        request.set_count(1);
        asking.send((request, WriteFlags::default())).await?;
        let response = responses
            .next()
            .await
            .ok_or(grpcio::Error::RemoteStopped)??;
        let ts = response.get_timestamp();
        Ok((ts.get_physical() << 18 | ts.get_logical()).unsigned_abs())
    }

    pub(crate) async fn id(&self) -> grpcio::Result<u64> {
        let mut request = AllocIDRequest::default();
        request.mut_header().set_cluster_id(self.cluster_id);

        let option = CallOption::default()
            .timeout(time_limit(TIMEOUT))
            .wait_for_ready(true);
        let response = self.pd.alloc_id_async_opt(&request, option)?.await?;
        Ok(response.get_id())
    }

    /// Retries until PD returns a timestamp and an id.
    pub(crate) async fn until_served(&self) -> (u64, u64) {
        let mut wait = Wait::up_to(TIMEOUT);
        loop {
            match (self.timestamp().await, self.id().await) {
                (Ok(ts), Ok(id)) => return (ts, id),
                (ts, id) => wait.pause(format!("{ts:?} {id:?}")).await,
            }
        }
    }

    /// Waits until PD lists these members with a leader among them.
    pub(crate) async fn until_members_are(&self, names: &[&str]) -> String {
        let mut wait = Wait::up_to(TIMEOUT);
        loop {
            let known = self.members().await;
            let mut found: Vec<&str> = known.get_members().iter().map(|it| it.get_name()).collect();
            found.sort_unstable();
            let leader = known.get_leader().get_name();
            if found == names && names.contains(&leader) {
                return leader.to_owned();
            }
            wait.pause(format!("{known:?}")).await;
        }
    }
}

#[tokio::test]
async fn one_becomes_three_and_any_of_them_may_die() {
    let mut pds = vec![start("a", &[]).await];
    let alone = Client::of(pds[0].address()).await;
    let mut last = alone.until_served().await;
    for name in ["b", "c"] {
        let joining = start(name, &[&pds[0]]).await;
        pds.push(joining);
    }
    let mut clients = Vec::new();
    for pd in &pds {
        let client = Client::of(pd.address()).await;
        assert_eq!(client.cluster_id, alone.cluster_id);
        client.until_members_are(&["a", "b", "c"]).await;
        clients.push(client);
    }
    // A member is listed while it is still a learner.
    Admin::http_only(pds[0].address()).until_pd_voters(3).await;
    for _ in 0..3 {
        let leader = clients[0].until_members_are(&["a", "b", "c"]).await;
        let dead = ["a", "b", "c"].iter().position(|it| *it == leader).unwrap();
        pds[dead].kill().unwrap();
        for client in clients.iter().enumerate().filter(|(at, _)| *at != dead) {
            let next = client.1.until_served().await;
            assert!(
                next.0 > last.0 && next.1 > last.1,
                "{last:?}, then {next:?}"
            );
            last = next;
        }
        pds[dead].restart().await.unwrap();
        let next = clients[dead].until_served().await;
        assert!(
            next.0 > last.0 && next.1 > last.1,
            "{last:?}, then {next:?}"
        );
        last = next;
    }
    for pd in &mut pds {
        pd.stop().await.unwrap();
    }
}

#[tokio::test]
async fn a_removed_member_cannot_restart() {
    let first = start("a", &[]).await;
    let second = start("b", &[&first]).await;
    let mut third = start("c", &[&second]).await;
    let client = Client::of(second.address()).await;
    let all = ["a", "b", "c"];
    let leader = client.until_members_are(&all).await;
    let leading = [&first, &second, &third][all.iter().position(|it| *it == leader).unwrap()];
    let address = leading.address();
    let removal = request(address, "DELETE", "/pd/api/v1/members/name/c", &[], b"").await;
    let response = removal.unwrap();
    assert_eq!(response.status, 200, "{}", response.body);
    client.until_members_are(&["a", "b"]).await;
    third.kill().unwrap();
    // It may listen for a moment.
    let rejected = match third.restart().await {
        Ok(()) => third.failure().await.unwrap(),
        Err(rejected) => rejected.to_string(),
    };
    let says_what_to_do = "start it with an empty data directory";
    assert!(rejected.contains(says_what_to_do), "{rejected}");
    client.until_served().await;
}

#[tokio::test]
async fn five_servers_can_have_a_member_each_and_lose_two() {
    let builder = || TikvServer::builder().config("[pd.embedded]\nmax-members = 5");
    let mut servers = vec![builder().start().await.unwrap()];
    while servers.len() < 5 {
        servers.push(builder().join(&servers[0]).start().await.unwrap());
    }
    let client = Client::of(servers[4].pd_address()).await;
    assert_eq!(client.members().await.get_members().len(), 5);
    let before = client.until_served().await;
    drop(servers.drain(..2));
    assert!(client.until_served().await > before);
}
