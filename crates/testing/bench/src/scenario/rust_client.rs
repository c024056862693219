//! The `client` crate against the published `tikv-client`, as tasks of one tokio runtime.

use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, ensure};
use tikv_client::{CheckLevel, RawClient, TransactionClient, TransactionOptions};
use tokio::runtime::Runtime;

use super::line::{Line, Target};
use crate::lab::{Lab, Load};
use crate::random::Random;
use crate::sample::Sample;
use crate::target::{Tikv, VALUE_BYTES, key};
use crate::window::measure;

const SCENARIO: &str = "rust-client";
const TASKS: usize = 256;
const KEYS: u64 = 10_000;

/// The clients under comparison, on one server.
struct Clients {
    ours: client::Client,
    raw: RawClient,
    transactional: TransactionClient,
}

pub(super) fn rust_client(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let tikv = Tikv::start(&lab.tokio, &lab.env)?;
    let runtime = Runtime::new().context("failed to start the runtime of the clients")?;
    let clients = Arc::new(runtime.block_on(connect_and_load(&tikv))?);

    let tasks = Tasks {
        runtime: &runtime,
        clients: &clients,
        server_pid: tikv.pid(),
    };
    let throughput = |what: &str| {
        let what = format!("{what} a second ÷ tikv-client, {TASKS} tasks");
        Line::new(SCENARIO, what).target(Target::AtLeast(3.0))
    };

    let gets = lab.compare(
        throughput("raw gets"),
        &tasks.load("gets by client", TASKS, our_get),
        &tasks.load("gets by tikv-client", TASKS, their_get),
        Sample::ops_per_second,
    )?;
    let transactions = lab.compare(
        throughput("transactions of a get and a put"),
        &tasks.load("transactions by client", TASKS, our_transaction),
        &tasks.load("transactions by tikv-client", TASKS, their_transaction),
        Sample::ops_per_second,
    )?;
    let latency = lab.compare(
        Line::new(SCENARIO, "latency of one raw get ÷ tikv-client").target(Target::AtMost(1.1)),
        &tasks.load("gets by client", 1, our_get),
        &tasks.load("gets by tikv-client", 1, their_get),
        Sample::median_us,
    )?;

    Ok(vec![gets, transactions, latency])
}

async fn connect_and_load(tikv: &Tikv) -> anyhow::Result<Clients> {
    let endpoints = tikv.pd_endpoints();
    let ours = client::Client::connect(&endpoints.join(",")).await?;

    let value = Random::new(0).bytes(VALUE_BYTES);
    let pairs = (0..KEYS).map(|number| (key(b'r', number), value.clone()));
    ours.raw().batch_put(pairs).await?;

    Ok(Clients {
        ours,
        raw: RawClient::new(endpoints.clone()).await?,
        transactional: TransactionClient::new(endpoints).await?,
    })
}

/// One operation of a task.
struct Operation {
    clients: Arc<Clients>,
    /// No other task writes the keys of this number, so that no transaction conflicts.
    task: u64,
    random: u64,
}

impl Operation {
    fn raw_key(&self) -> Vec<u8> {
        key(b'r', self.random % KEYS)
    }

    /// `family` keeps the keys of the two clients apart.
    fn own_key(&self, family: u8) -> Vec<u8> {
        key(family, self.task * KEYS + self.random % KEYS)
    }
}

async fn our_get(operation: Operation) -> anyhow::Result<()> {
    let value = operation
        .clients
        .ours
        .raw()
        .get(operation.raw_key())
        .await?;

    ensure!(value.is_some(), "a key is missing");
    Ok(())
}

async fn their_get(operation: Operation) -> anyhow::Result<()> {
    let value = operation.clients.raw.get(operation.raw_key()).await?;

    ensure!(value.is_some(), "a key is missing");
    Ok(())
}

async fn our_transaction(operation: Operation) -> anyhow::Result<()> {
    let key = operation.own_key(b'v');
    let mut transaction = operation.clients.ours.begin().await?;

    transaction.get(&key).await?;
    transaction.put(&key, vec![0; VALUE_BYTES]).await?;
    transaction.commit().await?;
    Ok(())
}

/// With its default commit protocol, which has two phases.
async fn their_transaction(operation: Operation) -> anyhow::Result<()> {
    let key = operation.own_key(b'w');
    let options = TransactionOptions::new_optimistic().drop_check(CheckLevel::None);
    let mut transaction = operation
        .clients
        .transactional
        .begin_with_options(options)
        .await?;

    transaction.get(key.clone()).await?;
    transaction.put(key, vec![0; VALUE_BYTES]).await?;
    transaction.commit().await?;
    Ok(())
}

struct Tasks<'a> {
    runtime: &'a Runtime,
    clients: &'a Arc<Clients>,
    server_pid: u32,
}

impl Tasks<'_> {
    /// Returns a closed loop of `count` tasks, each of which repeats `run`.
    fn load<F>(&self, name: &str, count: usize, run: fn(Operation) -> F) -> Load<'_>
    where
        F: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        Load::new(format!("{name}, {count} tasks"), move |timing| {
            measure(timing, Some(self.server_pid), |workers| {
                for task in 0..count as u64 {
                    let mut worker = workers.worker();
                    let mut random = Random::fresh();
                    let clients = self.clients.clone();

                    self.runtime.spawn(async move {
                        while worker.goes_on() {
                            let started = Instant::now();
                            let operation = Operation {
                                clients: clients.clone(),
                                task,
                                random: random.below(u64::MAX),
                            };
                            worker.done(started, run(operation).await.map(|()| 1));
                        }
                    });
                }
                Ok(())
            })
        })
    }
}
