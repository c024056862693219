//! The client: what its clones share, and the entry points to transactions, snapshots and raw keys.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use runtime::Runtime;
use txn_types::TimeStamp;

use crate::attempts::FOREGROUND_BACKOFF;
use crate::background::Background;
use crate::keyspace::{KeyMode, Keyspace};
use crate::lock_resolver::LockResolver;
use crate::router::{Cluster, Router};
use crate::transport::{PlacementDriver, Transport};
use crate::{Config, Error, RawClient, Result, Snapshot, Transaction, TransactionOptions, grpc};

/// A connection to a cluster. Clones share the connections and the region cache, so a program needs
/// only one client.
///
/// It runs its IO on threads of its own, and so its futures work under any executor.
#[derive(Clone)]
pub struct Client(Arc<Shared>);

struct Shared {
    router: Arc<Router>,
    raw_router: Router,
    resolver: LockResolver,
    background: Background,
    lock_ttl: Duration,
}

impl Client {
    /// Creates a client that reaches the cluster through `pd` and `stores`. Of `config` it uses
    /// only the durations.
    pub fn over_transport(
        runtime: &Runtime,
        pd: Arc<dyn PlacementDriver>,
        stores: Arc<dyn Transport>,
        keyspace_id: Option<u32>,
        config: &Config,
    ) -> Client {
        let cluster = Cluster::new(runtime, pd, stores, config.timeout, FOREGROUND_BACKOFF);

        Client::of(&cluster, keyspace_id, config.lock_ttl)
    }

    fn of(cluster: &Arc<Cluster>, keyspace_id: Option<u32>, lock_ttl: Duration) -> Client {
        let router_for = |mode| Router::new(cluster.clone(), Keyspace::new(mode, keyspace_id));
        let router = Arc::new(router_for(KeyMode::Txn));

        Client(Arc::new(Shared {
            resolver: LockResolver::new(router.clone()),
            router,
            raw_router: router_for(KeyMode::Raw),
            background: Background::default(),
            lock_ttl,
        }))
    }

    /// Returns a client for another keyspace, with the same connections and region cache.
    pub(crate) fn in_keyspace(&self, keyspace_id: Option<u32>) -> Client {
        Client::of(self.router().cluster(), keyspace_id, self.0.lock_ttl)
    }

    /// Connects with the default settings. `endpoints` are one or more `host:port` of PD members,
    /// separated by commas.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] for a malformed endpoint, and [`Error::Unavailable`] if no PD leader is
    /// found within the timeout.
    pub async fn connect(endpoints: &str) -> Result<Client> {
        Client::connect_with(Config::new(endpoints)).await
    }

    /// Like [`connect`](Self::connect), with a keyspace, TLS or other timeouts. A keyspace that
    /// does not exist or is disabled is [`Error::Rejected`].
    pub async fn connect_with(config: Config) -> Result<Client> {
        config.validate()?;
        grpc::connect(config).await
    }

    /// Runs `body` in an optimistic transaction and commits it. After a conflict it runs `body`
    /// again in a new transaction, until the timeout. So `body` should have no other effects.
    /// Each run gets a clone of what it captures, and it cannot borrow mutably: return results
    /// instead.
    ///
    /// ```no_run
    /// # async fn example(client: client::Client) -> client::Result<()> {
    /// let old_name = client
    ///     .transact(async |txn| {
    ///         let old_name = txn.get("name").await?;
    ///         txn.put("name", "Ada").await?;
    ///         Ok(old_name)
    ///     })
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// An error of `body` rolls the transaction back. After [`Error::Undetermined`] the transaction
    /// may be committed, and after any other error it is not.
    pub async fn transact<T>(
        &self,
        body: impl AsyncFnOnce(&mut Transaction) -> Result<T> + Clone,
    ) -> Result<T> {
        self.transact_with(TransactionOptions::default(), body)
            .await
    }

    /// Like [`transact`](Self::transact), with options and with the caller's own error type.
    pub async fn transact_with<T, E: From<Error>>(
        &self,
        options: TransactionOptions,
        body: impl AsyncFnOnce(&mut Transaction) -> Result<T, E> + Clone,
    ) -> Result<T, E> {
        let (output, _) = self.transact_with_commit_ts(options, body).await?;
        Ok(output)
    }

