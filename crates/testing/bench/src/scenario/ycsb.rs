//! go-ycsb on three stores, against TiKV and the last release. `GO_YCSB` names the program.

use std::path::Path;

use super::line::{Line, Target};
use super::rivals::{self, BLOCK_CACHE_MIB, Comparison, Rival, Work, scaled};
use crate::lab::Lab;
use crate::load::ycsb::{Api, Workload, Ycsb};
use crate::procfs;
use crate::sample::Sample;
use crate::sequential::Estimate;
use crate::target::{Layout, Stores};

pub(super) const REGIONS: usize = 12;

/// The threads of the first load, which is not measured.
const FILL_THREADS: u64 = 128;

/// Measured loads insert records from this number on, above those that D and E insert.
const FIRST_NEW_RECORD: u64 = 1_000_000_000;
/// The distance between the records of two measured loads.
const NEW_RECORDS_MAX: u64 = 1_000_000;

/// Each workload, with its operations in a run of the quick mode. Those take a second or two.
const ALL_WORKLOADS: [(Workload, u64); 7] = [
    (Workload::Load, 3_000),
    (Workload::A, 3_000),
    (Workload::B, 7_000),
    (Workload::C, 10_000),
    (Workload::D, 7_000),
    (Workload::E, 2_500),
    (Workload::F, 3_000),
];

/// The clusters, the data and the runs of a comparison.
#[derive(Clone, Copy)]
pub(super) struct Plan {
    pub(super) scenario: &'static str,
    /// What tells its lines from those of the other plans.
    pub(super) label: &'static str,
    /// `None` leaves the regions to the default settings.
    regions: Option<usize>,
    block_cache_mib: u64,
    field_bytes: u64,
    records: u64,
    threads: &'static [u64],
    pub(super) workloads: &'static [(Workload, u64)],
    /// Multiplies the operations of each workload.
    length: u64,
    goal: f64,
}

impl Plan {
    /// Returns the plan for records of 1 KB that fit into the block cache.
    pub(super) fn cached(lab: &Lab) -> Plan {
        Plan {
            scenario: "ycsb",
            label: "12 regions",
            regions: Some(REGIONS),
            block_cache_mib: BLOCK_CACHE_MIB,
            field_bytes: 100,
            records: scaled(lab.settings, 15_000).max(10_000),
            threads: &[32, 256],
            workloads: &ALL_WORKLOADS,
            length: 1,
            goal: 2.0,
        }
    }

    /// Compares all workloads, on new clusters for each API. The workload changes fastest.
    pub(super) fn run(
        &self,
        lab: &mut Lab,
        program: &Path,
        rival: &Rival,
    ) -> anyhow::Result<Vec<Comparison>> {
        let mut comparisons = self.run_api(lab, program, rival, Api::Raw)?;
        comparisons.extend(self.run_api(lab, program, rival, Api::Txn)?);
        Ok(comparisons)
    }

    fn run_api(
        &self,
        lab: &mut Lab,
        program: &Path,
        rival: &Rival,
        api: Api,
    ) -> anyhow::Result<Vec<Comparison>> {
        let ycsb = |stores: &Stores| Ycsb {
            program,
            pd: stores.pd(),
            api,
            field_bytes: self.field_bytes,
        };

        let split_keys = self
            .regions
            .map(|count| api.split_keys(self.records, count));
        let layout = split_keys
            .as_deref()
            .map_or(Layout::Automatic, Layout::Fixed);

        let sides = rivals::start_both(lab, rival, |build| {
            let stores = Stores::start(&lab.tokio, build, layout, self.block_cache_mib)?;
            ycsb(&stores).load(0..self.records, FILL_THREADS)?;
            procfs::until_compactions_end(&stores.pids())?;
            stores.take_background_cpu()?;
            Ok(stores)
        })?;

        let mut comparisons = Vec::new();
        for &threads in self.threads {
            for &(workload, quick_ops) in self.workloads {
                let ops = (scaled(lab.settings, quick_ops) * self.length).max(threads);

                let run = |stores: &Stores, round: usize| {
                    if workload != Workload::Load {
                        return ycsb(stores).run(workload, self.records, threads, ops);
                    }

                    // Every load inserts records of its own.
                    let first = FIRST_NEW_RECORD * threads + NEW_RECORDS_MAX * round as u64;
                    ycsb(stores).load(first..first + ops, threads)
                };

                let api_name = api.name();
                let workload_name = workload.name();

                let work = Work {
                    scenario: self.scenario,
                    name: &format!(
                        "YCSB {workload_name}, {api_name}, {threads} threads, {}",
                        self.label
                    ),
                    stores: |stores| stores,
                    run: &run,
                };
                comparisons.push(work.compare(lab, &sides, rival, self.goal)?);
            }
        }
        Ok(comparisons)
    }
}

