//! The client workload that runs throughout a round, and its statistics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use test_tools::Outcome;
use test_tools::timestamps::Timestamps;
use tikv_client::{Config, RawClient, TimestampExt as _, TransactionClient};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, timeout};

use crate::accounts::Accounts;
use crate::commit::LockCleaner;
use crate::lists::Lists;
use crate::polling::pause;
use crate::registers::Registers;

/// Timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of one operation, including all retries.
const STEP_MAX: Duration = Duration::from_secs(15);
/// No live transaction is older than this, even if a server was paused.
const TRANSACTION_MAX: Duration = Duration::from_secs(30);
/// Interval between cleanups of the locks of older transactions.
const CLEAN_EVERY: Duration = Duration::from_secs(3);
/// After this many consecutive failures a client reconnects, like a restarted application.
const FAILURES_MAX: u32 = 5;
/// Maximum number of lock resolution passes before leftover locks count as a failure.
const CLEAN_ATTEMPTS: usize = 20;
/// The first write and the final check are attempted this often if their requests fail.
const CHECK_ATTEMPTS: usize = 5;
/// Pause between two operations: the checkers' cost is quadratic in the number of transactions.
const PAUSE_MS: std::ops::Range<u64> = 10..60;

/// How hard the clients work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    /// The load of the fault campaigns.
    Full,
    /// Half of the clients, with longer pauses, for a debug build or a busy machine.
    Light,
}

impl Load {
    /// Returns the factor by which the pause between two operations is stretched.
    pub(crate) fn pause_factor(self) -> u32 {
        match self {
            Load::Full => 1,
            Load::Light => 5,
        }
    }

    fn tasks(self, at_full_load: usize) -> usize {
        match self {
            Load::Full => at_full_load,
            Load::Light => at_full_load.div_ceil(2),
        }
    }
}

/// The kinds of client operations. Each kind runs in its own tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Write,
    Read,
    Append,
    Transfer,
    Sum,
    Timestamp,
}

/// Each kind with its number of tasks.
const KINDS: [(Kind, usize); 6] = [
    (Kind::Write, 2),
    (Kind::Read, 2),
    (Kind::Append, 4),
    (Kind::Transfer, 4),
    (Kind::Sum, 1),
    (Kind::Timestamp, 2),
];

impl Kind {
    pub(crate) fn description(self) -> &'static str {
        match self {
            Kind::Write => "raw writes",
            Kind::Read => "raw reads",
            Kind::Append => "transactions on lists",
            Kind::Transfer => "transfers",
            Kind::Sum => "sums of all accounts",
            Kind::Timestamp => "timestamps",
        }
    }
}

/// Outcome counts of one kind of operation, and the longest time in which none completed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Count {
    pub(crate) done: u64,
    pub(crate) failed: u64,
    pub(crate) rejected: u64,
    pub(crate) abandoned: u64,
    pub(crate) reconnected: u64,
    pub(crate) longest_stall: Duration,
}

impl Count {
    pub(crate) fn add(&mut self, other: Count) {
        self.done += other.done;
        self.failed += other.failed;
        self.rejected += other.rejected;
        self.abandoned += other.abandoned;
        self.reconnected += other.reconnected;
        self.longest_stall = self.longest_stall.max(other.longest_stall);
    }
}

struct Counted {
    count: Count,
    last: Instant,
    /// The error of the last failed operation.
    failure: String,
}

struct Clients {
    pd_endpoints: Vec<String>,
    raw: RawClient,
    transactional: TransactionClient,
}

/// The workload of one round, which uses its own keys.
pub(crate) struct Workload {
    pd_endpoints: Mutex<Vec<String>>,
    load: Load,
    /// The locks of older transactions are resolved, regardless of their TTL.
    transaction_max: Duration,
    cleaner: LockCleaner,
    lists: Lists,
    accounts: Accounts,
    registers: Registers,
    timestamps: Arc<Mutex<Timestamps>>,
    counts: Mutex<BTreeMap<Kind, Counted>>,
    violation: Mutex<Option<String>>,
    is_over: AtomicBool,
}

impl Workload {
    /// Creates the workload of a round. `timestamps` is shared, since they increase across rounds.
    pub(crate) fn new(
        round: u32,
        pd_endpoints: Vec<String>,
        timestamps: Arc<Mutex<Timestamps>>,
    ) -> Workload {
        Workload {
            pd_endpoints: Mutex::new(pd_endpoints),
            load: Load::Full,
            transaction_max: TRANSACTION_MAX,
            cleaner: LockCleaner::default(),
            lists: Lists::new(round),
            accounts: Accounts::new(round),
            registers: Registers::new(round),
            timestamps,
            counts: Mutex::default(),
            violation: Mutex::default(),
            is_over: AtomicBool::new(false),
        }
    }

