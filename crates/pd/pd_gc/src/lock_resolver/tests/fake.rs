//! In-memory stores: the exact rules of locks and write records, regions that split and move, and a
//! network that loses requests and responses.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use client::{CallError, PlacementDriver, Request, Response, Transport};
use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use kvproto::errorpb;
use kvproto::kvrpcpb::{
    Action, CheckSecondaryLocksRequest, CheckSecondaryLocksResponse, CheckTxnStatusRequest,
    CheckTxnStatusResponse, Context, LockInfo, Op, PessimisticRollbackRequest,
    PessimisticRollbackResponse, ResolveLockRequest, ResolveLockResponse, ScanLockRequest,
    ScanLockResponse,
};
use kvproto::metapb::{Peer, Region};
use parking_lot::Mutex;
use pd_client::RegionWithLeader;
use runtime::{Rng, Runtime, Timer};
use txn_types::{Key, TimeStamp};

use crate::lock_resolver::Stores;
use crate::lock_resolver::grpc::not_for_gc;

/// A key as region boundaries have it.
pub(crate) fn encoded(key: &[u8]) -> Vec<u8> {
    Key::from_raw(key).into_encoded()
}

/// A timestamp of this millisecond.
pub(crate) fn ts(millis: u64) -> u64 {
    millis << 18
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FakeLock {
    pub(crate) start_ts: u64,
    pub(crate) primary: String,
    pub(crate) ttl: u64,
    pub(crate) pessimistic: bool,
    /// With its keys but the primary, and a commit timestamp, when it may commit asynchronously.
    pub(crate) secondaries: Option<Vec<String>>,
    pub(crate) min_commit_ts: u64,
    pub(crate) for_update_ts: u64,
    pub(crate) shared: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Record {
    Committed(u64),
    RolledBack,
}

#[derive(Clone, Debug)]
struct FakeRegion {
    id: u64,
    start: Vec<u8>,
    end: Vec<u8>,
    version: u64,
    store_id: u64,
}

/// How often things go wrong, in thousandths of the calls.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Faults {
    pub(crate) lost_requests: u64,
    pub(crate) lost_responses: u64,
    pub(crate) region_changes: u64,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) locks: BTreeMap<Vec<u8>, Vec<FakeLock>>,
    pub(crate) records: BTreeMap<(Vec<u8>, u64), Record>,
    pub(crate) now: u64,
    pub(crate) faults: Faults,
    /// A store that does not respond.
    pub(crate) dead_store: Option<u64>,
    /// Responses with more locks are rejected as too large.
    pub(crate) locks_max: Option<usize>,
    /// How many were.
    too_large: usize,
    /// This many resolve requests are acknowledged without effect.
    pub(crate) idle_responses: usize,
    /// This many scans fail because a lock is being written.
    pub(crate) in_flight: usize,
    pub(crate) calls: HashMap<&'static str, usize>,
    pub(crate) runs_ended: usize,
    regions: Vec<FakeRegion>,
    /// The regions as PD knows them.
    known_to_pd: Vec<FakeRegion>,
    next_id: u64,
}

pub(crate) struct FakeStores {
    pub(crate) state: Mutex<State>,
    timer: Timer,
    rng: Rng,
}

impl FakeStores {
    /// One region over all keys, without a lock.
    pub(crate) fn new(runtime: &Runtime) -> FakeStores {
        let region = FakeRegion {
            id: 2,
            start: Vec::new(),
            end: Vec::new(),
            version: 1,
            store_id: 1,
        };
        FakeStores {
            state: Mutex::new(State {
                now: ts(200_000),
                regions: vec![region.clone()],
                known_to_pd: vec![region],
                next_id: 10,
                ..State::default()
            }),
            timer: runtime.timer.clone(),
            rng: runtime.rng.fork(),
        }
    }

    /// Splits at these keys; PD knows the new regions.
    pub(crate) fn split(&self, keys: &[&[u8]]) {
        let mut state = self.state.lock();
        for key in keys {
            state.split_at(key.to_vec());
        }
        state.known_to_pd = state.regions.clone();
    }