/// Calls `measure` with go-ycsb and each rival.
fn with_ycsb(
    scenario: &str,
    mut measure: impl FnMut(&Path, &Rival) -> anyhow::Result<Vec<Line>>,
) -> anyhow::Result<Vec<Line>> {
    match rivals::program("GO_YCSB") {
        Ok(program) => rivals::against_each(scenario, |rival| measure(&program, rival)),
        Err(reason) => Ok(rivals::not_measured(scenario, reason)),
    }
}

fn lines_of(comparisons: Vec<Comparison>) -> Vec<Line> {
    let lines = comparisons.into_iter().map(|comparison| comparison.line);
    lines.collect()
}

/// Both sides have the same regions, led evenly.
pub(super) fn even_layout(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let plan = Plan::cached(lab);

    with_ycsb(plan.scenario, |program, rival| {
        let mut lines = lines_of(plan.run(lab, program, rival)?);

        let ratios: Vec<f64> = lines.iter().filter_map(|line| line.value).collect();
        let what = "YCSB, 12 regions: geometric mean of operations per server CPU-second";
        let mean = rival.line(plan.scenario, what, Target::AtLeast(2.5));

        lines.push(mean.value(Estimate::of(&ratios).value, ""));
        Ok(lines)
    })
}

/// Each side splits and moves its regions as it sees fit.
pub(super) fn default_layout(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let plan = Plan {
        scenario: "ycsb-defaults",
        label: "default settings",
        regions: None,
        // A run must last long enough for a load-based split.
        length: 3,
        goal: 1.5,
        ..Plan::cached(lab)
    };

    with_ycsb(plan.scenario, |program, rival| {
        let comparisons = plan.run(lab, program, rival)?;

        let estimates = |metric: fn(&Sample) -> f64| {
            let all = comparisons
                .iter()
                .map(|comparison| comparison.estimate(metric));

            let mut estimates: Vec<Estimate> = all.collect();
            estimates.sort_by(|left, right| left.value.total_cmp(&right.value));
            estimates
        };
        let line = |what: &str, goal, estimate: &Estimate| {
            let what = format!("YCSB, default settings: {what}");
            rival
                .line(plan.scenario, &what, goal)
                .estimate(*estimate, "")
        };

        let lowest_throughput = estimates(Sample::ops_per_second)
            .first()
            .map(|lowest| line("lowest throughput", Target::AtLeast(1.0), lowest));
        let highest_p99 = estimates(|sample| sample.latency_us.p99)
            .last()
            .map(|highest| line("highest p99", Target::AtMost(1.0), highest));

        let mut lines = lines_of(comparisons);
        lines.extend(lowest_throughput);
        lines.extend(highest_p99);
        Ok(lines)
    })
}

/// The data is ten times the block cache, in records of 1 KB and then of 64 KB.
pub(super) fn large_data(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    const SMALL_CACHE_MIB: u64 = 32;

    let uncached = Plan {
        scenario: "ycsb-large",
        label: "data of ten block caches",
        block_cache_mib: SMALL_CACHE_MIB,
        records: lab.settings.amount(10 * SMALL_CACHE_MIB * 1024),
        threads: &[32],
        workloads: &[
            (Workload::Load, 6_000),
            (Workload::A, 6_000),
            (Workload::C, 15_000),
        ],
        goal: 1.5,
        ..Plan::cached(lab)
    };
    let large_values = Plan {
        label: "64 KB values",
        field_bytes: 6_400,
        records: lab.settings.amount(8_000).max(2_000),
        workloads: &[
            (Workload::Load, 1_000),
            (Workload::A, 1_000),
            (Workload::C, 3_000),
        ],
        block_cache_mib: BLOCK_CACHE_MIB,
        ..uncached
    };

    with_ycsb(uncached.scenario, |program, rival| {
        let mut comparisons = uncached.run(lab, program, rival)?;
        comparisons.extend(large_values.run(lab, program, rival)?);
        Ok(lines_of(comparisons))
    })
}