    pub(crate) fn with_load(self, load: Load) -> Workload {
        Workload { load, ..self }
    }

    pub(crate) fn with_transaction_max(mut self, transaction_max: Duration) -> Workload {
        self.transaction_max = transaction_max;
        self
    }

    /// Replaces the PD endpoints. A connected client reconnects to them after its next failure.
    pub(crate) fn set_pd_endpoints(&self, pd_endpoints: Vec<String>) {
        *self.pd_endpoints.lock() = pd_endpoints;
    }

    async fn connect(&self) -> tikv_client::Result<Clients> {
        let pd_endpoints = self.pd_endpoints.lock().clone();
        let config = Config::default().with_timeout(REQUEST_TIMEOUT);

        Ok(Clients {
            raw: RawClient::new_with_config(pd_endpoints.clone(), config.clone()).await?,
            transactional: TransactionClient::new_with_config(pd_endpoints.clone(), config).await?,
            pd_endpoints,
        })
    }

    /// Writes the initial data and starts the client tasks.
    pub(crate) async fn start(
        self: &Arc<Workload>,
        rng: &mut StdRng,
    ) -> anyhow::Result<JoinSet<()>> {
        let clients = self.connect().await?;
        let opened = self.open_accounts(&clients.transactional).await;
        opened.context("open the accounts")?;
        let mut tasks = JoinSet::new();
        for (kind, count) in KINDS {
            let counted = Counted {
                count: Count::default(),
                last: Instant::now(),
                failure: String::new(),
            };
            self.counts.lock().insert(kind, counted);
            for _ in 0..self.load.tasks(count) {
                let rng = StdRng::seed_from_u64(rng.random());
                tasks.spawn(self.clone().endless(kind, rng));
            }
        }
        tasks.spawn(self.clone().clean(clients));
        Ok(tasks)
    }

    /// The client does not retry every region error, and regions may split and merge meanwhile.
    async fn open_accounts(&self, client: &TransactionClient) -> tikv_client::Result<()> {
        for _ in 1..CHECK_ATTEMPTS {
            if self.accounts.open(client).await.is_ok() {
                return Ok(());
            }
            // Locks that stay make the next attempt fail.
            let now = client.current_timestamp().await?;
            drop(self.cleaner.clean(client, &now).await);
        }
        self.accounts.open(client).await
    }

    /// Cleans up the locks of clients that gave up. When `tikv-client` 0.4 meets a pessimistic lock
    /// whose primary lock is gone, it ignores that status and waits forever unless GC removes the
    /// lock.
    async fn clean(self: Arc<Workload>, mut clients: Clients) {
        let mut ticks = interval(CLEAN_EVERY);
        while !self.is_over.load(Ordering::Relaxed) {
            ticks.tick().await;
            let client = &clients.transactional;
            let cleaned = timeout(STEP_MAX, async {
                let mut until = client.current_timestamp().await?;
                until.physical -=
                    i64::try_from(self.transaction_max.as_millis()).unwrap_or(i64::MAX);
                self.cleaner.clean(client, &until).await
            });
            if !matches!(cleaned.await, Ok(Ok(_)))
                && let Ok(Ok(again)) = timeout(STEP_MAX, self.connect()).await
            {
                clients = again;
            }
        }
    }

    async fn connect_or_count_failure(&self, kind: Kind) -> Option<Clients> {
        let failure = match timeout(STEP_MAX, self.connect()).await {
            Ok(Ok(clients)) => return Some(clients),
            Ok(Err(error)) => format!("failed to connect: {error}"),
            Err(_) => format!("not connected within {STEP_MAX:?}"),
        };
        let mut counts = self.counts.lock();
        let counted = counts.get_mut(&kind)?;
        counted.count.failed += 1;
        counted.failure = failure;
        None
    }

