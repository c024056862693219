//! 100 SIGKILLs under load, each followed by a restart on the same data and a full check.
//!
//! In each round, clients use every kind of write, the process is killed at a random moment and
//! restarted, `tikv-client` resolves the locks that the dead clients left, and all data is read and
//! checked with [`integration_tests::history`].
//!
//! All clients of a round run in a runtime that is shut down before the restart, so that no
//! leftover retry reaches the new process: the outcome of every write in doubt is fixed when the
//! server comes back.
//!
//! The checker is tested too: with invalid histories in `history`, and here with a server whose
//! disk was reverted to an earlier state.

mod cluster;
mod load;

use std::collections::BTreeSet;
use std::future::pending;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, ensure};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use test_cluster::TikvServer;
use test_tools::bank::Bank;
use test_tools::crashes::{Counters, Registers, Value};
use test_tools::timestamps::Timestamps;
use tikv_client::{KvPair, RawClient, Transaction};
use tokio::runtime::Runtime;
use tokio::time::timeout;

use crate::clients;

const KILLS: u32 = 100;
/// The latest moment of a kill, counted from the start of the clients. The earliest is at once:
/// they are still connecting.
const LOAD_MS_MAX: u64 = 600;
const ACCOUNTS: usize = 8;
const OPENING_BALANCE: i64 = 1_000;
/// How often the locks of clients that are gone are resolved before some may be left.
const RESOLVE_ATTEMPTS: usize = 20;
/// Keys that one transaction writes together, each with the same value.
const GROUP_KEYS: usize = 4;

/// The history that the clients of all rounds have recorded.
struct Model {
    raw: Registers,
    counters: Counters,
    groups: Registers,
    bank: Bank,
    timestamps: Timestamps,
    /// Violations that clients observed while the server ran.
    violations: Vec<String>,
    /// Acknowledged operations, by kind: a test without load would prove nothing.
    acknowledged: Acknowledged,
    round: u32,
    /// Whether the client retries unanswered requests on another server, even a swap that was
    /// applied.
    repeats: bool,
    /// The server is being killed, so responses no longer count.
    dying: bool,
}

#[derive(Debug, Default)]
struct Acknowledged {
    raw: u64,
    swaps: u64,
    groups: u64,
    transfers: u64,
    timestamps: u64,
}

impl Model {
    fn new() -> Model {
        Model {
            raw: Registers::default(),
            counters: Counters::default(),
            groups: Registers::default(),
            bank: Bank::new(ACCOUNTS, OPENING_BALANCE),
            timestamps: Timestamps::default(),
            violations: Vec::new(),
            acknowledged: Acknowledged::default(),
            round: 0,
            repeats: false,
            dying: false,
        }
    }
}

/// The model as tasks share it. Every method takes it for a moment only, never across an await.
#[derive(Clone)]
struct Shared(Arc<Mutex<Model>>);

impl Shared {
    fn new(model: Model) -> Shared {
        Shared(Arc::new(Mutex::new(model)))
    }

    fn with<T>(&self, change: impl FnOnce(&mut Model) -> T) -> T {
        change(&mut self.0.lock().unwrap())
    }
}

/// How a load phase ends.
enum End {
    /// The server is killed.
    Kill,
    /// The clients go away.
    Clients,
}

struct Crashes {
    runtime: Runtime,
    server: TikvServer,
    model: Shared,
    rng: StdRng,
}

impl Crashes {
    fn start(seed: u64) -> Crashes {
        let runtime = runtime();
        let server = runtime.block_on(TikvServer::start()).unwrap();
        let model = Shared::new(Model::new());
        runtime.block_on(open_accounts(&server));
        Crashes {
            runtime,
            server,
            model,
            rng: StdRng::seed_from_u64(seed),
        }
    }

    /// Load for a while, from clients that are gone afterwards.
    fn load(&mut self, length: Duration, end: End) {
        self.model.with(|model| model.dying = false);
        let clients = runtime();
        let seed = self.rng.random();
        clients.spawn(load::run(
            self.server.pd_endpoints(),
            self.model.clone(),
            seed,
        ));
        // The length of the load is what is random here; nothing is awaited.
        let _ = clients.block_on(async { timeout(length, pending::<()>()).await });
        if let End::Kill = end {
            self.model.with(|model| model.dying = true);
            self.server.kill().unwrap();
        }
        clients.shutdown_timeout(Duration::from_secs(10));
    }

