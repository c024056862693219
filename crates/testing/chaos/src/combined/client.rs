//! A minimal client: it routes requests to replicas, and retries them.
//!
//! The published clients cannot send most of what the test needs, and hide whether a failed write
//! may have been applied. Retries here never give up. The run fails if they do not end in time.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use grpcio::{Channel, ChannelBuilder, EnvBuilder, Environment};
use kvproto::kvrpcpb::{APIVersion, Context};
use kvproto::metapb::Peer;
use kvproto::tikvpb::TikvClient;
use parking_lot::Mutex;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tokio::time::Instant;
use txn_types::TimeStamp;

use super::layout::{Api, Key, Layout, Span};
use super::pd::{Pd, Route};
use super::rpc::{Failure, Request};
use crate::identity::Identity;
use crate::polling::pause;

/// The pause before a retry.
pub(super) const BACKOFF: Duration = Duration::from_millis(100);
/// Requests that fail together share one refresh of the routes.
const REFRESH_INTERVAL: Duration = Duration::from_millis(100);
const RECONNECT_BACKOFF_MAX: Duration = Duration::from_millis(500);
/// A failure is part of a diagnosis for this long.
const RECENT: Duration = Duration::from_secs(10);

#[derive(Default)]
struct Cache {
    routes: Vec<Route>,
    /// By store id.
    addresses: BTreeMap<u64, String>,
    /// By address.
    channels: BTreeMap<String, Channel>,
    refreshed: Option<Instant>,
}

pub(super) struct Client {
    pub(super) layout: Layout,
    pub(super) pd: Pd,
    identity: Identity,
    environment: Arc<Environment>,
    cache: Mutex<Cache>,
    /// The names of the RPCs that a store has served.
    served: Mutex<BTreeSet<&'static str>>,
    /// The last failure of each RPC.
    failures: Mutex<BTreeMap<&'static str, (Instant, String)>>,
}

fn connect(environment: &Arc<Environment>, identity: &Identity, address: &str) -> Channel {
    identity
        .secure(ChannelBuilder::new(Arc::clone(environment)))
        .use_local_subchannel_pool(true)
        .max_receive_message_len(-1)
        .initial_reconnect_backoff(BACKOFF)
        .max_reconnect_backoff(RECONNECT_BACKOFF_MAX)
        .connect(address)
}

impl Client {
    pub(super) fn new(layout: Layout, pd_addresses: &[SocketAddr], identity: &Identity) -> Client {
        let environment = Arc::new(EnvBuilder::new().cq_count(1).build());
        Client {
            layout,
            pd: Pd::new(pd_addresses, identity, |address| {
                connect(&environment, identity, address)
            }),
            identity: identity.clone(),
            environment,
            cache: Mutex::default(),
            served: Mutex::default(),
            failures: Mutex::default(),
        }
    }

    /// Returns a client that makes no values. The keys of a layout do not depend on the seed.
    pub(super) fn for_keys(api: Api, pd_addresses: &[SocketAddr], identity: &Identity) -> Client {
        let layout = Layout::new(api, &mut StdRng::seed_from_u64(0));
        Client::new(layout, pd_addresses, identity)
    }

    pub(super) async fn timestamp(&self) -> u64 {
        self.last_timestamp_of(1).await
    }

    /// Returns a timestamp at which no transaction commits.
    pub(super) async fn ingest_timestamp(&self) -> u64 {
        let last_of_batch = self.last_timestamp_of(TimeStamp::INGEST_BATCH_SIZE).await;

        TimeStamp::for_ingest(last_of_batch.into()).into_inner()
    }

    async fn last_timestamp_of(&self, count: u32) -> u64 {
        loop {
            match self.pd.last_timestamp_of(count).await {
                Ok(ts) => return ts,
                Err(error) => self.note_failure("Tso", error.to_string()),
            }
            pause(BACKOFF).await;
        }
    }

    /// Reloads the regions and the stores from PD, unless that has just happened.
    pub(super) async fn refresh(&self) {
        {
            let mut cache = self.cache.lock();
            let age = cache.refreshed.map(|time| time.elapsed());
            if age.is_some_and(|age| age < REFRESH_INTERVAL) {
                return;
            }
            cache.refreshed = Some(Instant::now());
        }

        if let Ok(routes) = self.pd.routes().await
            && let Ok(addresses) = self.pd.stores().await
        {
            let mut cache = self.cache.lock();
            cache.routes = routes;
            cache.addresses = addresses;
        }
    }

    /// Prepares for the retry of a failed attempt.
    pub(super) async fn back_off(&self) {
        pause(BACKOFF).await;
        self.refresh().await;
    }

    pub(super) fn routes(&self) -> Vec<Route> {
        self.cache.lock().routes.clone()
    }

    /// Returns the address of each store, by store id.
    pub(super) fn stores(&self) -> BTreeMap<u64, String> {
        self.cache.lock().addresses.clone()
    }

