//! Starts the store liveness heartbeats and connects their results to the store's regions.

use std::sync::Arc;
use std::time::Duration;

use engine_traits::KvEngine;
use futures::channel::oneshot;
use liveness::{Liveness, STUCK_TIMEOUT, Settings, Transport, Watchdog};
use raft_log_engine::RaftLog;
use raftstore::{Store, TermRenewalHook};
use runtime::{Instant, Shutdown};

use crate::commands::{Command, CommandQueue};
use crate::threads::Threads;

/// The KV engine can stall its writers for seconds while it compacts. Its leaders still replicate
/// and serve reads meanwhile, so they are given up only after this time.
const APPLY_STUCK_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts sending liveness heartbeats on a dedicated thread until `stop`. `now` is the time at
/// which the store was opened.
pub(crate) fn start<E: KvEngine, L: RaftLog>(
    shards: &mut [Store<E, L>],
    heartbeats: (Settings, Arc<dyn Transport>),
    commands: &CommandQueue,
    now: Instant,
    stop: Shutdown,
    threads: &Threads,
) -> raftstore::Result<Arc<Liveness>> {
    let (settings, links) = heartbeats;
    let incarnation = threads.runtime.rng.u64();
    let liveness = Arc::new(Liveness::new(shards[0].store_id(), incarnation, settings));
    let notify = commands.clone();
    liveness.listen(move || notify.broadcast(|| Command::Liveness));

    for store in shards {
        store.enable_liveness(&liveness, now)?;
    }
    let heartbeats = liveness::run(liveness.clone(), links, threads.runtime.clone(), stop);
    threads.spawn("store-liveness", heartbeats);
    Ok(liveness)
}

/// A leader whose quorum lacks liveness needs a new term. A transfer keeps its in-memory locks.
pub(crate) fn renewal_by_transfer(commands: CommandQueue) -> TermRenewalHook {
    Arc::new(move |region_id, peer_id| {
        // After a failure, the leader asks again at its next tick.
        let (responder, _response) = oneshot::channel();

        let transfer = Command::TransferLeader {
            region_id,
            peer_id,
            responder,
        };
        commands.submit(transfer, 0);
    })
}

/// Watches one shard. If it hangs or its disk is full, the store stops its heartbeats, and the
/// other stores soon withdraw their support.
pub(crate) struct Watchdogs {
    /// The event loop and its log writes.
    raft: Arc<Watchdog>,
    apply: Arc<Watchdog>,
}

impl Watchdogs {
    pub(crate) fn new(liveness: &Liveness) -> Self {
        Watchdogs {
            raft: liveness.add_watchdog(STUCK_TIMEOUT),
            apply: liveness.add_watchdog(APPLY_STUCK_TIMEOUT),
        }
    }

    /// Records the progress of `store`, whose event loop is busy since `working` or waits.
    pub(crate) fn update<E: KvEngine, L: RaftLog>(
        &self,
        store: &Store<E, L>,
        working: Option<Instant>,
    ) {
        self.raft.set_busy_since(store.log_busy_since().or(working));
        self.apply.set_busy_since(store.apply_busy_since());
    }
}