    /// Makes PD forget the region that starts at this key.
    pub(crate) fn forget_region(&self, start: &[u8]) {
        let mut state = self.state.lock();
        state.known_to_pd.retain(|region| region.start != start);
    }

    async fn deliver(&self, store_id: u64, mut request: Request) -> Result<Response, CallError> {
        let delay = Duration::from_micros(self.rng.below(3_000));
        self.timer.sleep(delay).await;

        let mut state = self.state.lock();
        *state.calls.entry(name_of(&request)).or_default() += 1;
        state.now += 1;

        let faults = state.faults;
        if self.rng.chance(faults.region_changes, 1_000) {
            state.change_regions(&self.rng);
        }

        let lost = Err(CallError::NoResponse("lost".to_owned()));
        if state.dead_store == Some(store_id) || self.rng.chance(faults.lost_requests, 1_000) {
            return lost;
        }

        let response = match state.region_of(store_id, request.context_mut()) {
            Ok(region) => serve(&mut state, &region, &request),
            Err(error) => rejection(*error),
        };

        match self.rng.chance(faults.lost_responses, 1_000) {
            true => lost,
            false => Ok(response),
        }
    }
}

impl State {
    pub(crate) fn lock(&mut self, key: &str, lock: FakeLock) {
        let all = self.locks.entry(key.as_bytes().to_vec()).or_default();
        assert!(all.iter().all(|other| other.shared && lock.shared));
        all.push(lock);
    }

    pub(crate) fn record(&mut self, key: &str, start_ts: u64, record: Record) {
        self.decide(key.as_bytes(), start_ts, record);
    }

    pub(crate) fn outcome(&self, key: &str, start_ts: u64) -> Option<Record> {
        let entry = (key.as_bytes().to_vec(), start_ts);
        self.records.get(&entry).copied()
    }

    /// A final status never changes.
    fn decide(&mut self, key: &[u8], start_ts: u64, record: Record) {
        let old = self.records.insert((key.to_vec(), start_ts), record);
        assert!(old.is_none_or(|old| old == record), "{old:?}, {record:?}");
    }

    fn own(&self, key: &[u8], start_ts: u64) -> Option<FakeLock> {
        let all = self.locks.get(key)?;
        all.iter().find(|lock| lock.start_ts == start_ts).cloned()
    }

    fn unlock(&mut self, key: &[u8], start_ts: u64) {
        if let Some(all) = self.locks.get_mut(key) {
            all.retain(|lock| lock.start_ts != start_ts);
            if all.is_empty() {
                self.locks.remove(key);
            }
        }
    }

    fn split_at(&mut self, key: Vec<u8>) {
        let inside = |region: &FakeRegion| region.contains(&key) && region.start != key;
        let Some(at) = self.regions.iter().position(inside) else {
            return;
        };
        self.next_id += 1;
        let mut left = self.regions[at].clone();
        self.regions[at].version += 1;
        left.version += 1;
        left.id = self.next_id;
        left.end = key.clone();
        self.regions[at].start = key;
        self.regions.insert(at, left);
    }

    fn change_regions(&mut self, rng: &Rng) {
        match rng.below(5) {
            0 => self.known_to_pd = self.regions.clone(),
            1 => {
                let key = format!("k{:03}", rng.below(400));
                self.split_at(encoded(key.as_bytes()));
            }
            2 => self.split_at(vec![b'a' + rng.below(26) as u8]),
            3 if self.regions.len() > 1 => {
                let at = rng.below(self.regions.len() as u64 - 1) as usize;
                let gone = self.regions.remove(at);
                let right = &mut self.regions[at];
                right.start = gone.start;
                right.version = right.version.max(gone.version) + 1;
            }
            _ => {
                let at = rng.below(self.regions.len() as u64) as usize;
                self.regions[at].store_id = 1 + rng.below(3);
            }
        }
    }