    pub(super) fn cached_route(&self, region_key: &[u8]) -> Option<Route> {
        let cache = self.cache.lock();
        let route = cache.routes.iter().find(|route| route.contains(region_key));
        route.cloned()
    }

    pub(super) async fn locate(&self, region_key: &[u8]) -> Route {
        loop {
            if let Some(route) = self.cached_route(region_key) {
                return route;
            }
            self.note_failure("ScanRegions", format!("no region has {region_key:?}"));
            self.back_off().await;
        }
    }

    /// Returns the region of a span's first row, and the rows of the span that it holds.
    pub(super) async fn first_region(&self, span: &Span) -> (Route, Span) {
        let route = self.locate(&self.layout.region_key(span.first())).await;
        let prefix = self.prefix_in(&route, span);
        (route, prefix)
    }

    /// Returns the leading rows of a span that a region holds.
    pub(super) fn prefix_in(&self, route: &Route, span: &Span) -> Span {
        let is_inside = |key: &Key| route.contains(&self.layout.region_key(*key));
        let len = span.keys().take_while(is_inside).count();
        Span {
            table: span.table,
            rows: span.rows.start..span.rows.start + len,
        }
    }

    pub(super) fn channel(&self, store_id: u64) -> Result<Channel, Failure> {
        let mut cache = self.cache.lock();
        let address = cache.addresses.get(&store_id).cloned();
        let address = address.ok_or_else(|| Failure::NoRoute(format!("no store {store_id}")))?;

        let entry = cache.channels.entry(address);
        let channel =
            entry.or_insert_with_key(|address| connect(&self.environment, &self.identity, address));
        Ok(channel.clone())
    }

    pub(super) fn api_version(&self) -> APIVersion {
        match self.layout.api {
            Api::V1 | Api::V1Ttl => APIVersion::V1,
            Api::V2 => APIVersion::V2,
        }
    }

    /// Returns the context of a request to one replica of a region.
    pub(super) fn context(&self, route: &Route, peer: &Peer) -> Context {
        let mut context = Context::default();
        context.set_api_version(self.api_version());
        context.set_region_id(route.region.get_id());
        context.set_region_epoch(route.region.get_region_epoch().clone());
        context.set_peer(peer.clone());
        context
    }

    /// Sends a request once, to the store of the context's peer.
    pub(super) async fn send<R: Request>(
        &self,
        context: Context,
        request: R,
    ) -> Result<R::Response, Failure> {
        let attempt = async {
            let client = TikvClient::new(self.channel(context.get_peer().get_store_id())?);
            let mut response = request.start(&client, context)?.await?;
            match R::take_region_error(&mut response) {
                Some(error) => Err(Failure::Region(Box::new(error))),
                None => Ok(response),
            }
        };
        self.track(R::NAME, attempt.await)
    }

    pub(super) async fn send_to_leader<R: Request>(
        &self,
        route: &Route,
        request: R,
    ) -> Result<R::Response, Failure> {
        self.send(self.context(route, &route.leader), request).await
    }

    /// Sends a request to the leader of a key's region until it gets past region errors.
    pub(super) async fn call<R: Request>(&self, region_key: &[u8], request: R) -> R::Response {
        loop {
            let route = self.locate(region_key).await;
            match self.send_to_leader(&route, request.clone()).await {
                Ok(response) => return response,
                Err(_) => self.back_off().await,
            }
        }
    }

    /// Runs `attempt` on each region of a span in key order, until it has succeeded on all rows.
    pub(super) async fn for_each_region(
        &self,
        span: &Span,
        mut attempt: impl AsyncFnMut(&Route, &Span) -> Result<(), Failure>,
    ) {
        let mut rest = Some(span.clone());
        while let Some(span) = &rest {
            let (route, prefix) = self.first_region(span).await;
            match attempt(&route, &prefix).await {
                Ok(()) => rest = span.after(&prefix),
                Err(failure) => {
                    self.note_failure("a range operation", format!("{prefix:?}: {failure}"));
                    self.back_off().await;
                }
            }
        }
    }

    /// Notes the result of an attempt of the RPC `name`, and returns it.
    pub(super) fn track<T>(
        &self,
        name: &'static str,
        result: Result<T, Failure>,
    ) -> Result<T, Failure> {
        match &result {
            Ok(_) => self.served.lock().extend([name]),
            Err(failure) => self.note_failure(name, failure.to_string()),
        }
        result
    }

    pub(super) fn note_failure(&self, name: &'static str, text: String) {
        self.failures.lock().insert(name, (Instant::now(), text));
    }

    pub(super) fn served(&self) -> BTreeSet<&'static str> {
        self.served.lock().clone()
    }

    /// Returns a line for each RPC that has failed recently.
    pub(super) fn recent_failures(&self) -> String {
        let failures = self.failures.lock();
        let recent = failures
            .iter()
            .filter(|(_, (time, _))| time.elapsed() < RECENT);
        let lines = recent.map(|(name, (_, text))| format!("\n  {name}: {text}"));
        lines.collect()
    }
}
