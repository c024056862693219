//! Starts the store liveness heartbeats and connects their results to the store's regions.

use std::sync::Arc;

use engine_traits::KvEngine;
use kv::OnFatal;
use liveness::Liveness;
use raft_log_engine::RaftLog;
use raftstore::Store;
use runtime::{Instant, Runtime, ShutdownTrigger, shutdown_pair};

use crate::commands::{Command, CommandQueue};
use crate::environment::Transport;
use crate::threads::spawn_critical;

/// Starts sending liveness heartbeats on a dedicated thread, if the transport supports them. `now`
/// is the time at which the store was opened.
pub(crate) fn start<E: KvEngine, L: RaftLog>(
    store: &mut Store<E, L>,
    transport: &Arc<dyn Transport>,
    commands: &CommandQueue,
    on_fatal: &OnFatal,
    (now, runtime): (Instant, &Runtime),
) -> raftstore::Result<(Option<Arc<Liveness>>, ShutdownTrigger)> {
    let (stop, stopped) = shutdown_pair();
    let Some((settings, links)) = transport.liveness() else {
        return Ok((None, stop));
    };
    let incarnation = runtime.rng.u64();
    let liveness = Arc::new(Liveness::new(store.store_id(), incarnation, settings));
    let notify = commands.clone();
    liveness.listen(move || _ = notify.submit(Command::Liveness, 0));
    store.enable_liveness(&liveness, now)?;
    let heartbeats = liveness::run(liveness.clone(), links, runtime.clone(), stopped);
    spawn_critical("store-liveness", heartbeats, on_fatal, runtime);
    Ok((Some(liveness), stop))
}
