//! sysbench and TPC-C through TiDB, against TiKV and the last release. TiDB's own CPU time does not
//! count. `TIDB_SERVER`, `SYSBENCH` and `GO_TPC` name the programs.

use std::path::Path;

use super::line::{Line, Target};
use super::rivals::{self, BLOCK_CACHE_MIB, Both, Rival, Work, scaled};
use crate::lab::Lab;
use crate::load::sql::{Sysbench, Tpcc};
use crate::procfs;
use crate::target::{Layout, Stores, Tidb};

const EFFICIENCY_GOAL: f64 = 2.0;

/// Each script, with its transactions in a run of the quick mode.
const SYSBENCH_SCRIPTS: [(&str, u64); 2] = [("oltp_point_select", 8_000), ("oltp_read_write", 300)];

/// The transactions of a TPC-C run in the quick mode.
const TPCC_TRANSACTIONS: u64 = 320;

/// TiDB and its cluster.
struct Database {
    tidb: Tidb,
    stores: Stores,
}

/// Calls `measure` with the program in `variable`, and new databases for each rival.
fn with_databases(
    lab: &mut Lab,
    scenario: &str,
    variable: &str,
    measure: impl Fn(&mut Lab, &Path, &Rival, &Both<Database>) -> anyhow::Result<Vec<Line>>,
) -> anyhow::Result<Vec<Line>> {
    let (tidb_program, program) = match (rivals::program("TIDB_SERVER"), rivals::program(variable))
    {
        (Ok(tidb_program), Ok(program)) => (tidb_program, program),
        (Err(reason), _) | (_, Err(reason)) => return Ok(rivals::not_measured(scenario, reason)),
    };

    rivals::against_each(scenario, |rival| {
        let sides = rivals::start_both(lab, rival, |build| {
            let stores = Stores::start(&lab.tokio, build, Layout::Automatic, BLOCK_CACHE_MIB)?;
            let tidb = Tidb::start(&tidb_program, stores.pd())?;
            Ok(Database { tidb, stores })
        })?;

        measure(lab, &program, rival, &sides)
    })
}

pub(super) fn sysbench(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    with_databases(lab, "sysbench", "SYSBENCH", compare_sysbench)
}

pub(super) fn tpcc(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    with_databases(lab, "tpcc", "GO_TPC", compare_tpcc)
}

fn compare_sysbench(
    lab: &mut Lab,
    program: &Path,
    rival: &Rival,
    sides: &Both<Database>,
) -> anyhow::Result<Vec<Line>> {
    let rows = scaled(lab.settings, 50_000);
    let sysbench = Sysbench { program, rows };

    sides.try_map(|Database { tidb, stores }| {
        sysbench.prepare(tidb)?;
        procfs::until_compactions_end(&stores.pids())
    })?;

    let mut lines = Vec::new();
    for (script, quick_transactions) in SYSBENCH_SCRIPTS {
        let transactions = scaled(lab.settings, quick_transactions);

        let work = Work {
            scenario: "sysbench",
            name: &format!("sysbench {script}"),
            stores: |database: &Database| &database.stores,
            run: &|database, _| sysbench.run(&database.tidb, script, transactions),
        };
        lines.push(work.compare(lab, sides, rival, EFFICIENCY_GOAL)?.line);
    }
    Ok(lines)
}

fn compare_tpcc(
    lab: &mut Lab,
    program: &Path,
    rival: &Rival,
    sides: &Both<Database>,
) -> anyhow::Result<Vec<Line>> {
    let warehouses = scaled(lab.settings, 1).max(1);
    let transactions = scaled(lab.settings, TPCC_TRANSACTIONS);
    let tpcc = Tpcc {
        program,
        warehouses,
    };

    let load = Work {
        scenario: "tpcc",
        name: "TPC-C load",
        stores: |database: &Database| &database.stores,
        run: &|database, _| tpcc.load(&database.tidb),
    };
    let costs = load.round(lab, sides, 1)?;

    let [our_mb, their_mb] =
        [&costs.ours, &costs.rival].map(|cost| cost.counts.written_bytes / 1_000_000);
    let written = rival
        .line(
            "tpcc",
            "TPC-C load: bytes written to disk",
            Target::AtMost(0.7),
        )
        .value(costs.ratio(|cost| cost.counts.written_bytes as f64), "")
        .remark(format!(
            "{our_mb} against {their_mb} MB; warehouses: {warehouses}"
        ));

    let run = Work {
        name: "TPC-C",
        run: &|database: &Database, _| tpcc.run(&database.tidb, transactions),
        ..load
    };
    let comparison = run.compare(lab, sides, rival, EFFICIENCY_GOAL)?;

    Ok(vec![written, comparison.line])
}
