//! What roles and encryption at rest cost, in server CPU per operation of YCSB A and C.
//!
//! The operations come from the `client` crate, because go-ycsb cannot connect with TLS. The goals
//! allow a few percent, which is less than a shared machine varies from second to second. So both
//! sides do the same operations at the same time, and start each workload with compacted data.
//! Otherwise one side has more SSTs to search, or compacts a round later than the other.

use std::time::Instant;

use anyhow::ensure;
use client::Client;
use futures::future::try_join_all;
use test_cluster::TikvServer;
use tokio::runtime::Runtime;

use super::line::{Line, Target};
use super::rivals::{Both, scaled};
use crate::lab::Lab;
use crate::procfs;
use crate::random::Random;
use crate::sample::Sample;
use crate::target::{GRANTED_FAMILY, Protected, Protection, key};

const SCENARIO: &str = "security-cost";

const RECORD_BYTES: usize = 1000;
const RECORDS_PER_TRANSACTION: u64 = 250;
const TASKS: u64 = 32;

const CACHED_RECORDS: u64 = 20_000;
/// Ten times the block cache of [`CONFIG`].
const UNCACHED_RECORDS: u64 = 320_000;

/// The memtables are small, so that each round pays for flushes and compactions.
const CONFIG: &str = "[storage.block-cache]\ncapacity = '32MiB'\n\
    [rocksdb.defaultcf]\nwrite-buffer-size = '4MiB'";

#[derive(Clone, Copy)]
struct Workload {
    name: &'static str,
    update_percent: u64,
    /// The operations of a round in the quick mode.
    quick_ops: u64,
}

const WORKLOADS: [Workload; 2] = [
    Workload {
        name: "A",
        update_percent: 50,
        quick_ops: 4_000,
    },
    Workload {
        name: "C",
        update_percent: 0,
        quick_ops: 12_000,
    },
];

/// Two servers, and the goal for the ratio of their CPU times.
struct Plan {
    label: &'static str,
    protection: Both<Protection>,
    records: u64,
    goal: f64,
}

const ROLES: Plan = Plan {
    label: "roles ÷ TLS alone",
    protection: Both {
        ours: Protection::Roles,
        rival: Protection::Tls,
    },
    records: CACHED_RECORDS,
    goal: 1.03,
};

const ENCRYPTION: Plan = Plan {
    label: "encrypted ÷ plain, data of ten block caches",
    protection: Both {
        ours: Protection::Encryption,
        rival: Protection::None,
    },
    records: UNCACHED_RECORDS,
    goal: 1.10,
};

pub(super) fn cost(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let mut lines = ROLES.run(lab)?;
    lines.extend(ENCRYPTION.run(lab)?);
    Ok(lines)
}

impl Plan {
    fn line(&self, workload: Workload) -> Line {
        let what = format!(
            "YCSB {}: server CPU per operation, {}",
            workload.name, self.label
        );
        Line::new(SCENARIO, what).target(Target::AtMost(self.goal))
    }

    fn run(&self, lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
        let runtime = Runtime::new()?;
        let records = lab.settings.amount(self.records);

        let start = |protection| {
            Protected::start(&runtime, TikvServer::builder().config(CONFIG), protection)
        };
        let start_both = || {
            let ours = start(self.protection.ours)?;
            let rival = start(self.protection.rival)?;

            let loads = [&ours, &rival].map(|side| load(&side.client, records));
            runtime.block_on(try_join_all(loads))?;
            Ok(Both { ours, rival })
        };
        let what = format!("{SCENARIO}: start and load two servers for {}", self.label);
        let sides = lab.progress.prepare(&what, start_both)?;

        let mut lines = Vec::new();
        for workload in WORKLOADS {
            let line = self.line(workload);
            sides.try_map(Protected::compact)?;

            let ratio = lab.repeat(line.target, |lab, number| {
                let round = Round {
                    workload,
                    records,
                    ops_per_task: scaled(lab.settings, workload.quick_ops) / TASKS,
                    seed: number as u64,
                };
                let samples = lab.progress.during(
                    &format!("{}, round {number}", line.what),
                    || round.run(&runtime, &sides),
                    |samples| format!("{:.3}", cpu_ratio(samples)),
                )?;

                lab.record(SCENARIO, &line.what, &format!("A{number}"), &samples.ours);
                lab.record(SCENARIO, &line.what, &format!("B{number}"), &samples.rival);
                Ok(cpu_ratio(&samples))
            })?;
            lines.push(line.estimate(ratio, ""));
        }
        Ok(lines)
    }
}

