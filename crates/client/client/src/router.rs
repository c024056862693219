//! Sends a request to the right replica of a region, and repairs the route when that fails.
//!
//! This is the only place that reacts to region errors and lost responses. It knows nothing of
//! locks or transactions. Keys are request keys; see [`crate::keyspace`].

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Either, select};
use kvproto::errorpb;
use kvproto::metapb::Peer;
use pd_client::RegionWithLeader;
use runtime::{Backoff, Runtime};
use txn_types::{KeyRange, TimeStamp};

use crate::attempts::{Attempts, Resend};
use crate::keyspace::Keyspace;
use crate::message::{Request, Response, Rpc};
use crate::region_cache::{RegionCache, Route};
use crate::region_lookups::RegionLookups;
use crate::safe_point::SafePointLookups;
use crate::transport::{CallError, GcBarrier, PlacementDriver, StoreKind, Transport};
use crate::{Error, ReadFrom, Result};

/// A store that hangs ends no call. Once a response is overdue by this time, the router asks PD
/// whether another store has taken over.
const OVERDUE_AFTER: Duration = Duration::from_millis(500);

/// The router repeats that question at each multiple of this time on its clock. So all overdue
/// requests of a region ask together, and share one lookup.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// While a region has no reachable leader, the router tries its peers in turn, which works without
/// PD. After this many failures it asks PD, because the region may have other peers by now.
const FAILURES_PER_LOOKUP: u32 = 4;

/// What the routers of one client share.
pub(crate) struct Cluster {
    pub(crate) runtime: Runtime,
    pub(crate) pd: Arc<dyn PlacementDriver>,
    pub(crate) stores: Arc<dyn Transport>,
    pub(crate) regions: RegionCache,
    pub(crate) lookups: RegionLookups,
    pub(crate) timeout: Duration,
    pub(crate) backoff: Backoff,
}

impl Cluster {
    pub(crate) fn new(
        runtime: &Runtime,
        pd: Arc<dyn PlacementDriver>,
        stores: Arc<dyn Transport>,
        timeout: Duration,
        backoff: Backoff,
    ) -> Arc<Cluster> {
        Arc::new(Cluster {
            runtime: runtime.clone(),
            lookups: RegionLookups::new(runtime, pd.clone(), timeout),
            pd,
            stores,
            regions: RegionCache::default(),
            timeout,
            backoff,
        })
    }
}

/// The result of one attempt.
pub(crate) enum Sent<T> {
    Served(T),
    /// The attempt has failed and its backoff is over. The caller locates its keys again.
    Retry,
    /// A request for fewer keys may succeed. The text is the store's error.
    TooLarge(String),
}

impl<T> Sent<T> {
    pub(crate) fn map<U>(self, convert: impl FnOnce(T) -> U) -> Sent<U> {
        match self {
            Sent::Served(response) => Sent::Served(convert(response)),
            Sent::Retry => Sent::Retry,
            Sent::TooLarge(reason) => Sent::TooLarge(reason),
        }
    }
}

/// Routes the requests of one API in one keyspace.
pub(crate) struct Router {
    cluster: Arc<Cluster>,
    keyspace: Keyspace,
    safe_points: SafePointLookups,
}

impl Router {
    pub(crate) fn new(cluster: Arc<Cluster>, keyspace: Keyspace) -> Router {
        Router {
            safe_points: SafePointLookups::new(cluster.clone(), keyspace.id()),
            cluster,
            keyspace,
        }
    }

    pub(crate) fn cluster(&self) -> &Arc<Cluster> {
        &self.cluster
    }

    pub(crate) fn runtime(&self) -> &Runtime {
        &self.cluster.runtime
    }

