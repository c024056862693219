//! The client as a tool uses it that sends RPCs of its own, such as `Backup`: it lends its region
//! cache, its lock resolver and its connection to PD. Keys are request keys, of any keyspace.

use std::sync::Arc;
use std::time::Duration;

use grpcio::{Channel, Environment};
use kvproto::keyspacepb::{KeyspaceMeta, KeyspaceState};
use kvproto::kvrpcpb::{Context, LockInfo, Op, ScanLockRequest};
use kvproto::metapb::{Peer, Region};
use pd_client::{PdClient as _, RpcClient, may_have_tikv_store};
use runtime::Runtime;
use security::{Dial, Recipient, Security};
use txn_types::{KeyRange, TimeStamp};

use crate::grpc::{KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT};
use crate::lock_collector::LockCollector;
use crate::lock_resolver::{Remaining, holders_of};
use crate::region_cache::Route;
use crate::router::{Router, Sent};
use crate::{Client, Config, Error, Result, grpc};

/// The most locks that one call of [`ToolClient::resolve_from`] scans.
const LOCK_PAGE_LIMIT: u32 = 1024;

/// How the keys of a request compare with region boundaries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyForm {
    /// Boundaries are these keys in memcomparable encoding.
    Encoded,
    /// Boundaries are these keys as they are: raw keys under API V1.
    Plain,
}

/// A region, and the peer that is presumed to lead it.
pub struct Located {
    route: Arc<Route>,
    keys: KeyRange,
}

impl Located {
    /// Returns the region.
    #[must_use]
    pub fn region(&self) -> &Region {
        &self.route.region
    }

    /// Returns the presumed leader.
    #[must_use]
    pub fn leader(&self) -> &Peer {
        &self.route.leader
    }

    /// Returns the keys that are in the region, of the range by whose start it was located.
    #[must_use]
    pub fn keys(&self) -> &KeyRange {
        &self.keys
    }

    /// Returns the context of a request to the leader.
    #[must_use]
    pub fn context(&self) -> Context {
        let mut context = Context::default();
        context.set_region_id(self.region().get_id());
        context.set_region_epoch(self.region().get_region_epoch().clone());
        context.set_peer(self.leader().clone());
        context
    }
}

/// What has become of a lock that blocked a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resolution {
    /// Its transaction has ended, and the lock is gone.
    Released,
    /// Its transaction will commit above the read, which may ignore its locks.
    Pushed,
    /// The caller must wait.
    Alive,
}

/// A connection to a cluster that is confined to no keyspace.
pub struct ToolClient {
    pub(crate) client: Client,
    pub(crate) pd: RpcClient,
    pub(crate) env: Arc<Environment>,
    pub(crate) security: Security,
    pub(crate) config: Config,
}

impl ToolClient {
    /// Connects like [`Client::connect_with`]. The keyspace of `config` need not exist.
    pub async fn connect(config: Config) -> Result<ToolClient> {
        config.validate()?;
        grpc::connect_tool(config).await
    }

    /// Starts a client that shares a server's connection to PD and its gRPC threads.
    ///
    /// A gRPC thread of its own would poll the server's sockets too, and then have to wake the
    /// server's threads. A connection of its own would double the probes of the PD leader.
    pub fn within_server(
        pd: RpcClient,
        env: Arc<Environment>,
        security: Security,
        timeout: Duration,
    ) -> Result<ToolClient> {
        let config = Config::new("").timeout(timeout);

        grpc::within_server(config, pd, env, security)
    }

    /// Returns the name of the keyspace in the configuration.
    #[must_use]
    pub fn keyspace_name(&self) -> Option<&str> {
        self.config.keyspace.as_deref()
    }

