//! A key range that is split into regions, with requests for each region.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use grpcio::Environment;
use integration_tests::TikvServer;
use kvproto::tikvpb::TikvClient;
use kvproto::{kvrpcpb, metapb, pdpb};
use parking_lot::Mutex;
use serde_json::json;
use tokio::runtime::Runtime;

use super::ready::until;
use super::replicated::until_replicated;
use super::tikv::Tikv;
use crate::client::connect;
use crate::random::Random;

/// The bytes of the values of one request, and of one value unless the caller chooses.
const REQUEST_BYTES: u64 = 1 << 20;
const VALUE_BYTES: u64 = 16 << 10;
/// How long a region may take to serve after a restart.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Adjacent regions, in key order.
pub(crate) struct Parts {
    parts: Vec<Mutex<Part>>,
}

struct Part {
    region: metapb::Region,
    /// The number of splits so far.
    splits: u64,
}

impl Part {
    fn context(&self) -> kvrpcpb::Context {
        let mut context = kvrpcpb::Context::default();
        context.set_region_id(self.region.get_id());
        context.set_region_epoch(self.region.get_region_epoch().clone());
        if let [peer, ..] = self.region.get_peers() {
            context.set_peer(peer.clone());
        }
        context
    }
}

/// A key of a part.
fn key(part: usize, number: u64) -> Vec<u8> {
    format!("s{part:04}{number:012}").into_bytes()
}

fn split_at(context: kvrpcpb::Context, keys: Vec<Vec<u8>>) -> kvrpcpb::SplitRegionRequest {
    let mut request = kvrpcpb::SplitRegionRequest::default();
    request.set_context(context);
    request.set_split_keys(keys.into());
    request.set_is_raw_kv(true);
    request
}

fn regions_of(mut response: kvrpcpb::SplitRegionResponse) -> anyhow::Result<Vec<metapb::Region>> {
    ensure!(!response.has_region_error(), "SplitRegion: {response:?}");
    Ok(response.take_regions().into())
}

impl Parts {
    /// Builds the next split of a part. The region to the left of the split key is never split
    /// again.
    pub(crate) fn next_split(&self, number: usize) -> kvrpcpb::SplitRegionRequest {
        let mut part = self.part(number).lock();
        part.splits += 1;
        split_at(part.context(), vec![key(number, part.splits)])
    }

    /// Records the result of a split and returns the number of new regions.
    pub(crate) fn was_split(
        &self,
        number: usize,
        response: kvrpcpb::SplitRegionResponse,
    ) -> anyhow::Result<u64> {
        let regions = regions_of(response)?;
        let new = regions.len() as u64 - 1;
        let right = regions.into_iter().next_back().context("no regions")?;
        self.part(number).lock().region = right;
        Ok(new)
    }

    fn part(&self, number: usize) -> &Mutex<Part> {
        &self.parts[number % self.parts.len()]
    }

    /// Writes `bytes` bytes, round-robin across the parts.
    pub(crate) fn fill(&self, tikv: &Tikv, bytes: u64) -> anyhow::Result<()> {
        self.fill_with(tikv, bytes, VALUE_BYTES)
    }

    /// Like [`Parts::fill`], with values of `value_bytes`.
    pub(crate) fn fill_with(
        &self,
        tikv: &Tikv,
        bytes: u64,
        value_bytes: u64,
    ) -> anyhow::Result<()> {
        let client = TikvClient::new(tikv.connections.channel(0));
        let values = REQUEST_BYTES / value_bytes;
        let requests = bytes.div_ceil(REQUEST_BYTES);

        for request in 0..requests {
            let part = request as usize % self.parts.len();
            let mut put = kvrpcpb::RawBatchPutRequest::default();
            put.set_context(self.part(part).lock().context());
            for number in request * values..(request + 1) * values {
                let mut pair = kvrpcpb::KvPair::default();
                pair.set_key(key(part, number));
                pair.set_value(Random::new(number).bytes(value_bytes as usize));
                put.mut_pairs().push(pair);
            }
            let response = client.raw_batch_put(&put)?;
            let rejected = response.has_region_error() || !response.get_error().is_empty();
            ensure!(!rejected, "RawBatchPut: {response:?}");
        }
        Ok(())
    }

    /// Returns whether a part serves a read.
    fn responses(&self, client: &TikvClient, number: usize) -> bool {
        let mut get = kvrpcpb::RawGetRequest::default();
        get.set_context(self.part(number).lock().context());
        get.set_key(key(number, 0));
        let response = client.raw_get(&get);
        response
            .is_ok_and(|response| !response.has_region_error() && response.get_error().is_empty())
    }
}

