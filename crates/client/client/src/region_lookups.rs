//! Asks PD for regions on behalf of all calls of a client, with a few RPCs at a time.
//!
//! When a store is slow or a leader changes, thousands of calls want a lookup at once. An RPC for
//! each would cost PD more than their requests cost the stores. An embedded PD also shares its gRPC
//! threads with a store, whose heartbeats would wait behind those RPCs until it lost its leaders.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;
use std::time::Duration;

use futures::channel::oneshot;
use parking_lot::Mutex;
use pd_client::RegionWithLeader;
use runtime::Runtime;

use crate::transport::{CallError, PlacementDriver};

/// The most RPCs in flight. Each worker sends one at a time.
const WORKERS_MAX: usize = 8;

type Found = Result<Arc<RegionWithLeader>, CallError>;
type Caller = oneshot::Sender<Found>;

/// Clones share their lookups.
#[derive(Clone)]
pub(crate) struct RegionLookups {
    runtime: Runtime,
    pd: Arc<dyn PlacementDriver>,
    /// The time limit of one RPC.
    timeout: Duration,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The callers by region key, until a response answers them.
    waiting: BTreeMap<Vec<u8>, Vec<Caller>>,
    /// The keys that no worker has taken, oldest first. Some may have been answered meanwhile.
    queue: VecDeque<Vec<u8>>,
    workers: usize,
}

impl RegionLookups {
    pub(crate) fn new(runtime: &Runtime, pd: Arc<dyn PlacementDriver>, timeout: Duration) -> Self {
        RegionLookups {
            runtime: runtime.clone(),
            pd,
            timeout,
            state: Arc::default(),
        }
    }

    /// Returns the region of a region key, from the next response of PD that covers it.
    pub(crate) async fn region(&self, key: Vec<u8>) -> Found {
        let (caller, found) = oneshot::channel();
        let needs_worker = self.state.lock().add_caller(key, caller);

        // A task of its own, because a caller may stop polling while others wait for its RPC.
        if needs_worker {
            drop(self.runtime.spawner.spawn(self.clone().work()));
        }

        found.await.unwrap_or_else(|_| Err(no_response()))
    }

    async fn work(self) {
        while let Some(key) = self.next_key() {
            let lookup = self.pd.region(key.clone());
            let found = match self.runtime.timer.timeout(self.timeout, lookup).await {
                Ok(result) => result.map(Arc::new),
                Err(_) => Err(no_response()),
            };

            let callers = self.state.lock().take_answered(&key, &found);
            for caller in callers {
                // The caller may be gone by now.
                let _ = caller.send(found.clone());
            }
        }
    }

    /// Returns the oldest key that a caller still waits for. Without one, the worker must end.
    fn next_key(&self) -> Option<Vec<u8>> {
        let mut state = self.state.lock();

        while let Some(key) = state.queue.pop_front() {
            let mut callers = state.waiting.get(&key).into_iter().flatten();
            if callers.any(|caller| !caller.is_canceled()) {
                return Some(key);
            }
            state.waiting.remove(&key);
        }

        state.workers -= 1;
        None
    }
}

impl State {
    /// Returns whether the caller must start a worker, which is then counted already.
    fn add_caller(&mut self, key: Vec<u8>, caller: Caller) -> bool {
        if let Some(callers) = self.waiting.get_mut(&key) {
            callers.push(caller);
            return false;
        }

        self.waiting.insert(key.clone(), vec![caller]);
        self.queue.push_back(key);

        let needs_worker = self.workers < WORKERS_MAX;
        self.workers += usize::from(needs_worker);
        needs_worker
    }

    /// Removes the callers of `key`, and of all other keys in the region that was found for it.
    fn take_answered(&mut self, key: &[u8], found: &Found) -> Vec<Caller> {
        let mut answered = self.waiting.remove(key).unwrap_or_default();
        let Ok(found) = found else {
            return answered;
        };

        let start = found.region.get_start_key();
        let end = found.region.get_end_key();
        let from_start = self.waiting.range::<[u8], _>((Included(start), Unbounded));

        let covered_keys: Vec<Vec<u8>> = from_start
            .map(|(key, _)| key)
            .take_while(|key| end.is_empty() || key.as_slice() < end)
            .cloned()
            .collect();

        for key in covered_keys {
            answered.extend(self.waiting.remove(&key).unwrap_or_default());
        }
        answered
    }
}

fn no_response() -> CallError {
    CallError::NoResponse("no response".to_owned())
}