    pub(crate) fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// Starts the timeout of a call.
    pub(crate) fn attempts(&self) -> Attempts<'_> {
        let cluster = &self.cluster;
        Attempts::new(&cluster.runtime, cluster.timeout, cluster.backoff)
    }

    pub(crate) async fn timestamp(&self) -> Result<TimeStamp> {
        let request = || self.cluster.pd.timestamp();
        self.ask_pd(&mut self.attempts(), request).await
    }

    pub(crate) async fn gc_safe_point(&self) -> Result<TimeStamp> {
        let request = || self.cluster.pd.gc_safe_point(self.keyspace.id());
        self.ask_pd(&mut self.attempts(), request).await
    }

    /// Returns whether a range deletion, an ingest or a recovery may have changed a request key
    /// after `ts`.
    pub(crate) async fn has_gap_since(&self, key: &[u8], ts: TimeStamp) -> Result<bool> {
        let request = || self.cluster.pd.has_gap_since(key, ts);
        self.ask_pd(&mut self.attempts(), request).await
    }

    /// Fails if GC may have removed versions that a read at `ts` needed. The read has finished.
    async fn check_safe_point(&self, ts: TimeStamp, attempts: &mut Attempts<'_>) -> Result<()> {
        let request = || self.safe_points.fresh().boxed();
        let safe_point = self.ask_pd(attempts, request).await?;

        if ts < safe_point {
            return Err(Error::rejected(format!(
                "timestamp {ts} is below the safe point {safe_point} of garbage collection: \
                 versions that it needs may be gone"
            )));
        }
        Ok(())
    }

    /// See [`PlacementDriver::set_gc_barrier`].
    pub(crate) async fn set_gc_barrier(&self, barrier: &GcBarrier) -> Result<Option<TimeStamp>> {
        let request = || self.cluster.pd.set_gc_barrier(barrier);
        self.ask_pd(&mut self.attempts(), request).await
    }

    pub(crate) async fn ask_pd<'a, T>(
        &self,
        attempts: &mut Attempts<'_>,
        request: impl Fn() -> BoxFuture<'a, Result<T, CallError>>,
    ) -> Result<T> {
        let timer = &self.runtime().timer;

        loop {
            let failure = match timer.timeout(attempts.time_left(), request()).await {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(CallError::Rejected(reason))) => return Err(Error::rejected(reason)),
                Ok(Err(error)) => format!("PD: {error}"),
                Err(_) => "PD does not respond".to_owned(),
            };
            attempts.back_off(Error::Unavailable(failure)).await?;
        }
    }

    /// Returns the region of `key`.
    pub(crate) async fn locate(
        &self,
        key: &[u8],
        attempts: &mut Attempts<'_>,
    ) -> Result<Arc<Route>> {
        let key = self.keyspace.region_key(key);

        loop {
            if let Some(route) = self.cluster.regions.get(&key) {
                return Ok(route);
            }

            let request = || self.cluster.lookups.region(key.clone()).boxed();
            let found = self.ask_pd(attempts, request).await?;
            match self.learn(Arc::unwrap_or_clone(found)) {
                Some(route) if route.contains(&key) => return Ok(route),
                _ => attempts.back_off(no_region()).await?,
            }
        }
    }

    /// Returns the region of the keys just below `end`, which is not empty.
    pub(crate) async fn locate_below(
        &self,
        end: &[u8],
        attempts: &mut Attempts<'_>,
    ) -> Result<Arc<Route>> {
        let mut boundary = self.keyspace.region_key(end);

        loop {
            let route = self.region_below(&boundary, attempts).await?;
            if self.keyspace.first_key_from(route.start()).as_slice() < end {
                return Ok(route);
            }

            // The region has only keys of the other API below `end`.
            boundary = route.start().to_vec();
        }
    }

    async fn region_below(
        &self,
        boundary: &[u8],
        attempts: &mut Attempts<'_>,
    ) -> Result<Arc<Route>> {
        loop {
            if let Some(route) = self.cluster.regions.get_below(boundary) {
                return Ok(route);
            }

            let request = || self.cluster.lookups.region(boundary.to_vec()).boxed();
            let mut found = Arc::unwrap_or_clone(self.ask_pd(attempts, request).await?);
            if found.region.get_start_key() == boundary {
                let request = || self.cluster.pd.previous_region(boundary.to_vec());
                found = self.ask_pd(attempts, request).await?;
            }

            match self.learn(found) {
                Some(route) if route.reaches(boundary) => return Ok(route),
                _ => attempts.back_off(no_region()).await?,
            }
        }
    }

    fn learn(&self, found: RegionWithLeader) -> Option<Arc<Route>> {
        let route = Arc::new(Route::new(found.region, found.leader)?);
        self.cluster.regions.insert(route.clone());
        Some(route)
    }

    /// Returns the part of `range` in a region that was located by one of the range's bounds.
    pub(crate) fn part_in(&self, range: &KeyRange, route: &Route) -> KeyRange {
        let region = KeyRange {
            start: self.keyspace.first_key_from(route.start()),
            end: self.keyspace.first_key_from(route.end()),
        };

        let part = range.intersection(&region);
        part.expect("a located region contains the key that it was located by")
    }

    /// Sends a request to the region of `key` until a store serves it.
    pub(crate) async fn call<R: Rpc>(
        &self,
        key: &[u8],
        attempts: &mut Attempts<'_>,
        request: impl Fn() -> R,
    ) -> Result<R::Response> {
        loop {
            let route = self.locate(key, attempts).await?;

            match self.send(&route, request(), attempts).await? {
                Sent::Served(response) => return Ok(response),
                Sent::Retry => {}
                Sent::TooLarge(reason) => return Err(Error::rejected(reason)),
            }
        }
    }

    /// Makes one attempt.
    pub(crate) async fn send<R: Rpc>(
        &self,
        route: &Arc<Route>,
        request: R,
        attempts: &mut Attempts<'_>,
    ) -> Result<Sent<R::Response>> {
        let sent = self.send_any(route, request.into_request(), attempts);

        match sent.await? {
            Sent::Served(response) => match R::response_of(response) {
                Some(response) => Ok(Sent::Served(response)),
                None => Err(Error::rejected(
                    "a store has sent the response of another RPC",
                )),
            },
            Sent::Retry => Ok(Sent::Retry),
            Sent::TooLarge(reason) => Ok(Sent::TooLarge(reason)),
        }
    }

    async fn send_any(
        &self,
        route: &Arc<Route>,
        mut request: Request,
        attempts: &mut Attempts<'_>,
    ) -> Result<Sent<Response>> {
        let read_from = match attempts.failures() {
            0 => attempts.read_from,
            _ => ReadFrom::Leader,
        };
        let peer = self.choose_peer(route, read_from);
        let store_id = peer.get_store_id();

        let context = request.context_mut();
        context.set_region_id(route.region.get_id());
        context.set_region_epoch(route.region.get_region_epoch().clone());
        context.set_peer(peer.clone());
        context.set_is_retry_request(attempts.failures() > 0);
        context.set_replica_read(read_from == ReadFrom::Follower);
        context.set_stale_read(read_from == ReadFrom::AnyReplicaIfCurrent);
        self.keyspace.mark(context);

        let snapshot_ts = request.snapshot_ts();

        attempts.on_doubt();
        let result = {
            let call = self.cluster.stores.call(store_id, request);
            let given_up = pin!(self.until_given_up(route, store_id, attempts));
            match select(call, given_up).await {
                Either::Left((result, _)) => result,
                Either::Right(((), _)) => Err(CallError::NoResponse("no response".to_owned())),
            }
        };

        let store_kind = self.cluster.stores.store_kind(store_id);
        let is_in_doubt = leaves_doubt(&result, attempts.resend, store_kind);
        if !is_in_doubt {
            attempts.on_known_result();
        }

        let failure = match result {
            Ok(mut response) => match response.take_region_error() {
                None => {
                    if let Some(ts) = snapshot_ts
                        && store_kind == StoreKind::Tikv
                    {
                        // The box keeps the future of every other request small.
                        Box::pin(self.check_safe_point(ts, attempts)).await?;
                    }
                    return Ok(Sent::Served(response));
                }
                Some(error) if error.has_raft_entry_too_large() => {
                    return Ok(Sent::TooLarge(error.message));
                }
                Some(error) => Failure::Region(Box::new(error)),
            },
            Err(CallError::Rejected(reason)) => return Err(Error::rejected(reason)),
            Err(error) => Failure::Call(error),
        };

        // A follower's failure says nothing about the route to the leader.
        if peer.get_id() == route.leader.get_id() {
            match &failure {
                Failure::Region(error) => self.repair_route(route, error, attempts),
                Failure::Call(_) => self.try_another_peer(route, route.next_peer(), attempts),
            }
        }

        let text = failure.describe(route, store_id);
        if is_in_doubt && attempts.resend == Resend::UnlessInDoubt {
            return Err(Error::Undetermined(text));
        }

        let backoff =
            attempts.back_off_at_least(failure.requested_pause(), Error::Unavailable(text));
        backoff.await?;
        Ok(Sent::Retry)
    }

    fn choose_peer<'a>(&self, route: &'a Route, read_from: ReadFrom) -> &'a Peer {
        if read_from == ReadFrom::Leader {
            return &route.leader;
        }

        let may_serve = |peer: &&Peer| {
            let is_leader = peer.get_id() == route.leader.get_id();
            !(peer.get_is_witness() || (is_leader && read_from == ReadFrom::Follower))
        };
        let candidates: Vec<&Peer> = route.region.get_peers().iter().filter(may_serve).collect();

        let choice = self.runtime().rng.below(candidates.len() as u64) as usize;
        candidates.get(choice).unwrap_or(&&route.leader)
    }

    /// Returns at the deadline, or once PD names a leader on another store than `store_id`.
    async fn until_given_up(&self, route: &Route, store_id: u64, attempts: &Attempts<'_>) {
        let timer = &self.runtime().timer;

        timer.sleep(attempts.time_left().min(OVERDUE_AFTER)).await;

        loop {
            let pause = self.time_to_leader_check();
            timer.sleep(attempts.time_left().min(pause)).await;

            let time_left = attempts.time_left();
            if time_left.is_zero() {
                return;
            }

            let lookup = self.cluster.lookups.region(route.start().to_vec()).boxed();
            let Ok(Ok(found)) = timer.timeout(time_left, lookup).await else {
                continue;
            };

            // After a split, that leader may be another region's. Giving up a healthy request is
            // harmless only if it can be sent again.
            let is_same_range = found.region.get_end_key() == route.end();
            if !is_same_range && attempts.resend == Resend::UnlessInDoubt {
                continue;
            }

            let leader = found.leader.as_ref();
            if leader.is_some_and(|leader| leader.get_store_id() != store_id) {
                self.learn(Arc::unwrap_or_clone(found));
                return;
            }
        }
    }

    fn time_to_leader_check(&self) -> Duration {
        let interval_nanos = LEADER_CHECK_INTERVAL.as_nanos() as u64;
        let since_last_check = self.runtime().clock.now().as_nanos() % interval_nanos;

        Duration::from_nanos(interval_nanos - since_last_check)
    }

    fn try_another_peer(&self, route: &Arc<Route>, peer: &Peer, attempts: &Attempts<'_>) {
        match (attempts.failures() + 1).is_multiple_of(FAILURES_PER_LOOKUP) {
            true => self.cluster.regions.invalidate(route),
            false => self.cluster.regions.set_leader(route, peer),
        }
    }

    fn repair_route(&self, route: &Arc<Route>, error: &errorpb::Error, attempts: &Attempts<'_>) {
        let regions = &self.cluster.regions;
        let store_id = route.leader.get_store_id();

        if error.has_not_leader() {
            let named_leader = error.get_not_leader().get_leader();
            let peer = match named_leader.get_id() {
                0 => route.next_peer(),
                _ => named_leader,
            };
            self.try_another_peer(route, peer, attempts);
        } else if error.has_epoch_not_match() {
            regions.invalidate(route);

            // After a split, the new regions usually have their leaders on the same store.
            for region in error.get_epoch_not_match().get_current_regions() {
                let mut peers = region.get_peers().iter();
                let leader = peers.find(|peer| peer.get_store_id() == store_id);

                // A store that is behind the cache must not replace what PD has said.
                if region.get_region_epoch().get_version()
                    > route.region.get_region_epoch().get_version()
                {
                    self.learn(RegionWithLeader {
                        region: region.clone(),
                        leader: leader.cloned(),
                    });
                }
            }
        } else if error.has_store_not_match() {
            self.cluster.stores.disconnect(store_id);
            regions.invalidate(route);
        } else if !is_temporary_state_of_leader(error) {
            regions.invalidate(route);
        }
    }
}

