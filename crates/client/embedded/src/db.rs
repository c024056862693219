//! The handle of a database, with the entry points to transactions and snapshots.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use engine_mem::MemEngine;

use crate::directory::Directory;
use crate::instance::{Disk, Instance, Threads};
use crate::reserve::{self, Reserve};
use crate::{Config, Error, Result, Snapshot, Transaction, TransactionOptions};

/// A database in this process. Clones share it. It has threads of its own, so its futures work
/// under any executor.
///
/// It closes when its last clone, snapshot and transaction are dropped. That drop blocks until the
/// threads have ended and the directory is free.
#[derive(Clone)]
pub struct Db(pub(crate) Arc<Instance>);

impl Db {
    /// Opens the database in the directory `path`, or creates one if that is absent or empty. It
    /// blocks while RocksDB recovers, and for a GC pass that earlier runs had no time for.
    ///
    /// # Errors
    ///
    /// [`Error::DirectoryInUse`], [`Error::ForeignDirectory`] and [`Error::NewerFormat`] leave the
    /// directory as it is. Damaged files are [`Error::Corrupt`], and an I/O error is
    /// [`Error::Unavailable`].
    pub fn open(path: impl AsRef<Path>) -> Result<Db> {
        Db::open_with(path, &Config::default())
    }

    /// Like [`open`](Self::open), with settings. One that is out of range is [`Error::Invalid`].
    pub fn open_with(path: impl AsRef<Path>, config: &Config) -> Result<Db> {
        Db::open_directory(path.as_ref(), config)
    }

    /// Creates an empty database without files. Its data is gone when it closes.
    pub fn in_memory() -> Result<Db> {
        let threads = Threads::start()?;
        let instance = Instance::start(None, MemEngine::new(), threads, &Config::default())?;

        Ok(Db(Arc::new(instance)))
    }

    /// Runs `body` in a transaction and commits it. After a conflict, a clone of `body` runs in a
    /// new transaction, until the timeout. So `body` should have no other effects.
    ///
    /// # Errors
    ///
    /// An error of `body` discards the writes. The others are those of [`Transaction::commit`].
    pub async fn transact<T>(
        &self,
        body: impl AsyncFnOnce(&mut Transaction) -> Result<T> + Clone,
    ) -> Result<T> {
        let options = TransactionOptions::optimistic();
        self.transact_with(options, body).await
    }

    /// Like [`transact`](Self::transact), for a `body` with an error type of its own.
    pub async fn transact_with<T, E: From<Error>>(
        &self,
        _options: TransactionOptions,
        body: impl AsyncFnOnce(&mut Transaction) -> Result<T, E> + Clone,
    ) -> Result<T, E> {
        let mut attempts = self.0.services.attempts();

        loop {
            let mut transaction = self.begin().await?;
            let output = body.clone()(&mut transaction).await?;

            match transaction.commit().await {
                Ok(_) => return Ok(output),
                Err(error) if error.is_retryable() => attempts.pause_after(error).await?,
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Begins a transaction, which the caller commits and retries itself.
    pub async fn begin(&self) -> Result<Transaction> {
        Ok(Transaction::new(self.snapshot().await?))
    }

    /// Returns the latest committed value of a key.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        self.snapshot().await?.get(key).await
    }

    /// Returns a snapshot with every transaction committed so far, for gets and scans.
    pub async fn snapshot(&self) -> Result<Snapshot> {
        let services = &self.0.services;
        services.failure.check()?;

        Ok(Snapshot::new(services.oracle.pin()?, self.clone()))
    }

    /// Drops this handle. Commits are durable without it, but a client of a cluster needs the call.
    pub async fn close(self) {
        drop(self);
    }

    /// Not generic, so that a program does not compile the transaction layer again.
    fn open_directory(path: &Path, config: &Config) -> Result<Db> {
        let problems = config.engine.validate();
        if !problems.is_empty() {
            return Err(Error::Invalid(problems.join("; ")));
        }

        let directory = Directory::lock(path)?;
        let engine_config = reserve::fit_compactions(&config.engine, path)?;
        let engine = directory.open_engine(&engine_config)?;
        let threads = Threads::start()?;

        let wal_bytes_max = config.engine.max_total_wal_size.0;
        let reserve = Reserve::new(engine.clone(), directory.engine_path(), wal_bytes_max);
        let disk = Disk { reserve, directory };

        let instance = Instance::start(Some(disk), engine, threads, config)?;
        Ok(Db(Arc::new(instance)))
    }
}

impl fmt::Debug for Db {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Db").finish_non_exhaustive()
    }
}