    /// Runs one round with one kill, and `stretch` times the usual load. Fails with the violation
    /// found afterwards.
    fn round(&mut self, round: u32, stretch: u32) -> anyhow::Result<()> {
        self.model.with(|model| model.round = round);
        let length = Duration::from_millis(self.rng.random_range(0..LOAD_MS_MAX)) * stretch;
        self.load(length, End::Kill);
        self.runtime
            .block_on(self.server.restart())
            .context("restart")?;
        self.runtime
            .block_on(check(&self.server, &self.model))
            .with_context(|| format!("after {length:?} of load"))
    }
}

/// Writes the opening balances.
async fn open_accounts(server: &TikvServer) {
    let client = clients::transactional(server).await;
    let opening = |account| (account_key(account), OPENING_BALANCE.to_string());
    clients::write_all(&client, (0..ACCOUNTS).map(opening)).await;
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap()
}

/// Checks a server against the model, and settles the writes in doubt.
async fn check(server: &TikvServer, model: &Shared) -> anyhow::Result<()> {
    let violations = model.with(|model| std::mem::take(&mut model.violations));
    ensure!(violations.is_empty(), "while it ran: {violations:#?}");

    let client = clients::transactional(server).await;
    let lower_bound = model.with(|model| model.timestamps.lower_bound());
    let now = client.current_timestamp().await?;
    model.with(|model| {
        model
            .timestamps
            .note(lower_bound, tikv_client::TimestampExt::version(&now))?;
        model.timestamps.settle();
        anyhow::Ok(())
    })?;

    // The clients' last requests may still write locks.
    let mut left = Vec::new();
    for _ in 0..RESOLVE_ATTEMPTS {
        client
            .cleanup_locks(.., &now, Default::default())
            .await
            .context("resolve locks")?;
        left = client.scan_locks(&now, .., 10).await?;
        if left.is_empty() {
            break;
        }
    }
    ensure!(left.is_empty(), "locks that cannot be resolved: {left:?}");

    let mut snapshot = clients::begin(&client).await;
    let compared = check_transactions(&mut snapshot, model).await;
    snapshot.rollback().await?;
    compared?;
    check_raw(&clients::raw(server).await, model).await
}

async fn check_transactions(snapshot: &mut Transaction, model: &Shared) -> anyhow::Result<()> {
    for name in model.with(|model| model.groups.names()) {
        let keys: Vec<String> = (0..GROUP_KEYS).map(|n| group_key(&name, n)).collect();
        let found = values(&keys, snapshot.batch_get(keys.clone()).await?.collect());
        model.with(|model| model.groups.check(&name, &found))?;
    }

    let keys: Vec<String> = (0..ACCOUNTS).map(account_key).collect();
    let balances = values(&keys, snapshot.batch_get(keys.clone()).await?.collect())
        .into_iter()
        .map(|value| number(&value))
        .collect::<anyhow::Result<Vec<i64>>>()?;
    let prefix = receipt_prefix(model.with(|model| model.round));
    let receipts: BTreeSet<String> = snapshot
        .scan_keys(prefix.clone()..format!("{prefix}~"), 100_000)
        .await?
        .map(|key| String::from_utf8_lossy((&key).into()).into_owned())
        .collect();
    model.with(|model| {
        model.bank.check(&balances, &receipts)?;
        model.bank.settle(&balances);
        Ok(())
    })
}

async fn check_raw(client: &RawClient, model: &Shared) -> anyhow::Result<()> {
    let names = model.with(|model| model.raw.names());
    let found = values(&names, client.batch_get(names.clone()).await?);
    model.with(|model| {
        names
            .iter()
            .zip(found)
            .try_for_each(|(name, value)| model.raw.check(name, &[value]))
    })?;
    let names = model.with(|model| model.counters.names());
    let found = values(&names, client.batch_get(names.clone()).await?);
    for (name, value) in names.iter().zip(found) {
        let count = if value.is_none() {
            0
        } else {
            u64::try_from(number(&value)?)?
        };
        model.with(|model| model.counters.check(name, count))?;
    }
    Ok(())
}

