//! The requests of the combined test to PD: timestamps, routes, the GC barrier and operators.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::{SinkExt as _, TryStreamExt as _};
use grpcio::{CallOption, Channel, WriteFlags};
use kvproto::etcdserverpb::{KvClient, PutRequest};
use kvproto::metapb::{Peer, Region};
use kvproto::pdpb::{
    GetAllStoresRequest, GetGCSafePointRequest, GetMembersRequest, PdClient, RequestHeader,
    ResponseHeader, ScanRegionsRequest, TsoRequest, UpdateGCSafePointRequest,
    UpdateServiceGCSafePointRequest,
};
use tokio::time::timeout;

use crate::identity::Identity;

const TIMEOUT: Duration = Duration::from_secs(2);
/// The number of bits of a timestamp's logical part.
pub(super) const LOGICAL_BITS: u32 = 18;
pub(super) const SAFE_POINTS_PATH: &str = "/pd/api/v1/gc/safepoint";
pub(super) const BARRIER_ID: &str = "chaos";
/// The barrier outlasts every run.
const BARRIER_TTL: Duration = Duration::from_secs(12 * 3600);

/// A region and its leader, as PD knew them.
#[derive(Clone, Debug)]
pub(super) struct Route {
    pub(super) region: Region,
    pub(super) leader: Peer,
}

impl Route {
    pub(super) fn contains(&self, region_key: &[u8]) -> bool {
        let end = self.region.get_end_key();
        self.region.get_start_key() <= region_key && (end.is_empty() || region_key < end)
    }
}

/// A client that moves on to the next PD member after each failure.
pub(super) struct Pd {
    members: Vec<(SocketAddr, PdClient)>,
    /// The etcd API of each member.
    etcd: Vec<KvClient>,
    identity: Identity,
    current: AtomicUsize,
    /// 0 until a member has responded.
    cluster_id: AtomicU64,
}

fn option() -> CallOption {
    CallOption::default().timeout(TIMEOUT)
}

fn check(header: &ResponseHeader) -> anyhow::Result<()> {
    ensure!(!header.has_error(), "PD: {:?}", header.get_error());
    Ok(())
}

impl Pd {
    pub(super) fn new(
        addresses: &[SocketAddr],
        identity: &Identity,
        connect: impl Fn(&str) -> Channel,
    ) -> Pd {
        let member =
            |address: &SocketAddr| (*address, PdClient::new(connect(&address.to_string())));
        let etcd = |address: &SocketAddr| KvClient::new(connect(&address.to_string()));

        Pd {
            members: addresses.iter().map(member).collect(),
            etcd: addresses.iter().map(etcd).collect(),
            identity: identity.clone(),
            current: AtomicUsize::new(0),
            cluster_id: AtomicU64::new(0),
        }
    }

    /// Returns the address of the member that gets the next request.
    pub(super) fn current_address(&self) -> SocketAddr {
        let (address, _) = self.members[self.current.load(Ordering::Relaxed)];
        address
    }

    async fn attempt<T>(
        &self,
        call: impl AsyncFnOnce(&PdClient, RequestHeader) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let index = self.current.load(Ordering::Relaxed);
        let (_, client) = &self.members[index];

        let result = async { call(client, self.header(client).await?).await }.await;
        if result.is_err() {
            let next = (index + 1) % self.members.len();
            self.current.store(next, Ordering::Relaxed);
        }
        result
    }

    async fn header(&self, client: &PdClient) -> anyhow::Result<RequestHeader> {
        if self.cluster_id.load(Ordering::Relaxed) == 0 {
            let request = GetMembersRequest::default();
            let members = client.get_members_async_opt(&request, option())?.await?;
            let cluster_id = members.get_header().get_cluster_id();
            self.cluster_id.store(cluster_id, Ordering::Relaxed);
        }

        let mut header = RequestHeader::default();
        header.set_cluster_id(self.cluster_id.load(Ordering::Relaxed));
        Ok(header)
    }

    pub(super) async fn timestamp(&self) -> anyhow::Result<u64> {
        self.last_timestamp_of(1).await
    }

    /// Allocates `count` consecutive timestamps, and returns the highest.
    pub(super) async fn last_timestamp_of(&self, count: u32) -> anyhow::Result<u64> {
        self.attempt(async |client, header| {
            let mut request = TsoRequest::default();
            request.set_header(header);
            request.set_count(count);

            let (mut requests, mut responses) = client.tso_opt(option())?;
            requests.send((request, WriteFlags::default())).await?;
            let response = responses.try_next().await?;
            let response = response.context("PD has closed the TSO stream")?;
            check(response.get_header())?;

            let timestamp = response.get_timestamp();
            Ok(((timestamp.physical << LOGICAL_BITS) + timestamp.logical) as u64)
        })
        .await
    }