    /// Also returns what [`Transaction::commit`] has returned.
    pub(crate) async fn transact_with_commit_ts<T, E: From<Error>>(
        &self,
        options: TransactionOptions,
        body: impl AsyncFnOnce(&mut Transaction) -> Result<T, E> + Clone,
    ) -> Result<(T, Option<TimeStamp>), E> {
        let mut attempts = self.router().attempts();

        loop {
            let mut transaction = self.begin_with(options).await?;

            // With `AsyncFnMut`, rustc could not prove this future `Send` if `body` borrows.
            let error = match body.clone()(&mut transaction).await {
                Ok(output) => match transaction.commit().await {
                    Ok(commit_ts) => return Ok((output, commit_ts)),
                    Err(error) => error,
                },
                // The caller's error type may hide a conflict, but the transaction has recorded it.
                Err(own_error) => match transaction.into_failure() {
                    Some(error) if error.is_retryable() => error,
                    _ => return Err(own_error),
                },
            };

            if !error.is_retryable() {
                return Err(error.into());
            }
            attempts.back_off(error).await?;
        }
    }

    /// Begins an optimistic transaction, which the caller commits and retries itself.
    pub async fn begin(&self) -> Result<Transaction> {
        self.begin_with(TransactionOptions::default()).await
    }

    /// Like [`begin`](Self::begin), with options.
    pub async fn begin_with(&self, options: TransactionOptions) -> Result<Transaction> {
        // Taken before the timestamp, so that the transaction's age is never underestimated.
        let started_at = self.router().runtime().clock.now();
        let snapshot = self.snapshot().await?;

        Ok(Transaction::new(snapshot, started_at, options))
    }

    /// Returns the value of a transactional key, as a new [`snapshot`](Self::snapshot) would.
    /// Unless the key is locked, it needs no timestamp, and so is a single request.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        let latest = Snapshot::new(self.clone(), TimeStamp::max());
        latest.get(key).await
    }

    /// Returns a snapshot that has every transaction committed so far.
    pub async fn snapshot(&self) -> Result<Snapshot> {
        Ok(Snapshot::new(self.clone(), self.timestamp().await?))
    }

    /// Returns the snapshot of `age` ago, by the cluster's clock.
    pub async fn snapshot_before(&self, age: Duration) -> Result<Snapshot> {
        let now = self.timestamp().await?;

        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        let ts = TimeStamp::compose(now.physical().saturating_sub(age_ms), now.logical());
        Ok(Snapshot::new(self.clone(), ts))
    }

    /// Returns the snapshot at a timestamp, such as that of a commit.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] for a timestamp in the future, at which transactions may yet commit.
    pub async fn snapshot_at(&self, ts: TimeStamp) -> Result<Snapshot> {
        let now = self.timestamp().await?;
        if ts > now {
            let reason = format!("the timestamp {ts} is in the future: the cluster is at {now}");
            return Err(Error::Invalid(reason));
        }

        Ok(Snapshot::new(self.clone(), ts))
    }

    /// Returns a new timestamp from PD. Concurrent calls share a request.
    pub async fn timestamp(&self) -> Result<TimeStamp> {
        self.router().timestamp().await
    }

    /// Returns the client for raw keys. On TiKV under API V1, keep them in other ranges than
    /// transactional keys: its stores do not tell the two kinds apart.
    #[must_use]
    pub fn raw(&self) -> RawClient {
        RawClient::new(self.clone())
    }

    /// Waits until the transactions that have ended, of all clones, have released their locks. Call
    /// it before the program exits.
    ///
    /// A commit returns as soon as its outcome is durable, and releases locks in the background.
    /// Locks that stay behind lose nothing, but delay other clients for up to the lock TTL.
    pub async fn close(self) {
        self.0.background.until_idle().await;
    }

    pub(crate) fn router(&self) -> &Router {
        &self.0.router
    }

    pub(crate) fn raw_router(&self) -> &Router {
        &self.0.raw_router
    }

    pub(crate) fn router_of(&self, mode: KeyMode) -> &Router {
        match mode {
            KeyMode::Txn => self.router(),
            KeyMode::Raw => self.raw_router(),
        }
    }

    /// Returns the keyspace of the transactional keys.
    pub(crate) fn keyspace(&self) -> &Keyspace {
        self.0.router.keyspace()
    }

    pub(crate) fn resolver(&self) -> &LockResolver {
        &self.0.resolver
    }

    pub(crate) fn lock_ttl(&self) -> Duration {
        self.0.lock_ttl
    }

    /// Runs a task that [`close`](Self::close) waits for.
    pub(crate) fn in_background(&self, task: impl Future<Output = ()> + Send + 'static) {
        let spawner = &self.router().runtime().spawner;
        self.0.background.spawn(spawner, task);
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = formatter.debug_struct("Client");
        fields.field("keyspace_id", &self.keyspace().id());
        fields.finish_non_exhaustive()
    }
}