impl Tikv {
    /// Returns the region of the `s` keys as a single part.
    fn unsplit(&self) -> Parts {
        let mut context = self.keyspace.context();
        let mut region = metapb::Region::default();
        region.set_id(context.get_region_id());
        region.set_region_epoch(context.take_region_epoch());
        region.mut_peers().push(context.take_peer());
        Parts {
            parts: vec![Mutex::new(Part { region, splits: 0 })],
        }
    }

    /// Splits the region of the `s` keys into `count` regions.
    pub(crate) fn split(&self, count: usize) -> anyhow::Result<Parts> {
        let client = TikvClient::new(self.connections.channel(0));
        let keys = (1..count).map(|part| key(part, 0)).collect();
        let response = client.split_region(&split_at(self.keyspace.context(), keys))?;
        let regions = regions_of(response)?;
        ensure!(regions.len() == count, "{} regions", regions.len());
        let parts = regions
            .into_iter()
            .map(|region| Mutex::new(Part { region, splits: 0 }));
        Ok(Parts {
            parts: parts.collect(),
        })
    }

    /// Kills and restarts the server. Returns the time from the start to the first response, and
    /// until every part has responded.
    pub(crate) fn killed_and_restarted(
        self,
        tokio: &Runtime,
        env: &Arc<Environment>,
        parts: &Parts,
    ) -> anyhow::Result<(Duration, Duration)> {
        let mut server = self.into_server();
        server.kill()?;
        let began = Instant::now();
        tokio.block_on(server.restart())?;
        let client = TikvClient::new(connect(env, &server.client_address().to_string()));
        let mut first = None;
        for number in 0..parts.parts.len() {
            until(TIMEOUT, || {
                let missing = || format!("part {number} does not serve");
                let serves = parts.responses(&client, number);
                Ok(serves.then_some(()).ok_or_else(missing))
            })?;
            first.get_or_insert_with(|| began.elapsed());
        }
        Ok((first.context("no parts")?, began.elapsed()))
    }
}

/// A server with one large region, and another that has no replica of it.
pub(crate) struct LargeRegion {
    tikv: Tikv,
    second: TikvServer,
}

impl LargeRegion {
    /// Starts both servers and fills the region with `bytes` bytes.
    pub(crate) fn start(
        tokio: &Runtime,
        env: &Arc<Environment>,
        bytes: u64,
    ) -> anyhow::Result<LargeRegion> {
        let config = "[coprocessor]\nregion-max-size = \"1TB\"\nregion-split-size = \"1TB\"\n\
                      region-max-keys = 1000000000\nregion-split-keys = 1000000000\n";
        let tikv = Tikv::start_with(tokio, env, config)?;
        tikv.unsplit().fill(&tikv, bytes)?;
        // The restart flushes the data to SSTs, as in a long-lived region.
        let tikv = tikv.restarted(tokio, env)?;
        let builder = TikvServer::builder().pd_endpoints(tikv.pd_endpoints().join(","));
        let second = tokio.block_on(builder.config(config).start())?;
        Ok(LargeRegion { tikv, second })
    }

    /// Adds a peer on the second store and returns how long it takes to catch up.
    pub(crate) fn replicate(&self, tokio: &Runtime) -> anyhow::Result<Duration> {
        let client = pdpb::PdClient::new(self.tikv.pd.channel(0));
        let mut header = pdpb::RequestHeader::default();
        header.set_cluster_id(self.tikv.cluster_id);
        let mut stores = pdpb::GetAllStoresRequest::default();
        stores.set_header(header);
        let stores = client.get_all_stores(&stores)?;
        let address = self.second.client_address().to_string();
        let mut stores = stores.get_stores().iter();
        let store = stores.find(|store| store.get_address() == address);
        let store = store.context("the second store is not known")?.get_id();
        let region = self.tikv.keyspace.context().get_region_id();
        let order = json!({ "name": "add-peer", "region_id": region, "store_id": store });
        let endpoints = self.tikv.pd_endpoints();
        let endpoint = endpoints.first().context("no PD endpoint")?;
        let began = Instant::now();
        let body = order.to_string();
        let response = tokio.block_on(integration_tests::request(
            endpoint.parse()?,
            "POST",
            "/pd/api/v1/operators",
            &[],
            body.as_bytes(),
        ))?;
        ensure!(
            response.status == 200,
            "PD rejected the operator: {response:?}"
        );
        until_replicated(&client, &key(0, 0), 2)?;
        Ok(began.elapsed())
    }
}
