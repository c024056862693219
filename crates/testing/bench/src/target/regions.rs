//! Splits regions and addresses requests to them, without a client's region cache.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use kvproto::kvrpcpb::{Context, KvPair, RawBatchPutRequest, SplitRegionRequest};
use kvproto::metapb::{Peer, Region};
use kvproto::tikvpb::TikvClient;
use test_tools::requests;

use super::ready::until;
use super::tikv::Tikv;
use crate::client::connect;
use crate::lab::Lab;
use crate::load::ycsb::Api;
use crate::random::Random;

/// The bytes of the values of one request.
const REQUEST_BYTES: u64 = 1 << 20;
/// How long a region may take to serve after a restart.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the context of a request to `peer`.
pub(super) fn context(region: &Region, peer: &Peer) -> Context {
    let mut context = Context::default();
    context.set_region_id(region.get_id());
    context.set_region_epoch(region.get_region_epoch().clone());
    context.set_peer(peer.clone());
    context
}

/// Returns the context of a request to the peer on a store.
pub(super) fn context_on(region: &Region, store_id: u64) -> anyhow::Result<Context> {
    let mut peers = region.get_peers().iter();
    let peer = peers.find(|peer| peer.get_store_id() == store_id);

    Ok(context(region, peer.context("the store has no peer")?))
}

/// Splits the region of `context` at keys of `api`. Returns the new regions in key order.
pub(super) fn split(
    client: &TikvClient,
    context: Context,
    api: Api,
    keys: impl Iterator<Item = Vec<u8>>,
) -> anyhow::Result<Vec<Region>> {
    let mut request = SplitRegionRequest::default();
    request.set_context(context);
    request.set_split_keys(keys.collect());
    request.set_is_raw_kv(api == Api::Raw);

    let mut response = client.split_region(&request)?;
    ensure!(!response.has_region_error(), "SplitRegion: {response:?}");
    Ok(response.take_regions().into())
}

/// Writes raw pairs in one request.
pub(super) fn raw_batch_put(
    client: &TikvClient,
    context: Context,
    pairs: impl Iterator<Item = KvPair>,
) -> anyhow::Result<()> {
    let mut request = RawBatchPutRequest::default();
    request.set_context(context);
    request.set_pairs(pairs.collect());

    let response = client.raw_batch_put(&request)?;
    let rejected = response.has_region_error() || !response.get_error().is_empty();
    ensure!(!rejected, "RawBatchPut: {response:?}");
    Ok(())
}

/// Returns a key of the region with this index.
fn key(region_index: usize, number: u64) -> Vec<u8> {
    format!("s{region_index:04}{number:012}").into_bytes()
}

impl Tikv {
    /// Splits the region of the `s` keys into `count` regions, and spreads `bytes` of raw values
    /// over them. Returns the context of each region.
    pub(crate) fn fill_regions(
        &self,
        count: usize,
        bytes: u64,
        value_bytes: u64,
    ) -> anyhow::Result<Vec<Context>> {
        let client = self.client();
        let split_keys = (1..count).map(|index| key(index, 0));
        let regions = split(&client, self.keyspace.context(), Api::Raw, split_keys)?;
        ensure!(regions.len() == count, "{} regions", regions.len());

        let of_only_peer = |region: &Region| context(region, &region.get_peers()[0]);
        let contexts = Vec::from_iter(regions.iter().map(of_only_peer));
        let values_per_request = REQUEST_BYTES / value_bytes;

        for request in 0..bytes.div_ceil(REQUEST_BYTES) {
            let index = request as usize % count;
            let first = request * values_per_request;

            let pairs = (first..first + values_per_request).map(|number| {
                let value = Random::new(number).bytes(value_bytes as usize);
                requests::pair(key(index, number), value)
            });
            raw_batch_put(&client, contexts[index].clone(), pairs)?;
        }
        Ok(contexts)
    }

    /// Kills and restarts the server. Returns the time until each of the regions from
    /// [`Tikv::fill_regions`] has served a read.
    pub(crate) fn crash(self, lab: &Lab, contexts: Vec<Context>) -> anyhow::Result<Duration> {
        let mut server = self.into_server();
        server.kill()?;

        let began = Instant::now();
        lab.tokio.block_on(server.restart())?;
        let client = TikvClient::new(connect(&lab.env, server.client_address()));

        for (index, context) in contexts.into_iter().enumerate() {
            let mut get = requests::raw_get(key(index, 0));
            get.set_context(context);

            until(TIMEOUT, || match client.raw_get(&get) {
                Ok(response) if !response.has_region_error() && response.error.is_empty() => {
                    Ok(Ok(()))
                }
                _ => Ok(Err(format!("region {index} does not serve"))),
            })?;
        }
        Ok(began.elapsed())
    }
}
