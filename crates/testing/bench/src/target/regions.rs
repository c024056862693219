//! A key range that is split into regions, with requests for each region.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use grpcio::Environment;
use kvproto::tikvpb::TikvClient;
use kvproto::{kvrpcpb, metapb};
use tokio::runtime::Runtime;

use super::ready::until;
use super::tikv::Tikv;
use crate::client::connect;
use crate::random::Random;

/// The bytes of the values of one request.
const REQUEST_BYTES: u64 = 1 << 20;
/// How long a region may take to serve after a restart.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Adjacent regions, in key order.
pub(crate) struct Parts {
    parts: Vec<Part>,
}

struct Part {
    region: metapb::Region,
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
    fn part(&self, number: usize) -> &Part {
        &self.parts[number % self.parts.len()]
    }

    /// Writes `bytes` of values of `value_bytes` each, spread over the parts.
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
            put.set_context(self.part(part).context());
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
        get.set_context(self.part(number).context());
        get.set_key(key(number, 0));
        let response = client.raw_get(&get);
        response
            .is_ok_and(|response| !response.has_region_error() && response.get_error().is_empty())
    }
}

impl Tikv {
    /// Splits the region of the `s` keys into `count` regions.
    pub(crate) fn split(&self, count: usize) -> anyhow::Result<Parts> {
        let client = TikvClient::new(self.connections.channel(0));
        let keys = (1..count).map(|part| key(part, 0)).collect();
        let response = client.split_region(&split_at(self.keyspace.context(), keys))?;
        let regions = regions_of(response)?;
        ensure!(regions.len() == count, "{} regions", regions.len());
        let parts = regions.into_iter().map(|region| Part { region });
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