    /// Returns all regions, in key order.
    pub(super) async fn routes(&self) -> anyhow::Result<Vec<Route>> {
        self.attempt(async |client, header| {
            let mut request = ScanRegionsRequest::default();
            request.set_header(header);
            let mut response = client.scan_regions_async_opt(&request, option())?.await?;
            check(response.get_header())?;

            let regions = response.take_regions().into_iter();
            let routes = regions.map(|mut region| Route {
                region: region.take_region(),
                leader: region.take_leader(),
            });
            Ok(routes.collect())
        })
        .await
    }

    /// Returns the address of each store that is not a tombstone, by store id.
    pub(super) async fn stores(&self) -> anyhow::Result<BTreeMap<u64, String>> {
        self.attempt(async |client, header| {
            let mut request = GetAllStoresRequest::default();
            request.set_header(header);
            request.set_exclude_tombstone_stores(true);
            let mut response = client.get_all_stores_async_opt(&request, option())?.await?;
            check(response.get_header())?;

            let stores = response.take_stores().into_iter();
            Ok(stores.map(|store| (store.id, store.address)).collect())
        })
        .await
    }

    /// Lets PD's GC worker advance up to `ts`.
    pub(super) async fn set_barrier(&self, ts: u64) -> anyhow::Result<()> {
        self.attempt(async |client, header| {
            let mut request = UpdateServiceGCSafePointRequest::default();
            request.set_header(header);
            request.set_service_id(BARRIER_ID.into());
            request.set_TTL(BARRIER_TTL.as_secs() as i64);
            request.set_safe_point(ts);

            let call = client.update_service_gc_safe_point_async_opt(&request, option())?;
            let response = call.await?;
            check(response.get_header())?;
            ensure!(response.min_safe_point <= ts, "GC has passed the barrier");
            Ok(())
        })
        .await
    }

    /// Deletes the barriers at or below `ts` that stores have set for backups, or that a backup or
    /// a watch has failed to release. They would outlast the run.
    pub(super) async fn delete_backup_barriers(&self, ts: u64) -> anyhow::Result<()> {
        let listing = self.http("GET", SAFE_POINTS_PATH, "").await?;
        let listing: serde_json::Value = serde_json::from_str(&listing)?;
        let barriers = listing["service_gc_safe_points"].as_array();

        // A barrier that is in two scopes is listed twice.
        let mut ids = BTreeSet::new();
        for barrier in barriers.context("PD lists no barriers")? {
            let id = barrier["service_id"].as_str().unwrap_or_default();
            let is_left_over = ["backup-", "export-", "undo-", "watch-", "pause"]
                .iter()
                .any(|part| id.contains(part));

            if is_left_over && barrier["safe_point"].as_u64() <= Some(ts) {
                ids.insert(id);
            }
        }

        for id in ids {
            let path = format!("{SAFE_POINTS_PATH}/{id}");
            self.http("DELETE", &path, "").await?;
        }
        Ok(())
    }

    /// Advances the GC safe point to `ts`. PD's own GC worker never runs again afterwards.
    pub(super) async fn set_gc_safe_point(&self, ts: u64) -> anyhow::Result<()> {
        self.attempt(async |client, header| {
            let mut request = UpdateGCSafePointRequest::default();
            request.set_header(header);
            request.set_safe_point(ts);
            let response = client
                .update_gc_safe_point_async_opt(&request, option())?
                .await?;
            check(response.get_header())?;
            ensure!(response.new_safe_point >= ts, "a barrier holds GC back");
            Ok(())
        })
        .await
    }

    pub(super) async fn gc_safe_point(&self) -> anyhow::Result<u64> {
        self.attempt(async |client, header| {
            let mut request = GetGCSafePointRequest::default();
            request.set_header(header);
            let response = client
                .get_gc_safe_point_async_opt(&request, option())?
                .await?;
            check(response.get_header())?;
            Ok(response.safe_point)
        })
        .await
    }

    /// Overwrites one of PD's stored documents, as `etcdctl` would.
    pub(super) async fn set_document(&self, name: &str, text: &str) -> anyhow::Result<()> {
        let etcd = &self.etcd[self.current.load(Ordering::Relaxed)];
        let cluster_id = self.cluster_id.load(Ordering::Relaxed);
        let key = format!("/pd/{cluster_id}/{name}").into_bytes();

        let mut request = PutRequest::default();
        request.set_key(key);
        request.set_value(text.into());

        etcd.put_async_opt(&request, option())?.await?;
        Ok(())
    }

    /// Asks PD to start an operator. Returns whether it has.
    pub(super) async fn add_operator(&self, operator: &serde_json::Value) -> bool {
        let body = operator.to_string();
        self.http("POST", "/pd/api/v1/operators", &body)
            .await
            .is_ok()
    }

    /// Sends a request to the HTTP API of the current member, and returns the body of its response.
    async fn http(&self, method: &str, path: &str, body: &str) -> anyhow::Result<String> {
        let address = self.current_address();
        let request = self
            .identity
            .request(address, method, path, &[], body.as_bytes());
        let response = timeout(TIMEOUT, request).await??;

        ensure!(response.status == 200, "{path}: {}", response.body);
        Ok(response.body)
    }
}
