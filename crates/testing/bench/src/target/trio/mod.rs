//! A cluster of three servers with many regions, each with a peer on every store.

mod moving;
mod restarts;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use futures::future::{join_all, try_join_all};
use grpcio::CallOption;
use kvproto::tikvpb::TikvClient;
use kvproto::{kvrpcpb, metapb};
use serde_json::json;
use test_cluster::{ServerBuilder, TikvServer, pd_api};
use test_tools::requests;

use super::pd::Pd;
use super::ready::until;
use super::regions::{self, context_on};
use super::tikv::start_cluster;
use crate::client::connect;
use crate::lab::Lab;
use crate::load::ycsb::Api;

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
    pub(crate) pd: SocketAddr,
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
    pub(crate) fn start(lab: &Lab, regions: usize) -> anyhow::Result<Trio> {
        Trio::start_of(lab, regions, &TikvServer::builder)
    }

    /// Like [`Trio::start`], with servers that `builder` prepares.
    pub(crate) fn start_of(
        lab: &Lab,
        regions: usize,
        builder: &dyn Fn() -> ServerBuilder,
    ) -> anyhow::Result<Trio> {
        let cluster = start_cluster(lab, builder)?;
        let pd_address = cluster.pd();
        let pd = Pd::connect(lab, pd_address)?;
        let leader = pd.store_id(cluster.servers[1].client_address())?;

        let mut members = BTreeMap::new();
        for server in cluster.servers {
            let address = server.client_address();
            let client = TikvClient::new(connect(&lab.env, address));
            members.insert(pd.store_id(address)?, Member { server, client });
        }

        let region = pd.region(key(0))?;
        let region_id = region.get_region().get_id();
        if region.get_leader().get_store_id() != leader {
            let transfer =
                json!({ "name": "transfer-leader", "region_id": region_id, "to_store_id": leader });
            lab.tokio
                .block_on(pd_api::post(pd_address, "operators", &transfer))?;
        }
        let region = until(TIMEOUT, || {
            let mut found = pd.region(key(0))?;
            let leads = found.get_leader().get_store_id() == leader;
            let missing = || "the leader has not moved".to_owned();
            Ok(leads.then(|| found.take_region()).ok_or_else(missing))
        })?;

        // Otherwise PD would keep balancing the leaders away.
        let settings = json!({ "leader-schedule-limit": 0 });
        lab.tokio
            .block_on(pd_api::post(pd_address, "config", &settings))?;

        let mut trio = Trio {
            pd: pd_address,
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
        let client = &self.members[&self.leader].client;
        let context = context_on(&last, self.leader)?;

        let parts = regions::split(client, context, Api::Raw, keys.map(key))?;
        self.regions.extend(parts);
        Ok(())
    }

    /// Returns a figure of each server, which `of_pid` reads for its process.
    pub(crate) fn of_each<T>(
        &self,
        of_pid: fn(u32) -> anyhow::Result<T>,
    ) -> anyhow::Result<Vec<T>> {
        let pids = self.members.values().map(|member| member.server.pid());
        pids.map(of_pid).collect()
    }

    /// Returns the latencies of one RawGet and one RawPut in each of the first `count` regions.
    /// The first call measures the first requests since the split.
    pub(crate) fn first_requests(
        &self,
        count: usize,
    ) -> anyhow::Result<(Vec<Duration>, Vec<Duration>)> {
        let client = &self.members[&self.leader].client;
        let (mut gets, mut puts) = (Vec::new(), Vec::new());
        for number in 0..count {
            let context = context_on(&self.regions[number], self.leader)?;
            let mut get = requests::raw_get(key(number));
            get.set_context(context.clone());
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
        lab: &Lab,
        step: usize,
        length: Duration,
    ) -> anyhow::Result<Duration> {
        let (client, end) = (&self.members[&self.leader].client, Instant::now() + length);
        let writers = (0..self.regions.len())
            .step_by(step)
            .map(|number| async move {
                let put = put(context_on(&self.regions[number], self.leader)?, number);
                let mut written = 0_u32;
                while Instant::now() < end {
                    written += u32::from(!client.raw_put_async(&put)?.await?.has_region_error());
                }
                anyhow::Ok(written)
            });
        let written = lab.tokio.block_on(try_join_all(writers))?;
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
        lab: &Lab,
        fault: Fault,
        written_regions: usize,
        before: Duration,
        after: Duration,
    ) -> anyhow::Result<Gaps> {
        let stores: Vec<_> = self.members.keys().copied().collect();
        let clients = self.clients();
        let step = (self.regions.len() / written_regions).max(1);
        let turn = 2 * self.turn_at_capacity(lab, step, before)?;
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
                    let put = put(context_on(&region, store)?, number);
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
        let (gaps, kill) = lab
            .tokio
            .block_on(async { futures::join!(join_all(writers), kill) });
        kill?;
        gaps.into_iter().collect()
    }
}

fn put(context: kvrpcpb::Context, number: usize) -> kvrpcpb::RawPutRequest {
    let mut put = kvrpcpb::RawPutRequest::default();
    put.set_context(context);
    put.set_key(key(number));
    put.set_value(VALUE.into());
    put
}
