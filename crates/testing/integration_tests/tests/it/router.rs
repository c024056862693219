//! Sends hand-built requests to the leader of a key's region, and retries during a failover.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use grpcio::{CallOption, ChannelBuilder, Client, EnvBuilder, Environment, MethodType};
use kvproto::kvrpcpb::{APIVersion, Context};
use kvproto::metapb::Region;
use kvproto::pdpb::{GetMembersRequest, GetRegionRequest, GetStoreRequest, PdClient};
use protobuf::Message as _;
use test_cluster::Wait;
use test_support::bytes_rpc;
use test_tools::requests;

use crate::wire::{Outcome, Rpc, pd_client_at};

/// Timeout for a request with all its retries.
const TIMEOUT: Duration = Duration::from_secs(60);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// A region, with the request context and the address of its leader.
struct Route {
    region: Region,
    context: Context,
    address: String,
}

/// A minimal client that caches the route of its last request.
pub(crate) struct Router {
    pd: PdClient,
    version: APIVersion,
    environment: Arc<Environment>,
    connections: HashMap<String, Client>,
    cached: Option<Route>,
}

impl Router {
    /// Returns a router that uses the PD member at `endpoint`.
    pub(crate) fn new(endpoint: &str, version: APIVersion) -> Router {
        Router {
            pd: pd_client_at(endpoint),
            version,
            environment: Arc::new(EnvBuilder::new().cq_count(1).build()),
            connections: HashMap::new(),
            cached: None,
        }
    }

    /// Returns the cluster id that PD reports.
    pub(crate) async fn cluster_id(&self) -> anyhow::Result<u64> {
        let request = GetMembersRequest::default();
        let members = self.pd.get_members_async_opt(&request, options())?.await?;
        Ok(members.get_header().get_cluster_id())
    }

    /// Sends a request to the region of `key` until the response has no region error.
    pub(crate) async fn call<R: Rpc>(&mut self, key: &[u8], mut request: R) -> R::Response {
        // Only API V1 uses raw keys as region boundaries without encoding them.
        let is_plain = self.version != APIVersion::V2 && R::PATH.contains("/Raw");
        let key = if is_plain { key.to_vec() } else { encode(key) };
        let mut wait = Wait::up_to(TIMEOUT);
        loop {
            match self.attempt(&key, &mut request).await {
                Ok(response) => return response,
                Err(error) => wait.pause(format!("{}: {error}", R::PATH)).await,
            }
        }
    }

    /// Writes a raw value.
    pub(crate) async fn put(&mut self, key: &[u8], value: &[u8]) {
        let request = requests::raw_put(key, value);
        assert_eq!(self.call(key, request).await.get_error(), "");
    }

    /// Sends a request once. A failure drops the cached route and the connection.
    async fn attempt<R: Rpc>(
        &mut self,
        key: &[u8],
        request: &mut R,
    ) -> anyhow::Result<R::Response> {
        let route = match self.cached.take() {
            Some(route) if contains(&route.region, key) => route,
            _ => self.locate(key).await?,
        };
        let client = self.connections.remove(&route.address).unwrap_or_else(|| {
            let channel = ChannelBuilder::new(Arc::clone(&self.environment));
            Client::new(
                channel
                    .use_local_subchannel_pool(true)
                    .connect(&route.address),
            )
        });
        *request.context_mut() = route.context.clone();
        let method = bytes_rpc::method(MethodType::Unary, R::PATH);
        let call = client.unary_call_async(&method, &request.write_to_bytes()?, options())?;
        let bytes = call.await?;
        if let Outcome::Region(error) = R::outcome(R::Response::parse_from_bytes(&bytes)?) {
            bail!("region error: {error:?}");
        }
        self.connections.insert(route.address.clone(), client);
        self.cached = Some(route);
        Ok(R::Response::parse_from_bytes(&bytes)?)
    }

    /// Asks PD for the region of `key` and its leader.
    async fn locate(&self, key: &[u8]) -> anyhow::Result<Route> {
        let cluster_id = self.cluster_id().await?;
        let mut request = GetRegionRequest::default();
        request.mut_header().set_cluster_id(cluster_id);
        request.set_region_key(key.into());
        let mut found = self.pd.get_region_async_opt(&request, options())?.await?;
        let store_id = found.get_leader().get_store_id();
        ensure!(store_id != 0, "PD knows no leader: {found:?}");
        let mut request = GetStoreRequest::default();
        request.mut_header().set_cluster_id(cluster_id);
        request.set_store_id(store_id);
        let mut store = self.pd.get_store_async_opt(&request, options())?.await?;
        ensure!(store.has_store(), "PD knows no store {store_id}: {store:?}");
        let region = found.take_region();
        let mut context = Context::default();
        context.set_cluster_id(cluster_id);
        context.set_api_version(self.version);
        context.set_region_id(region.get_id());
        context.set_region_epoch(region.get_region_epoch().clone());
        context.set_peer(found.take_leader());
        Ok(Route {
            region,
            context,
            address: store.take_store().take_address(),
        })
    }
}

fn options() -> CallOption {
    CallOption::default().timeout(ATTEMPT_TIMEOUT)
}

fn contains(region: &Region, key: &[u8]) -> bool {
    let end = region.get_end_key();
    region.get_start_key() <= key && (end.is_empty() || key < end)
}

/// Returns the memcomparable encoding of a key: zero-padded groups of 8 bytes, each followed by
/// 255 minus the length of its padding.
pub(crate) fn encode(key: &[u8]) -> Vec<u8> {
    let (groups, rest) = key.as_chunks::<8>();
    let mut encoded = Vec::new();
    for group in groups {
        encoded.extend(group);
        encoded.push(u8::MAX);
    }
    let padding = 8 - rest.len();
    encoded.extend(rest);
    encoded.resize(encoded.len() + padding, 0);
    encoded.push(u8::MAX - u8::try_from(padding).unwrap());
    encoded
}
