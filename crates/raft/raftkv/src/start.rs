//! Starts a store: opens its shards, and connects their event loops to the workers.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use data_files::DataFiles;
use engine_traits::KvEngine;
use futures::FutureExt as _;
use futures::channel::{mpsc, oneshot};
use kv::OnFatal;
use kv::space::{Destroyer, DiskGate};
use parking_lot::Mutex;
use raft_log_engine::RaftLog;
use raftstore::{Config, Offload, Store, StoreContext};
use runtime::{Priority, Runtime, shutdown_pair};

use crate::destroy_range::delete_all;
use crate::engine::{Inner, RaftEngine};
use crate::environment::{SplitIds, Transport};
use crate::event_loop::{EventLoop, OffloadPolicy, Shared};
use crate::inbox::Inbox;
use crate::observation::Dispatcher;
use crate::options::Options;
use crate::regions::Regions;
use crate::replica_read::MemoryLocks;
use crate::resolved_ts::Resolver;
use crate::results::Results;
use crate::split_check::{SplitCheck, SplitConfig};
use crate::store_liveness::{self, Watchdogs};
use crate::threads::{Threads, numbered};
use crate::workers::Workers;
use crate::write::WriteQuota;

/// Size limit of a Raft entry. Writes are rejected well below it: see [`Config::entry_max_bytes`].
const ENTRY_BYTES_MAX: usize = 1 << 30;

/// The arguments of [`RaftEngine::start`].
pub struct Start<E, L> {
    /// The store's id.
    pub store_id: u64,
    /// The KV engine, which holds the data and the states of the store's regions.
    pub engine: E,
    /// The Raft logs.
    pub log: L,
    /// The Raft configuration of the regions.
    pub config: Config,
    /// Limit on the total bytes of writes in flight. Further writes are rejected with
    /// `ServerIsBusy`.
    pub max_pending_bytes: usize,
    /// Receives messages from other stores.
    pub inbox: Inbox,
    /// Sends messages to other stores.
    pub transport: Arc<dyn Transport>,
    /// Allocates the ids of regions created by splits.
    pub split_ids: Arc<dyn SplitIds>,
    /// The thresholds for automatic splits.
    pub split: SplitConfig,
    /// Directory for incoming and outgoing snapshots. The engine needs it exclusively, and it must
    /// be on the same file system as the data.
    pub snapshots: PathBuf,
    /// Called after a disk failure. The process must then exit.
    pub on_fatal: OnFatal,
}

impl<E: KvEngine> RaftEngine<E> {
    /// Opens the regions stored in `start.engine` and runs them on one dedicated thread per shard
    /// of the inbox. Also starts the workers for their blocking work.
    ///
    /// # Errors
    ///
    /// Fails if the stored states or the Raft log cannot be read or written, or if the apply
    /// threads cannot be started. Later disk failures and panics are reported to
    /// [`Start::on_fatal`].
    pub fn start<L: RaftLog>(start: Start<E, L>, runtime: &Runtime) -> raftstore::Result<Self> {
        RaftEngine::start_with(start, Options::default(), runtime)
    }