    /// Returns the region of a request, or the region error for its request context. An error also
    /// refreshes PD's view.
    fn region_of(
        &mut self,
        store_id: u64,
        context: &Context,
    ) -> Result<FakeRegion, Box<errorpb::Error>> {
        let id = context.get_region_id();
        let found = self.regions.iter().find(|region| region.id == id).cloned();
        let mut error = errorpb::Error::default();
        match found {
            None => error.mut_region_not_found().set_region_id(id),
            Some(region) if region.store_id != store_id => {
                error.mut_not_leader().set_region_id(id);
            }
            Some(region) if region.version != context.get_region_epoch().get_version() => {
                error.mut_epoch_not_match();
            }
            Some(region) => return Ok(region),
        }
        self.known_to_pd = self.regions.clone();
        Err(Box::new(error))
    }
}

impl FakeRegion {
    fn route(&self) -> RegionWithLeader {
        let mut leader = Peer::default();
        leader.set_id(self.store_id);
        leader.set_store_id(self.store_id);

        let mut region = Region::default();
        region.set_id(self.id);
        region.set_start_key(self.start.clone());
        region.set_end_key(self.end.clone());
        region.mut_region_epoch().set_version(self.version);
        region.mut_peers().push(leader.clone());

        RegionWithLeader {
            region,
            leader: Some(leader),
        }
    }

    fn contains(&self, encoded_key: &[u8]) -> bool {
        self.start.as_slice() <= encoded_key
            && (self.end.is_empty() || encoded_key < self.end.as_slice())
    }

    fn check(&self, key: &[u8]) {
        let key = encoded(key);
        assert!(self.contains(&key), "{key:?} is not in {self:?}");
    }
}

fn take_one(left: &mut usize) -> bool {
    let some = *left > 0;
    *left = left.saturating_sub(1);
    some
}

/// Returns the `number`th rejection of an oversized response: as a region error, or as text only.
fn too_large(number: usize) -> ScanLockResponse {
    let mut response = ScanLockResponse::default();

    if number.is_multiple_of(2) {
        response.mut_region_error().mut_raft_entry_too_large();
    } else {
        let text = "max read size exceeded, limit: 3: ask for fewer keys";
        response.mut_error().set_abort(text.to_owned());
    }
    response
}

fn info(key: &[u8], lock: &FakeLock) -> LockInfo {
    let mut info = LockInfo::default();
    info.set_key(key.to_vec());
    info.set_primary_lock(lock.primary.as_bytes().to_vec());
    info.set_lock_version(lock.start_ts);
    info.set_lock_ttl(lock.ttl);
    info.set_min_commit_ts(lock.min_commit_ts);
    info.set_lock_for_update_ts(lock.for_update_ts);
    info.set_lock_type(match (lock.pessimistic, lock.shared) {
        (true, false) => Op::PessimisticLock,
        (true, true) => Op::SharedPessimisticLock,
        (false, true) => Op::SharedLock,
        (false, false) => Op::Put,
    });
    if let Some(secondaries) = &lock.secondaries {
        info.set_use_async_commit(true);
        let keys = secondaries.iter().map(|key| key.as_bytes().to_vec());
        info.set_secondaries(keys.collect());
    }
    info
}

fn scan(state: &State, region: &FakeRegion, request: &ScanLockRequest) -> ScanLockResponse {
    let mut found = Vec::new();
    let mut count = 0;
    for (key, locks) in &state.locks {
        let inside = region.contains(&encoded(key));
        let is_requested = request.get_start_key() <= key.as_slice()
            && (request.get_end_key().is_empty() || key.as_slice() < request.get_end_key());
        let old = |lock: &&FakeLock| lock.start_ts <= request.get_max_version();
        let mut all: Vec<LockInfo> = locks
            .iter()
            .filter(old)
            .map(|lock| info(key, lock))
            .collect();
        if !inside || !is_requested || all.is_empty() {
            continue;
        }
        count += all.len();
        if locks[0].shared {
            let mut container = LockInfo::default();
            container.set_key(key.clone());
            container.set_lock_type(Op::SharedLock);
            container.set_shared_lock_infos(all.into());
            all = vec![container];
        }
        found.extend(all);
        if count >= request.get_limit() as usize {
            break;
        }
    }
    let mut response = ScanLockResponse::default();
    response.set_locks(found.into());
    response
}

