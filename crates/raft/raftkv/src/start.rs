//! Starts a store: opens its shards, and connects their event loops to the workers.

use std::sync::{Arc, OnceLock};

use engine_traits::KvEngine;
use futures::FutureExt as _;
use futures::channel::{mpsc, oneshot};
use kv::space::{DestroyQueue, Destroyer, DiskGate};
use parking_lot::Mutex;
use raft_log_engine::RaftLog;
use raftstore::{Config, Offload, Store, StoreContext, StoreHooks};
use runtime::{Priority, Runtime, shutdown_pair};

use crate::destroy_range::delete_all;
use crate::engine::{Inner, RaftEngine};
use crate::event_loop::{EventLoop, OffloadPolicy, Shared};
use crate::observation::Dispatcher;
use crate::options::{Hooks, Options};
use crate::regions::Regions;
use crate::replica_read::MemoryLocks;
use crate::resolved_ts::Resolver;
use crate::results::Results;
use crate::split_check::SplitCheck;
use crate::store_liveness::{self, Watchdogs};
use crate::threads::{Threads, numbered};
use crate::workers::Workers;
use crate::write::WriteQuota;

/// Size limit of a Raft entry. Writes are rejected well below it: see [`Config::entry_max_bytes`].
const ENTRY_BYTES_MAX: usize = 1 << 30;

impl<E: KvEngine> RaftEngine<E> {
    /// Opens the regions stored in `options.engine` and runs them on one dedicated thread per shard
    /// of the inbox. Also starts the workers for their blocking work.
    ///
    /// # Errors
    ///
    /// Fails if the stored states or the Raft log cannot be read or written, or if the apply
    /// threads cannot be started. Later disk failures and panics are reported to
    /// [`Options::on_fatal`].
    pub fn start<L: RaftLog>(options: Options<E, L>, runtime: &Runtime) -> raftstore::Result<Self> {
        let (running, stopped) = oneshot::channel();
        let threads = Threads {
            runtime: runtime.clone(),
            on_fatal: options.on_fatal.clone(),
            running: Arc::new(running),
        };
        let now = runtime.clock.now();
        let (stop, stopping) = shutdown_pair();
        let commands = options.inbox.commands().clone();
        let regions = Arc::new(Regions::new(options.store_id));

        let delete_all = delete_all(options.engine.clone(), regions.clone(), commands.clone());
        let (destroyer, destroy) =
            Destroyer::new(options.engine.clone(), delete_all, oneshot::channel().0);

        let heartbeats = options.transport.liveness();
        let mut hooks = store_hooks(&options.hooks, &regions, &destroy, runtime);
        if heartbeats.is_some() {
            hooks.term_renewal = Some(store_liveness::renewal_by_transfer(commands.clone()));
        }

        let mut shards = open_shards(&options, hooks, runtime)?;
        let meta = shards[0].meta().clone();
        let liveness = heartbeats
            .map(|heartbeats| {
                let stop = stopping.clone();
                store_liveness::start(&mut shards, heartbeats, &commands, now, stop, &threads)
            })
            .transpose()?;

        let results = Results::new(&commands, &regions, &options.on_fatal);
        let disks = (&options.engine, &options.log);
        let made = options.snapshots.join("made");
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
            transport: options.transport,
            disk: Arc::new(DiskGate::default()),
            config: options.config,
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
            engine: options.engine,
            commands: shared.commands.clone(),
            regions: shared.regions.clone(),
            disk: shared.disk.clone(),
            destroy,
            quota: WriteQuota::new(options.max_pending_bytes),
            max_write_bytes: shared.config.entry_max_bytes.into(),
            split_key_bytes_max: txn_types::split_keys::KEY_BYTES_MAX.into(),
            store_id: options.store_id,
            meta,
            split_ids: options.split_ids,
            transport: shared.transport.clone(),
            resolver: options
                .hooks
                .concurrency
                .map(|concurrency| Resolver::new(concurrency, runtime.rng.fork())),
            gap_announcer: OnceLock::new(),
            spawner: runtime.spawner.clone(),
            clock: runtime.clock.clone(),
            timer: runtime.timer.clone(),
            renew_ahead: shared.config.tick_interval * 2,
            stopped: stopped.shared(),
            split: Arc::new(Mutex::new(options.split)),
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

/// Returns what `raftstore` calls: the caller's hooks, and the parts of this engine.
fn store_hooks<E: KvEngine>(
    hooks: &Hooks<E>,
    regions: &Arc<Regions>,
    destroy: &Arc<DestroyQueue>,
    runtime: &Runtime,
) -> StoreHooks {
    let clock = runtime.clock.clone();
    let mut store_hooks = StoreHooks {
        merge: hooks.merge.clone(),
        staged_ssts: hooks.staged_ssts.clone(),
        destroy_queue: Some(destroy.clone()),
        last_clock_jump: Some(Arc::new(move || clock.last_jump())),
        ..StoreHooks::default()
    };

    // Only a store that runs transactions has memory locks, resolved timestamps and change feeds.
    if let Some(concurrency) = &hooks.concurrency {
        store_hooks.lock_checker = Some(Arc::new(MemoryLocks(concurrency.clone())));
        store_hooks.observer = Some(Arc::new(Dispatcher {
            regions: regions.clone(),
        }));
    }
    store_hooks
}

fn open_shards<E: KvEngine, L: RaftLog>(
    options: &Options<E, L>,
    hooks: StoreHooks,
    runtime: &Runtime,
) -> raftstore::Result<Vec<Store<E, L>>> {
    let context = StoreContext {
        store_id: options.store_id,
        config: Arc::new(Config {
            // The size is checked only on admission, because the limit may change while a write is
            // queued.
            entry_max_bytes: ENTRY_BYTES_MAX,
            ..options.config.clone()
        }),
        log: options.log.clone(),
        seed: runtime.rng.u64(),
        snapshots: options.snapshots.join("received"),
        data_files: options.data_files.clone(),
    };

    let engine = options.engine.clone();
    let count = options.inbox.commands().shards();
    let mut shards = Store::open_shards(context, engine, hooks, count, runtime.clock.now())?;

    if let Some(hasher) = &options.hooks.hasher {
        for shard in &mut shards {
            shard.set_hasher(hasher.clone());
        }
    }
    Ok(shards)
}