    /// Returns the timeout in the configuration.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.config.timeout
    }

    /// Returns the client's clock, timers and threads.
    #[must_use]
    pub fn runtime(&self) -> &Runtime {
        self.client.router().runtime()
    }

    /// Returns the connection to PD.
    #[must_use]
    pub fn pd(&self) -> &RpcClient {
        &self.pd
    }

    /// Returns a client for a keyspace, or for the keys outside of any.
    #[must_use]
    pub fn in_keyspace(&self, keyspace_id: Option<u32>) -> Client {
        self.client.in_keyspace(keyspace_id)
    }

    /// Returns the id of a keyspace. One that does not exist or is disabled is
    /// [`Error::Rejected`](crate::Error::Rejected).
    pub async fn keyspace_id(&self, name: &str) -> Result<u32> {
        grpc::keyspace_id(&self.pd, name).await
    }

    /// Returns the ids of all enabled keyspaces.
    pub async fn enabled_keyspace_ids(&self) -> Result<Vec<u32>> {
        let keyspaces = self.pd.all_keyspaces().await.map_err(pd_is_unavailable)?;

        let enabled = keyspaces
            .iter()
            .filter(|keyspace| keyspace.get_state() == KeyspaceState::ENABLED);
        Ok(enabled.map(KeyspaceMeta::get_id).collect())
    }

    /// Returns whether the cluster may have a TiKV store.
    pub async fn may_have_tikv_store(&self) -> Result<bool> {
        let excludes_tombstones = true;
        let stores = self.pd.get_all_stores(excludes_tombstones).await;

        Ok(may_have_tikv_store(&stores.map_err(pd_is_unavailable)?))
    }

    /// Opens a new connection to the store or the PD member with this id.
    #[must_use]
    pub fn dial(&self, server_id: u64, address: &str) -> Channel {
        let recipient = Recipient::server(self.pd.cluster_id(), server_id);

        Dial::new(self.env.clone(), recipient)
            .keepalive(KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT)
            .open(&self.security, address)
    }

    fn router(&self, form: KeyForm) -> &Router {
        match form {
            KeyForm::Encoded => self.client.router(),
            KeyForm::Plain => self.client.raw_router(),
        }
    }

    /// Returns the region of the first key of `range`, from the cache if it has one.
    pub async fn locate(&self, form: KeyForm, range: &KeyRange) -> Result<Located> {
        let router = self.router(form);
        let route = router.locate(&range.start, &mut router.attempts()).await?;

        Ok(Located {
            keys: router.part_in(range, &route),
            route,
        })
    }

    /// Drops a region from the cache, because a request to it has failed.
    pub fn invalidate(&self, located: &Located) {
        let cluster = self.client.router().cluster();
        cluster.regions.invalidate(&located.route);
    }

    /// Records the leader that a store has named.
    pub fn set_leader(&self, located: &Located, leader: &Peer) {
        let cluster = self.client.router().cluster();
        cluster.regions.set_leader(&located.route, leader);
    }

    /// Resolves `lock` as a read at `read_ts` does, and with it a page of the locks that follow it
    /// in its region and keyspace, up to `end`.
    ///
    /// A request such as `Backup` reports only the first lock that it meets. One request for each
    /// lock of a crashed client would take minutes.
    pub async fn resolve_from(
        &self,
        keyspace_id: Option<u32>,
        lock: LockInfo,
        end: &[u8],
        read_ts: TimeStamp,
    ) -> Result<Remaining> {
        let client = self.in_keyspace(keyspace_id);
        let unread = KeyRange::new(&lock.key, end);

        let mut locks = blocking_locks(client.router(), &unread, read_ts).await?;
        locks.push(lock);

        client.resolver().resolve(locks, Some(read_ts)).await
    }

    /// Releases those of `locks` whose transactions have ended or expired.
    pub async fn resolve(&self, locks: Vec<LockInfo>) -> Result<Remaining> {
        self.client.resolver().resolve(locks, None).await
    }

    /// Returns a lock of the transaction `start_ts` in `range`, among those that name `primary`.
    pub async fn find_lock(
        &self,
        range: &KeyRange,
        start_ts: TimeStamp,
        primary: &[u8],
    ) -> Result<Option<LockInfo>> {
        let cluster = self.client.router().cluster();
        let mut collector = LockCollector::new(
            &cluster.runtime,
            cluster.pd.clone(),
            cluster.stores.clone(),
            LOCK_PAGE_LIMIT,
        );

        let is_wanted = |lock: &LockInfo| {
            lock.lock_version == start_ts.into_inner()
                && lock.primary_lock == primary
                && range.contains(&lock.key)
        };

        let mut start = range.start.clone();
        loop {
            let page = collector.scan(&start, start_ts).await?;
            if let Some(lock) = page.locks.into_iter().flat_map(holders_of).find(is_wanted) {
                return Ok(Some(lock));
            }

            start = page.next_page.unwrap_or(page.next_region);
            if start.is_empty() || !range.ends_after(&start) {
                return Ok(None);
            }
        }
    }
}

fn pd_is_unavailable(error: pd_client::Error) -> Error {
    Error::Unavailable(format!("PD: {error}"))
}

/// Returns the first locks in `range` that block a read at `read_ts`, from the region of its start.
/// It makes one attempt, and returns no locks if that fails: the read will meet them again.
pub(crate) async fn blocking_locks(
    router: &Router,
    range: &KeyRange,
    read_ts: TimeStamp,
) -> Result<Vec<LockInfo>> {
    let Some(range) = range.intersection(&router.keyspace().whole_range()) else {
        return Ok(Vec::new());
    };

    let mut attempts = router.attempts();
    let route = router.locate(&range.start, &mut attempts).await?;
    let part = router.part_in(&range, &route);

    let mut request = ScanLockRequest::default();
    request.set_max_version(read_ts.into_inner());
    request.set_start_key(part.start);
    request.set_end_key(part.end);
    request.set_limit(LOCK_PAGE_LIMIT);

    let mut locks = match router.send(&route, request, &mut attempts).await? {
        Sent::Served(response) => response.locks.into_vec(),
        Sent::Retry | Sent::TooLarge(_) => Vec::new(),
    };

    // Other locks announce no new value, so a read ignores them.
    locks.retain(|lock| matches!(lock.get_lock_type(), Op::Put | Op::Del));
    Ok(locks)
}

impl Client {
    /// Resolves a lock that a request of the caller's own has met. A reader passes its timestamp.
    pub async fn resolve_lock(
        &self,
        lock: LockInfo,
        read_ts: Option<TimeStamp>,
    ) -> Result<Resolution> {
        let remaining = self.resolver().resolve(vec![lock], read_ts).await?;

        Ok(if !remaining.alive.is_empty() {
            Resolution::Alive
        } else if !remaining.pushed.is_empty() {
            Resolution::Pushed
        } else {
            Resolution::Released
        })
    }
}