fn check_txn(state: &mut State, request: &CheckTxnStatusRequest) -> CheckTxnStatusResponse {
    assert_eq!(
        request.get_caller_start_ts(),
        0,
        "min_commit_ts is not pushed"
    );
    let at_the_end = request.get_current_ts() == u64::MAX;
    assert!(
        at_the_end || request.get_current_ts() <= state.now,
        "a time that was"
    );
    let (key, start_ts) = (request.get_primary_key().to_vec(), request.get_lock_ts());
    let mut response = CheckTxnStatusResponse::default();
    let resolving = request.get_resolving_pessimistic_lock();
    if let Some(lock) = state.own(&key, start_ts) {
        let is_stale = lock.primary.as_bytes() != key.as_slice();
        let expires_at = (start_ts >> 18).saturating_add(lock.ttl);
        let expired = at_the_end || expires_at < request.get_current_ts() >> 18;
        let is_async = lock.secondaries.is_some() && !request.get_force_sync_commit();
        if is_stale && !resolving && lock.pessimistic {
            state.unlock(&key, start_ts);
        } else if is_stale || lock.shared {
            let mismatch = response.mut_error().mut_primary_mismatch();
            mismatch.set_lock_info(info(&key, &lock));
            return response;
        } else if is_async || !expired {
            response.set_lock_ttl(lock.ttl);
            response.set_lock_info(info(&key, &lock));
            return response;
        } else {
            state.unlock(&key, start_ts);
            response.set_action(if lock.pessimistic && resolving {
                Action::TTLExpirePessimisticRollback
            } else {
                state.decide(&key, start_ts, Record::RolledBack);
                Action::TTLExpireRollback
            });
            return response;
        }
    }
    match state.records.get(&(key.clone(), start_ts)) {
        Some(Record::Committed(at)) => response.set_commit_version(*at),
        Some(Record::RolledBack) => {}
        None if !request.get_rollback_if_not_exist() => {
            response
                .mut_error()
                .mut_txn_not_found()
                .set_start_ts(start_ts);
        }
        None if resolving => response.set_action(Action::LockNotExistDoNothing),
        None => {
            state.decide(&key, start_ts, Record::RolledBack);
            response.set_action(Action::LockNotExistRollback);
        }
    }
    response
}

fn check_secondaries(
    state: &mut State,
    region: &FakeRegion,
    request: &CheckSecondaryLocksRequest,
) -> CheckSecondaryLocksResponse {
    let start_ts = request.get_start_version();
    let mut response = CheckSecondaryLocksResponse::default();
    for key in request.get_keys() {
        region.check(key);
        match state.own(key, start_ts) {
            Some(lock) if !lock.pessimistic => response.mut_locks().push(info(key, &lock)),
            _ => {
                state.unlock(key, start_ts);
                response.clear_locks();
                match state.records.get(&(key.clone(), start_ts)) {
                    Some(Record::Committed(at)) => response.set_commit_ts(*at),
                    Some(Record::RolledBack) => {}
                    None => state.decide(key, start_ts, Record::RolledBack),
                }
                return response;
            }
        }
    }
    response
}

fn resolve(
    state: &mut State,
    region: &FakeRegion,
    request: &ResolveLockRequest,
) -> ResolveLockResponse {
    let (start_ts, commit_ts) = (request.get_start_version(), request.get_commit_version());
    assert!(commit_ts == 0 || commit_ts > start_ts);
    let mut response = ResolveLockResponse::default();
    for key in request.get_keys() {
        region.check(key);
        let lock = state.own(key, start_ts);
        let record = state.records.get(&(key.clone(), start_ts)).copied();
        match (lock, record) {
            (Some(lock), _) if lock.min_commit_ts > commit_ts && commit_ts > 0 => {
                response.mut_error().mut_commit_ts_expired();
                return response;
            }
            (Some(lock), _) => {
                state.unlock(key, start_ts);
                if commit_ts == 0 {
                    state.decide(key, start_ts, Record::RolledBack);
                } else if !lock.pessimistic {
                    state.decide(key, start_ts, Record::Committed(commit_ts));
                }
            }
            (None, Some(Record::Committed(_))) if commit_ts > 0 => {}
            (None, Some(Record::RolledBack)) if commit_ts == 0 => {}
            (None, None) if commit_ts == 0 => state.decide(key, start_ts, Record::RolledBack),
            _ => {
                response.mut_error().mut_txn_lock_not_found();
                return response;
            }
        }
    }
    response
}