/// The value of each key, in order.
fn values(keys: &[String], found: Vec<KvPair>) -> Vec<Value> {
    let value = |key: &String| {
        let pair = found
            .iter()
            .find(|pair| pair.key() == &tikv_client::Key::from(key.clone()));
        pair.map(|pair| pair.value().clone())
    };
    keys.iter().map(value).collect()
}

fn number(value: &Value) -> anyhow::Result<i64> {
    let bytes = value.as_ref().context("a number is missing")?;
    std::str::from_utf8(bytes)?
        .parse()
        .with_context(|| format!("a number: {bytes:?}"))
}

fn account_key(account: usize) -> String {
    format!("account/{account:02}")
}

fn group_key(group: &str, n: usize) -> String {
    format!("{group}/{n}")
}

/// All receipts of a round and of no other.
fn receipt_prefix(round: u32) -> String {
    format!("receipt/{round:04}/")
}

fn environment(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().unwrap())
}

fn seed() -> u64 {
    let seed = environment("CRASH_SEED").unwrap_or_else(|| RandomState::new().hash_one(0));
    // Shown when the test fails.
    println!("CRASH_SEED={seed} repeats the choices of this run");
    seed
}

#[test]
fn nothing_is_lost_in_a_hundred_kills() {
    let kills = environment("CRASH_KILLS");
    let kills = kills.map_or(KILLS, |kills| kills.try_into().unwrap());
    let mut crashes = Crashes::start(seed());
    // On a busy machine the clients get less done per round, so more rounds may be needed. These
    // are longer, because the clients may need all of a short one to connect.
    let (mut round, mut least) = (0, 0);
    while round < kills || least < u64::from(kills) {
        assert!(
            round < 3 * kills,
            "{least} operations of one kind is no load"
        );
        if let Err(error) = crashes.round(round, if round < kills { 1 } else { 5 }) {
            panic!("kill {round}: {error:?}");
        }
        round += 1;
        least = crashes.model.with(|model| {
            let done = &model.acknowledged;
            let counts = [done.raw, done.swaps, done.groups, done.transfers];
            counts.into_iter().fold(done.timestamps, u64::min)
        });
    }
    crashes
        .model
        .with(|model| println!("{round} kills: {:?}", model.acknowledged));
    crashes.runtime.block_on(crashes.server.stop()).unwrap();
}

/// The checker must be able to fail: here the disk forgets what was acknowledged since a copy of it
/// was made, as a disk would that never wrote it.
#[test]
fn a_server_that_forgets_is_caught() {
    let mut crashes = Crashes::start(seed());
    let length = Duration::from_millis(LOAD_MS_MAX);
    crashes.load(length, End::Kill);
    crashes.runtime.block_on(crashes.server.restart()).unwrap();
    crashes
        .runtime
        .block_on(check(&crashes.server, &crashes.model))
        .unwrap();
    crashes.runtime.block_on(crashes.server.stop()).unwrap();
    let earlier = crashes.server.copy_home().unwrap();

    crashes.runtime.block_on(crashes.server.restart()).unwrap();
    crashes.model.with(|model| model.round = 1);
    // Until something that can be forgotten was acknowledged.
    let before = crashes.model.with(|model| model.acknowledged.transfers);
    while crashes.model.with(|model| model.acknowledged.transfers) == before {
        crashes.load(length, End::Clients);
    }
    crashes.server.kill().unwrap();
    // PD has lost its state too, which would be detected first.
    crashes
        .model
        .with(|model| model.timestamps = Timestamps::default());
    let forgetful = crashes
        .runtime
        .block_on(TikvServer::builder().start_in(earlier))
        .unwrap();
    let error = crashes
        .runtime
        .block_on(check(&forgetful, &crashes.model))
        .unwrap_err();
    let output = format!("{error:?}");
    assert!(output.contains("acknowledged"), "{output}");
}