    async fn endless(self: Arc<Workload>, kind: Kind, mut rng: StdRng) {
        let (mut clients, mut failures) = (None, 0);
        while !self.is_over.load(Ordering::Relaxed) {
            let idle_time = Duration::from_millis(rng.random_range(PAUSE_MS));
            pause(idle_time * self.load.pause_factor()).await;
            if clients.is_none() {
                clients = self.connect_or_count_failure(kind).await;
            }
            let Some(connected) = &clients else {
                continue;
            };
            let step = timeout(STEP_MAX, self.step(kind, connected, &mut rng)).await;
            let mut counts = self.counts.lock();
            let Some(counted) = counts.get_mut(&kind) else {
                return;
            };
            let failure = match step {
                Ok(Ok(outcome)) => Ok(outcome),
                Ok(Err(error)) => Err(error.to_string()),
                Err(_) => Err(format!("no response within {STEP_MAX:?}")),
            };
            let outcome = match failure {
                Ok(outcome) => outcome,
                Err(failure) => {
                    counted.count.failed += 1;
                    counted.failure = failure;
                    failures += 1;
                    let is_outdated = connected.pd_endpoints != *self.pd_endpoints.lock();
                    if failures == FAILURES_MAX || is_outdated {
                        (clients, failures) = (None, 0);
                        counted.count.reconnected += 1;
                    }
                    continue;
                }
            };
            failures = 0;
            match outcome {
                Outcome::Committed => counted.count.done += 1,
                Outcome::Failed => counted.count.rejected += 1,
                Outcome::Unknown => counted.count.abandoned += 1,
            }
            counted.count.longest_stall = counted.count.longest_stall.max(counted.last.elapsed());
            counted.last = Instant::now();
        }
    }

    async fn step(
        &self,
        kind: Kind,
        clients: &Clients,
        rng: &mut StdRng,
    ) -> tikv_client::Result<Outcome> {
        let (raw, transactional) = (&clients.raw, &clients.transactional);
        let cleaner = &self.cleaner;
        let violation = match kind {
            Kind::Write => self.registers.put(raw, rng).await.map(|()| None)?,
            Kind::Read => self.registers.get(raw, rng).await?,
            Kind::Append => return self.lists.append(transactional, cleaner, rng).await,
            Kind::Transfer => return self.accounts.transfer(transactional, cleaner, rng).await,
            Kind::Sum => self.accounts.check_sum(transactional).await?,
            Kind::Timestamp => {
                let lower_bound = self.timestamps.lock().lower_bound();
                let ts = transactional.current_timestamp().await?.version();
                let noted = self.timestamps.lock().note(lower_bound, ts);
                noted.err().map(|violation| violation.to_string())
            }
        };
        if violation.is_some() {
            *self.violation.lock() = violation;
        }
        Ok(Outcome::Committed)
    }

    /// Fails if a client has observed a violation.
    pub(crate) fn check_no_violation(&self) -> anyhow::Result<()> {
        match &*self.violation.lock() {
            Some(violation) => bail!("a client observed a violation: {violation}"),
            None => Ok(()),
        }
    }

    /// Fails unless every kind of operation has succeeded since [`Workload::counts`] returned
    /// `before`.
    pub(crate) fn check_progress(&self, before: &BTreeMap<Kind, Count>) -> anyhow::Result<()> {
        for (kind, Counted { count, failure, .. }) in self.counts.lock().iter() {
            let what = kind.description();
            ensure!(
                count.done > before[kind].done,
                "no {what}, {count:?}, {failure}"
            );
        }
        Ok(())
    }

    pub(crate) fn counts(&self) -> BTreeMap<Kind, Count> {
        let counts = self.counts.lock();
        counts.iter().map(|(kind, it)| (*kind, it.count)).collect()
    }

    /// Lets the clients finish, then checks the final state against the responses they received.
    pub(crate) async fn end(&self, tasks: JoinSet<()>) -> anyhow::Result<()> {
        self.is_over.store(true, Ordering::Relaxed);
        tasks.join_all().await;
        self.check_no_violation()?;

        // The client does not retry every region error, and regions may still split and merge.
        let mut checked = self.check_final_state().await;
        for _ in 1..CHECK_ATTEMPTS {
            if checked.is_err() {
                checked = self.check_final_state().await;
            }
        }

        match checked.context("run the consistency check")? {
            Some(violation) => bail!(violation),
            None => Ok(()),
        }
    }

    /// Returns a violation, or fails if a request does.
    async fn check_final_state(&self) -> anyhow::Result<Option<String>> {
        let clients = self.connect().await?;
        let client = &clients.transactional;
        // All clients have finished, so every remaining lock belongs to a dead transaction.
        let now = client.current_timestamp().await?;
        let mut attempts = 0..CLEAN_ATTEMPTS;
        loop {
            let left = client.scan_locks(&now, .., 10).await?;
            if left.is_empty() {
                break;
            }
            ensure!(
                attempts.next().is_some(),
                "locks that cannot be resolved: {left:?}"
            );
            self.cleaner.clean(client, &now).await?;
        }
        let checks = [
            self.registers.check(&clients.raw).await?,
            self.accounts.check(&clients.transactional).await?,
            self.lists.check(&clients.transactional).await?,
        ];
        Ok(checks.into_iter().flatten().next())
    }
}
