//! A cluster of three servers with many regions, each with a peer on every store.

mod moving;
mod restarts;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use futures::future::{join_all, try_join_all};
use grpcio::{CallOption, Environment};
use kvproto::tikvpb::TikvClient;
use kvproto::{kvrpcpb, metapb, pdpb};
use serde_json::json;
use test_cluster::{Cluster, ServerBuilder, TikvServer, pd_api};
use tokio::runtime::Runtime;

use super::ready::until;
use super::replicated::NO_SPLITS;
use super::tikv::CONFIG;
use crate::client::connect;
use crate::procfs;

/// How long the cluster may take for each step.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Split keys per SplitRegion request.
const SPLIT_KEYS: usize = 500;
/// How long a client waits for a response before it tries another server.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(300);
/// The timeout of a request, including retries.
const REQUEST_MAX: Duration = Duration::from_secs(2);
/// Between two requests for the same region.
const PAUSE: Duration = Duration::from_millis(20);

const VALUE: &str = "value";

/// One of the servers.
struct Member {
    server: TikvServer,
    client: TikvClient,
}

/// The cluster. The first server runs PD, and another one leads all regions.
pub(crate) struct Trio {
    members: BTreeMap<u64, Member>,
    leader: u64,
    regions: Vec<metapb::Region>,
}

/// How long each region was unavailable.
pub(crate) type Gaps = Vec<Duration>;

/// A fault to inject into a server.
pub(crate) type Fault = fn(&mut TikvServer) -> anyhow::Result<()>;

fn key(number: usize) -> Vec<u8> {
    format!("s{number:08}").into_bytes()
}

impl Trio {
    /// Starts the servers and splits the key range into the given number of regions.
    pub(crate) fn start(
        tokio: &Runtime,
        env: &Arc<Environment>,
        regions: usize,
    ) -> anyhow::Result<Trio> {
        Trio::start_of(tokio, env, regions, &TikvServer::builder)
    }

    /// Like [`Trio::start`], with servers that `builder` prepares.
    pub(crate) fn start_of(
        tokio: &Runtime,
        env: &Arc<Environment>,
        regions: usize,
        builder: &dyn Fn() -> ServerBuilder,
    ) -> anyhow::Result<Trio> {
        let server = || builder().config(NO_SPLITS);
        let first = server().config(CONFIG).one_region();
        let cluster = tokio.block_on(Cluster::start_with_one_pd(first, server))?;

        let pd_address = cluster.pd();
        let pd = pdpb::PdClient::new(connect(env, &pd_address.to_string()));
        let known = pd.get_members(&pdpb::GetMembersRequest::default())?;
        let mut header = pdpb::RequestHeader::default();
        header.set_cluster_id(known.get_header().get_cluster_id());
        let mut stores = pdpb::GetAllStoresRequest::default();
        stores.set_header(header.clone());
        let stores = pd.get_all_stores(&stores)?;
        let mut members = BTreeMap::new();
        let mut leader = 0;
        for (number, server) in cluster.servers.into_iter().enumerate() {
            let address = server.client_address().to_string();
            let mut stores = stores.get_stores().iter();
            let store = stores.find(|it| it.get_address() == address);
            let store_id = store.context("PD does not know the store")?.get_id();
            let client = TikvClient::new(connect(env, &address));
            members.insert(store_id, Member { server, client });
            if number == 1 {
                leader = store_id;
            }
        }
        let mut request = pdpb::GetRegionRequest::default();
        request.set_header(header);
        request.set_region_key(key(0));
        let region = pd.get_region(&request)?;
        let region_id = region.get_region().get_id();
        if region.get_leader().get_store_id() != leader {
            let transfer =
                json!({ "name": "transfer-leader", "region_id": region_id, "to_store_id": leader });
            tokio.block_on(pd_api::post(pd_address, "operators", &transfer))?;
        }
        let region = until(TIMEOUT, || {
            let mut found = pd.get_region(&request)?;
            let leads = found.get_leader().get_store_id() == leader;
            let missing = || "the leader has not moved".to_owned();
            Ok(leads.then(|| found.take_region()).ok_or_else(missing))
        })?;
        // Otherwise PD would keep balancing the leaders away.
        let settings = json!({ "leader-schedule-limit": 0 });
        tokio.block_on(pd_api::post(pd_address, "config", &settings))?;

        let mut trio = Trio {
            members,
            leader,
            regions: vec![region],
        };
        for first in (1..regions).step_by(SPLIT_KEYS) {
            trio.split(first..regions.min(first + SPLIT_KEYS))?;
        }
        Ok(trio)
    }

    /// Splits the last region at these keys.
    fn split(&mut self, keys: std::ops::Range<usize>) -> anyhow::Result<()> {
        let last = self.regions.pop().context("no region")?;
        let member = &self.members[&self.leader];
        let mut request = kvrpcpb::SplitRegionRequest::default();
        request.set_context(context(&last, self.leader)?);
        request.set_split_keys(keys.map(key).collect());
        request.set_is_raw_kv(true);
        let mut response = member.client.split_region(&request)?;
        ensure!(!response.has_region_error(), "SplitRegion: {response:?}");
        self.regions.extend(response.take_regions());
        Ok(())
    }

    pub(crate) fn regions(&self) -> usize {
        self.regions.len()
    }

    pub(crate) fn pd_endpoints(&self) -> Vec<String> {
        let members = self.members.values();
        members
            .flat_map(|member| member.server.pd_endpoints())
            .collect()
    }

    /// Returns the CPU time of each server.
    pub(crate) fn cpu_times(&self) -> anyhow::Result<Vec<Duration>> {
        let members = self.members.values();
        members
            .map(|member| procfs::cpu_time(member.server.pid()))
            .collect()
    }