fn cpu_ratio(samples: &Both<Sample>) -> f64 {
    samples.ratio(Sample::server_cpu_us_per_op)
}

async fn load(client: &Client, records: u64) -> anyhow::Result<()> {
    let mut random = Random::new(0);

    for first in (0..records).step_by(RECORDS_PER_TRANSACTION as usize) {
        let mut transaction = client.begin().await?;

        for number in first..records.min(first + RECORDS_PER_TRANSACTION) {
            let value = random.bytes(RECORD_BYTES);
            transaction.put(key(GRANTED_FAMILY, number), value).await?;
        }
        transaction.commit().await?;
    }
    Ok(())
}

/// The operations that each side does in one round.
#[derive(Clone, Copy)]
struct Round {
    workload: Workload,
    records: u64,
    ops_per_task: u64,
    seed: u64,
}

impl Round {
    /// The CPU time includes the compactions that go on after the last operation.
    fn run(self, runtime: &Runtime, sides: &Both<Protected>) -> anyhow::Result<Both<Sample>> {
        let pids = [sides.ours.pid(), sides.rival.pid()];
        procfs::until_compactions_end(&pids)?;

        let cpu_times = || sides.try_map(|side| procfs::cpu_time(side.pid()));
        let before = cpu_times()?;
        let began = Instant::now();

        let mut tasks = Vec::new();
        for task in 0..TASKS {
            let clients = [sides.ours.client.clone(), sides.rival.client.clone()];
            tasks.push(runtime.spawn(self.run_task(clients, task)));
        }
        for outcome in runtime.block_on(try_join_all(tasks))? {
            outcome?;
        }

        let elapsed = began.elapsed();
        procfs::until_compactions_end(&pids)?;
        let after = cpu_times()?;

        let ops = self.ops_per_task * TASKS;
        Ok(Both {
            ours: Sample::of_work(ops, elapsed, after.ours - before.ours),
            rival: Sample::of_work(ops, elapsed, after.rival - before.rival),
        })
    }

    /// Sends each operation to both sides, so that neither runs ahead and has the machine alone.
    async fn run_task(self, mut clients: [Client; 2], task: u64) -> anyhow::Result<()> {
        let mut random = Random::new(self.seed * TASKS + task);

        for _ in 0..self.ops_per_task {
            let record = key(GRANTED_FAMILY, random.below(self.records));
            let is_update = random.below(100) < self.workload.update_percent;
            let value = is_update.then(|| random.bytes(RECORD_BYTES));

            // The side that is asked first alternates.
            clients.reverse();
            let operations = clients
                .iter()
                .map(|client| operate(client, &record, value.as_deref()));
            try_join_all(operations).await?;
        }
        Ok(())
    }
}

/// Updates a record, or reads it if there is no `value`.
async fn operate(client: &Client, record: &[u8], value: Option<&[u8]>) -> anyhow::Result<()> {
    let Some(value) = value else {
        ensure!(client.get(record).await?.is_some(), "a record is missing");
        return Ok(());
    };

    let record = record.to_vec();
    let value = value.to_vec();
    let update = async move |transaction: &mut client::Transaction| {
        transaction.put(record.clone(), value.clone()).await
    };
    Ok(client.transact(update).await?)
}