/// Returns whether the error comes from the right replica, which cannot serve the request yet.
fn is_temporary_state_of_leader(error: &errorpb::Error) -> bool {
    error.has_server_is_busy()
        || error.has_max_timestamp_not_synced()
        || error.has_read_index_not_ready()
        || error.has_data_is_not_ready()
        || error.has_proposal_in_merging_mode()
        || error.has_disk_full()
        || error.has_FlashbackInProgress()
}

/// Returns whether the error proves that the store has not executed the request. After any other
/// one, such as `stale_command`, the next leader may still commit the proposal.
fn proves_not_executed(error: &errorpb::Error) -> bool {
    is_temporary_state_of_leader(error)
        || error.has_not_leader()
        || error.has_epoch_not_match()
        || error.has_key_not_in_region()
        || error.has_store_not_match()
        || error.has_mismatch_peer_id()
        || error.has_raft_entry_too_large()
        || error.has_region_not_initialized()
        || error.has_RecoveryInProgress()
        || error.has_is_witness()
}

/// Returns whether a store may have executed a request, or may yet, without saying so.
fn leaves_doubt(
    result: &Result<Response, CallError>,
    resend: Resend,
    store_kind: StoreKind,
) -> bool {
    let region_error = match result {
        Ok(response) => response.region_error(),
        Err(CallError::NotSent(_) | CallError::Rejected(_)) => None,
        Err(CallError::NoResponse(_)) => return true,
    };

    match region_error {
        None => false,
        // This project's server sends it only for a stale route. TiKV also does for the proposals
        // of a leader that is removed at that moment. Doubt costs a repeatable request nothing.
        Some(error) if error.has_region_not_found() => {
            store_kind == StoreKind::Tikv || resend == Resend::Always
        }
        Some(error) => !proves_not_executed(error),
    }
}

/// Why an attempt must be repeated.
enum Failure {
    Region(Box<errorpb::Error>),
    Call(CallError),
}

impl Failure {
    fn describe(&self, route: &Route, store_id: u64) -> String {
        let region_id = route.region.get_id();

        match self {
            Failure::Region(error) if error.has_not_leader() => {
                format!("region {region_id} has no leader")
            }
            Failure::Region(error) => format!("region {region_id}: {}", error.get_message()),
            Failure::Call(error) => format!("store {store_id}: {error}"),
        }
    }

    /// Returns the backoff that a busy store has asked for.
    fn requested_pause(&self) -> Duration {
        match self {
            Failure::Region(error) => Duration::from_millis(error.get_server_is_busy().backoff_ms),
            Failure::Call(_) => Duration::ZERO,
        }
    }
}

fn no_region() -> Error {
    Error::Unavailable("PD knows no region for a key".to_owned())
}