    /// Memory of each server.
    pub(crate) fn resident_bytes(&self) -> anyhow::Result<Vec<u64>> {
        let members = self.members.values();
        members
            .map(|member| member.server.resident_bytes())
            .collect()
    }

    /// Returns the latencies of one RawGet and one RawPut per region, for a range of regions. The
    /// first call measures the first requests since the split.
    pub(crate) fn first_requests(
        &self,
        first: usize,
        count: usize,
    ) -> anyhow::Result<(Vec<Duration>, Vec<Duration>)> {
        let client = &self.members[&self.leader].client;
        let (mut gets, mut puts) = (Vec::new(), Vec::new());
        for number in first..first + count {
            let context = context(&self.regions[number], self.leader)?;
            let mut get = kvrpcpb::RawGetRequest::default();
            get.set_context(context.clone());
            get.set_key(key(number));
            let began = Instant::now();
            let response = client.raw_get(&get)?;
            gets.push(began.elapsed());
            ensure!(!response.has_region_error(), "RawGet: {response:?}");
            let put = put(context, number);
            let began = Instant::now();
            let response = client.raw_put(&put)?;
            puts.push(began.elapsed());
            ensure!(!response.has_region_error(), "RawPut: {response:?}");
        }
        Ok((gets, puts))
    }

    /// Returns the settings with which the `client` crate finds the cluster.
    fn client_config(&self) -> anyhow::Result<::client::Config> {
        let first = self.members.values().next().context("no server")?;
        Ok(::client::Config::new(
            &first.server.pd_endpoints().join(","),
        ))
    }

    /// Returns a client for each store id.
    fn clients(&self) -> BTreeMap<u64, TikvClient> {
        let members = self.members.iter();
        members
            .map(|(store_id, member)| (*store_id, member.client.clone()))
            .collect()
    }

    /// Returns the write latency at capacity, when every `step`th region is written without a
    /// pause.
    fn turn_at_capacity(
        &self,
        tokio: &Runtime,
        step: usize,
        length: Duration,
    ) -> anyhow::Result<Duration> {
        let (client, end) = (&self.members[&self.leader].client, Instant::now() + length);
        let writers = (0..self.regions.len())
            .step_by(step)
            .map(|number| async move {
                let put = put(context(&self.regions[number], self.leader)?, number);
                let mut written = 0_u32;
                while Instant::now() < end {
                    written += u32::from(!client.raw_put_async(&put)?.await?.has_region_error());
                }
                anyhow::Ok(written)
            });
        let written = tokio.block_on(try_join_all(writers))?;
        let spent = length * u32::try_from(written.len())?;
        spent
            .checked_div(written.iter().sum())
            .context("nothing was written")
    }

    /// Writes to some regions at half the capacity, and injects `fault` into their leader after
    /// `before`. Returns how long each region was unavailable.
    ///
    /// It probes the stores in turn, so that no client's backoff adds to the result.
    pub(crate) fn lose_leader(
        &mut self,
        tokio: &Runtime,
        fault: Fault,
        written_regions: usize,
        before: Duration,
        after: Duration,
    ) -> anyhow::Result<Gaps> {
        let stores: Vec<_> = self.members.keys().copied().collect();
        let clients = self.clients();
        let step = (self.regions.len() / written_regions).max(1);
        let turn = 2 * self.turn_at_capacity(tokio, step, before)?;
        let begin = Instant::now();
        let killed = begin + before;
        let end = killed + after;
        let leader = self.leader;
        let writers = (0..self.regions.len()).step_by(step).map(|number| {
            let region = self.regions[number].clone();
            let (clients, stores) = (&clients, &stores);
            async move {
                let (mut store, mut responded, mut longest) = (leader, begin, Duration::ZERO);
                let mut pause = tokio::time::interval(turn);
                while Instant::now() < end {
                    pause.tick().await;
                    let put = put(context(&region, store)?, number);
                    let option = CallOption::default().timeout(RESPONSE_TIMEOUT);
                    let response = clients[&store].raw_put_async_opt(&put, option)?.await;
                    let now = Instant::now();
                    if response
                        .as_ref()
                        .is_ok_and(|it| !it.has_region_error() && it.get_error().is_empty())
                    {
                        if now > killed {
                            longest = longest.max(now - responded);
                        }
                        responded = now;
                        continue;
                    }
                    let place = stores.iter().position(|it| *it == store).unwrap_or(0);
                    store = stores[(place + 1) % stores.len()];
                }
                anyhow::Ok(longest.max(end.saturating_duration_since(responded)))
            }
        });
        let victim = &mut self.members.get_mut(&leader).context("no leader")?.server;
        let kill = async {
            let mut pause = tokio::time::interval_at((killed).into(), PAUSE);
            pause.tick().await;
            fault(victim)
        };
        let (gaps, kill) = tokio.block_on(async { futures::join!(join_all(writers), kill) });
        kill?;
        gaps.into_iter().collect()
    }
}

fn context(region: &metapb::Region, store_id: u64) -> anyhow::Result<kvrpcpb::Context> {
    let mut peers = region.get_peers().iter();
    let peer = peers.find(|it| it.get_store_id() == store_id);
    let mut context = kvrpcpb::Context::default();
    context.set_region_id(region.get_id());
    context.set_region_epoch(region.get_region_epoch().clone());
    context.set_peer(peer.context("the region has no peer on the store")?.clone());
    Ok(context)
}

fn put(context: kvrpcpb::Context, number: usize) -> kvrpcpb::RawPutRequest {
    let mut put = kvrpcpb::RawPutRequest::default();
    put.set_context(context);
    put.set_key(key(number));
    put.set_value(VALUE.into());
    put
}