    /// Like [`start`](Self::start), with other thread pools or with hooks.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`start`](Self::start).
    pub fn start_with<L: RaftLog>(
        start: Start<E, L>,
        options: Options<E>,
        runtime: &Runtime,
    ) -> raftstore::Result<Self> {
        let (running, stopped) = oneshot::channel();
        let threads = Threads {
            runtime: runtime.clone(),
            on_fatal: start.on_fatal.clone(),
            running: Arc::new(running),
        };
        let (now, (stop, stopping)) = (runtime.clock.now(), shutdown_pair());
        let commands = start.inbox.commands().clone();
        let regions = Arc::new(Regions::new(start.store_id));
        let mut shards = open_shards(&start, &options, &regions, runtime)?;
        let meta = shards[0].meta().clone();
        let (transport, until) = (&start.transport, (now, stopping.clone()));
        let liveness = store_liveness::start(&mut shards, transport, &commands, until, &threads)?;
        let results = Results::new(&commands, &regions, &start.on_fatal);
        let delete_all = delete_all(start.engine.clone(), regions.clone(), commands.clone());
        let (destroyer, destroy) =
            Destroyer::new(start.engine.clone(), delete_all, oneshot::channel().0);
        meta.set_destroy_queue(destroy.clone());
        let (disks, made) = ((&start.engine, &start.log), start.snapshots.join("made"));
        let pooled_stages = Offload {
            log_writes: options.pools.log_writers > 0,
            apply: options.pools.appliers > 0,
        };
        let shared = Arc::new(Shared {
            workers: Workers::start(
                disks,
                &meta,
                options.pools,
                made,
                &destroy,
                &results,
                &threads,
            )?,
            commands,
            results,
            regions,
            transport: start.transport,
            disk: Arc::new(DiskGate::default()),
            config: start.config,
            offload: OffloadPolicy::new(pooled_stages, options.inline_round_max),
            checks_invariants: options.checks_invariants,
        });
        let mut event_loops = Vec::new();
        for (shard, store) in shards.into_iter().enumerate() {
            let watchdogs = liveness.as_deref().map(Watchdogs::new);
            let mut event_loop = EventLoop::new(shard, store, &shared, watchdogs, runtime);
            // This round runs inline, so regions with a single voter serve when it ends.
            event_loop.round(now)?;
            event_loops.push(event_loop);
        }
        let (halve, halve_requests) = mpsc::unbounded();
        let inner = Arc::new(Inner {
            engine: start.engine,
            commands: shared.commands.clone(),
            regions: shared.regions.clone(),
            disk: shared.disk.clone(),
            destroy,
            quota: WriteQuota::new(start.max_pending_bytes),
            max_write_bytes: shared.config.entry_max_bytes.into(),
            store_id: start.store_id,
            meta,
            split_ids: start.split_ids,
            transport: shared.transport.clone(),
            resolver: options
                .concurrency
                .map(|it| Resolver::new(it, runtime.rng.fork())),
            gap_announcer: OnceLock::new(),
            spawner: runtime.spawner.clone(),
            clock: runtime.clock.clone(),
            timer: runtime.timer.clone(),
            renew_ahead: shared.config.tick_interval * 2,
            stopped: stopped.shared(),
            split: Arc::new(Mutex::new(start.split)),
            splits_paused_until: Mutex::default(),
            halve,
            liveness,
            stop,
        });
        let check = SplitCheck {
            engine: Arc::downgrade(&inner),
            config: inner.split.clone(),
            halve_requests,
            timer: runtime.timer.clone(),
            stop: stopping,
        };
        for (shard, event_loop) in event_loops.into_iter().enumerate() {
            threads.spawn(&numbered("raftstore", shard), event_loop.run());
        }
        threads.spawn("kv-destroyer", destroyer.run());

        let split_check = Priority::Low.run(&runtime.spawner, check.run());
        threads.spawn("split-check", split_check);
        Ok(RaftEngine { inner })
    }
}

fn open_shards<E: KvEngine, L: RaftLog>(
    start: &Start<E, L>,
    options: &Options<E>,
    regions: &Arc<Regions>,
    runtime: &Runtime,
) -> raftstore::Result<Vec<Store<E, L>>> {
    let context = StoreContext {
        store_id: start.store_id,
        config: Arc::new(Config {
            // The size is checked only on admission, because the limit may change while a write is
            // queued.
            entry_max_bytes: ENTRY_BYTES_MAX,
            ..start.config.clone()
        }),
        log: start.log.clone(),
        seed: runtime.rng.u64(),
        snapshots: start.snapshots.join("received"),
    };
    let (count, now) = (start.inbox.commands().shards(), runtime.clock.now());
    let data_files = options.data_files.clone();
    let data_files = data_files.unwrap_or_else(|| DataFiles::borrow_for(&start.snapshots));

    let engine = start.engine.clone();
    let mut shards = raftstore::open_shards(context, engine, data_files, count, now)?;
    let (meta, mut observer) = (shards[0].meta(), options.observer.clone());
    if let Some(concurrency) = &options.concurrency {
        meta.set_lock_checker(Arc::new(MemoryLocks(concurrency.clone())));
        let (regions, next) = (regions.clone(), observer);
        observer = Some(Arc::new(Dispatcher { regions, next }));
    }
    if let Some(hook) = &options.merge_hook {
        meta.set_merge_hook(hook.clone());
    }
    if let Some(staged) = &options.staged_ssts {
        meta.set_staged_ssts(staged.clone());
    }
    if let Some(observer) = observer {
        meta.set_observer(observer);
    }
    if let Some(hasher) = &options.hasher {
        shards
            .iter_mut()
            .for_each(|it| it.set_hasher(hasher.clone()));
    }
    Ok(shards)
}