fn scan_with_faults(
    state: &mut State,
    region: &FakeRegion,
    request: &ScanLockRequest,
) -> ScanLockResponse {
    region.check(request.get_start_key());

    if take_one(&mut state.in_flight) {
        let mut response = ScanLockResponse::default();
        response.mut_error().mut_locked();
        return response;
    }

    let found = scan(state, region, request);
    if state.locks_max.is_some_and(|max| found.locks.len() > max) {
        state.too_large += 1;
        return too_large(state.too_large);
    }
    found
}

fn roll_back_pessimistic(
    state: &mut State,
    region: &FakeRegion,
    request: &PessimisticRollbackRequest,
) -> PessimisticRollbackResponse {
    for key in request.get_keys() {
        region.check(key);

        let lock = state.own(key, request.start_version);
        if lock.is_some_and(|lock| lock.pessimistic && lock.for_update_ts <= request.for_update_ts)
        {
            state.unlock(key, request.start_version);
        }
    }
    PessimisticRollbackResponse::default()
}

/// Returns the name under which a request is counted.
fn name_of(request: &Request) -> &'static str {
    match request {
        Request::ScanLock(_) => "scan",
        Request::CheckTxnStatus(_) => "check_txn",
        Request::CheckSecondaryLocks(_) => "check_secondaries",
        Request::ResolveLock(_) => "resolve",
        _ => "other",
    }
}

fn serve(state: &mut State, region: &FakeRegion, request: &Request) -> Response {
    match request {
        Request::ScanLock(request) => Response::ScanLock(scan_with_faults(state, region, request)),
        Request::CheckTxnStatus(request) => {
            region.check(request.get_primary_key());
            Response::CheckTxnStatus(check_txn(state, request))
        }
        Request::CheckSecondaryLocks(request) => {
            Response::CheckSecondaryLocks(check_secondaries(state, region, request))
        }
        Request::ResolveLock(_) if take_one(&mut state.idle_responses) => {
            Response::ResolveLock(ResolveLockResponse::default())
        }
        Request::ResolveLock(request) => Response::ResolveLock(resolve(state, region, request)),
        Request::PessimisticRollback(request) => {
            Response::PessimisticRollback(roll_back_pessimistic(state, region, request))
        }
        request => panic!("GC has sent {request:?}"),
    }
}

/// The client reads a region error before it looks at the type of a response, so one type serves
/// for all requests.
fn rejection(error: errorpb::Error) -> Response {
    let mut response = ScanLockResponse::default();
    response.set_region_error(error);
    Response::ScanLock(response)
}

impl PlacementDriver for FakeStores {
    fn timestamp(&self) -> BoxFuture<'_, Result<TimeStamp, CallError>> {
        let mut state = self.state.lock();
        state.now += 1;
        ready(Ok(TimeStamp::new(state.now))).boxed()
    }

    fn region(&self, key: Vec<u8>) -> BoxFuture<'_, Result<RegionWithLeader, CallError>> {
        let state = self.state.lock();
        let contains_key = |region: &&FakeRegion| region.contains(&key);

        let route = match state.known_to_pd.iter().find(contains_key) {
            Some(region) => Ok(region.route()),
            None => Err(CallError::NotSent("a hole".to_owned())),
        };
        ready(route).boxed()
    }

    fn previous_region(&self, _: Vec<u8>) -> BoxFuture<'_, Result<RegionWithLeader, CallError>> {
        not_for_gc()
    }

    fn gc_safe_point(&self, _: Option<u32>) -> BoxFuture<'_, Result<TimeStamp, CallError>> {
        not_for_gc()
    }
}

impl Transport for FakeStores {
    fn call(&self, store_id: u64, request: Request) -> BoxFuture<'_, Result<Response, CallError>> {
        self.deliver(store_id, request).boxed()
    }

    fn disconnect(&self, _: u64) {}
}

impl Stores for FakeStores {
    fn run_ended(&self) {
        self.state.lock().runs_ended += 1;
    }
}
