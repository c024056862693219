//! A running database: its threads, its transaction layer, and the order in which they stop.
//!
//! Tasks hold [`Services`], never the [`Instance`]. So a thread of the program drops the instance,
//! and can join all threads of the database.

use std::fmt::Display;
use std::num::NonZero;
use std::sync::Arc;
use std::time::Duration;

use concurrency_manager::ConcurrencyManager;
use engine_traits::KvEngine;
use futures::channel::oneshot;
use kv::LocalEngine;
use kvproto_core::kvrpcpb::PrewriteRequest;
use lock_manager::NoDetector;
use online_config::ReadableSize;
use runtime::{Runtime, ShutdownTrigger};
use txn_types::TimeStamp;
use yatp::{Pool, TaskOptions};

use crate::backoff::Attempts;
use crate::directory::Directory;
use crate::error::is_transient;
use crate::failure::Failure;
use crate::oracle::{Oracle, PinnedTimestamp};
use crate::reserve::Reserve;
use crate::store::{self, Call, LocalStorage, Store};
use crate::{Config, Error, Result, garbage};

/// The most bytes of keys and values in one transaction, which is one write batch.
const TRANSACTION_SIZE_MAX: ReadableSize = ReadableSize::mb(64);
/// The most threads of a pool.
const POOL_THREADS_MAX: usize = 8;

/// The fields are dropped in this order, so the directory stays locked until the engine is closed.
pub(crate) struct Instance {
    _stop_gc: ShutdownTrigger,
    threads: Threads,
    pub(crate) services: Arc<Services>,
    _directory: Option<Directory>,
}

/// What a database has unless it is in memory. The reserve holds the engine, and is dropped first.
pub(crate) struct Disk {
    pub(crate) reserve: Reserve,
    pub(crate) directory: Directory,
}

/// What the calls to a database need.
pub(crate) struct Services {
    pub(crate) oracle: Arc<Oracle>,
    store: Box<dyn Store>,
    runtime: Runtime,
    timeout: Duration,
    pub(crate) failure: Failure,
    reserve: Option<Reserve>,
}

impl Instance {
    /// `disk` is the first argument, so that a failure drops it after the engine.
    pub(crate) fn start(
        disk: Option<Disk>,
        engine: impl KvEngine,
        threads: Threads,
        config: &Config,
    ) -> Result<Instance> {
        let runtime = &threads.runtime;
        let failure = Failure::default();

        let oracle = Oracle::open(engine.clone(), runtime.clock.clone(), failure.clone())?;
        let storage = start_storage(engine.clone(), &threads, failure.clone());

        let safe_point = storage.concurrency_manager().safe_point().clone();
        let stop_gc = garbage::start(engine, oracle.clone(), safe_point, failure.clone(), runtime);

        let (reserve, directory) = disk.map(|disk| (disk.reserve, disk.directory)).unzip();
        let services = Services {
            oracle,
            store: Box::new(storage),
            runtime: runtime.clone(),
            timeout: config.timeout,
            failure,
            reserve,
        };

        Ok(Instance {
            _stop_gc: stop_gc,
            threads,
            services: Arc::new(services),
            _directory: directory,
        })
    }

    /// Commits in the command pool, because the oracle and the reserve may block. The commit then
    /// also completes and releases its latches if the caller stops polling.
    pub(crate) async fn commit(
        &self,
        start_ts: Arc<PinnedTimestamp>,
        request: PrewriteRequest,
    ) -> Result<TimeStamp> {
        let services = self.services.clone();
        let (sender, outcome) = oneshot::channel();

        let commit = async move {
            let result = services.commit(start_ts, request).await;
            // The caller may have dropped its future.
            drop(sender.send(result));
        };
        let spawned = self.threads.commands.spawn(TaskOptions::default(), commit);
        spawned.map_err(unavailable)?;

        let panicked = |_| Error::Undetermined("the commit has panicked".to_owned());
        outcome.await.map_err(panicked)?
    }
}

impl Services {
    pub(crate) fn attempts(&self) -> Attempts<'_> {
        Attempts::new(&self.runtime, self.timeout)
    }

    /// Repeats a call while it meets an overload or a commit in flight.
    pub(crate) async fn call<'a, T>(
        &'a self,
        attempt: impl Fn(&'a dyn Store) -> Call<'a, T>,
    ) -> storage::Result<T> {
        let mut attempts = self.attempts();

        loop {
            match attempt(self.store.as_ref()).await {
                // A commit whose sync has failed never releases its memory locks.
                Err(error) if is_transient(&error) && !self.failure.is_set() => {
                    attempts.pause_after(error).await?;
                }
                result => return result,
            }
        }
    }

    async fn commit(
        &self,
        start_ts: Arc<PinnedTimestamp>,
        mut request: PrewriteRequest,
    ) -> Result<TimeStamp> {
        self.failure.check()?;

        let _admission = match &self.reserve {
            Some(reserve) => Some(reserve.admit(request.get_mutations(), &self.failure)?),
            None => None,
        };

        // A snapshot that has not read yet has not raised `max_ts`, but must not see this commit.
        let min_commit_ts = self.oracle.commit_timestamp()?;
        request.set_min_commit_ts(min_commit_ts.into_inner());
        request.set_start_version(start_ts.get().into_inner());

        let result = self.call(|store| store.commit(request.clone())).await;
        result.map_err(Error::of_commit)
    }
}

fn start_storage<E: KvEngine>(engine: E, threads: &Threads, failure: Failure) -> LocalStorage<E> {
    let runtime = &threads.runtime;

    // The scheduler bounds each commit, and all pending ones together.
    let engine_config = kv::Config {
        max_write_bytes: usize::MAX,
        max_pending_bytes: usize::MAX,
        ..kv::Config::default()
    };
    let on_fatal = Arc::new(move |reason: &str| failure.set(reason));
    let engine = LocalEngine::new(engine, store::region(), runtime, engine_config, on_fatal);

    let storage_config = storage::Config {
        max_write_size: TRANSACTION_SIZE_MAX,
        ..storage::Config::default()
    };
    LocalStorage::new(
        engine,
        NoDetector,
        ConcurrencyManager::new(TimeStamp::zero()),
        runtime,
        threads.reads.clone(),
        threads.commands.clone(),
        &storage_config,
    )
}

/// The executors of a database. Dropping them drops their tasks, and joins their threads.
pub(crate) struct Threads {
    runtime: Runtime,
    reads: Pool,
    commands: Pool,
}

impl Threads {
    pub(crate) fn start() -> Result<Threads> {
        let runtime = Runtime::system("db", 1).map_err(unavailable)?;
        let cores = std::thread::available_parallelism().map_or(1, NonZero::get);

        let start_pool = |name| {
            let builder = yatp::Builder::new(name).threads(cores.min(POOL_THREADS_MAX));
            builder.build(&runtime).map_err(|error| {
                runtime.shutdown();
                unavailable(error)
            })
        };

        Ok(Threads {
            reads: start_pool("db-read")?,
            commands: start_pool("db-command")?,
            runtime,
        })
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.reads.shutdown();
        self.commands.shutdown();
        self.runtime.shutdown();
    }
}

fn unavailable(reason: impl Display) -> Error {
    Error::Unavailable(reason.to_string())
}

#[cfg(test)]
mod tests;
