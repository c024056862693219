//! What it costs a store when TiDB's GC destroys many small tables.
//!
//! The dropped tables lie between live ones, in the same SSTs. A store that compacts each destroyed
//! range rewrites the live data once for each table. The test asserts the bytes written, which do
//! not depend on the machine's load, and only prints the CPU time.

use test_cluster::TikvServer;

use crate::blocking::{ctl, wait_until};
use crate::dataset::{self, COLUMNS, Dataset};
use crate::gc;
use crate::replicated::ReplicatedCluster;
use test_tools::mysql::Connection;

const DROPPED_TABLES: usize = 130;
const DROPPED_TABLES_PER_LIVE_TABLE: usize = 13;
const ROWS_PER_DROPPED_TABLE: usize = 5;

/// About 2 MB, or 20 MB in all live tables.
const ROWS_PER_LIVE_TABLE: usize = 10_000;

/// Half of one rewrite of the live data. A server needs about 0.5 MB for its logs, because TiDB
/// records each destroyed range in transactions.
const WRITTEN_BYTES_MAX: u64 = 10_000_000;

/// The unit of CPU times in `/proc`.
const CLOCK_TICKS_PER_SECOND: f64 = 100.0;

/// The positions of `utime` and `stime` among the fields after the name in `/proc/PID/stat`.
const USER_TIME_FIELD: usize = 11;
const SYSTEM_TIME_FIELD: usize = 12;

/// What a server's process has used since its start.
struct Usage {
    cpu_seconds: f64,
    written_bytes: u64,
}

impl Usage {
    fn of(server: &TikvServer) -> Usage {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", server.pid())).unwrap();
        let (_, after_name) = stat.rsplit_once(')').unwrap();
        let fields = Vec::from_iter(after_name.split_whitespace());
        let user_ticks: f64 = fields[USER_TIME_FIELD].parse().unwrap();
        let system_ticks: f64 = fields[SYSTEM_TIME_FIELD].parse().unwrap();

        // Unlike `write_bytes`, `wchar` depends neither on the file system nor on syncs.
        let io = std::fs::read_to_string(format!("/proc/{}/io", server.pid())).unwrap();
        let written_bytes = io.lines().find_map(|line| line.strip_prefix("wchar: "));

        Usage {
            cpu_seconds: (user_ticks + system_ticks) / CLOCK_TICKS_PER_SECOND,
            written_bytes: written_bytes.unwrap().parse().unwrap(),
        }
    }

    fn of_each(servers: &[TikvServer]) -> Vec<Usage> {
        servers.iter().map(Usage::of).collect()
    }
}

/// Creates and fills a table, and returns its ID. IDs, and so keys, grow in the order of creation.
fn load_table(sql: &mut Connection, table: &str, dataset: &Dataset) -> u64 {
    sql.run(&format!("create table {table} {COLUMNS}"));
    sql.run(&dataset.insert_statement(table));

    sql.number(&gc::select_table_id(table))
}

/// Moves all data of every store from the memtables into the SSTs of the last level.
fn compact(cluster: &ReplicatedCluster) {
    let pd_endpoints = cluster.servers[0].pd_endpoints();
    let output = ctl(&pd_endpoints, "compact").output().unwrap();

    assert!(output.status.success(), "{output:?}");
}

/// Waits for TiDB's GC run, and returns what each server used while the ranges were destroyed. That
/// includes the server's other work in this time, such as PD's and TiDB's bookkeeping.
fn measure_destruction(sql: &mut Connection, servers: &[TikvServer]) -> Vec<Usage> {
    // A sample counts as the start only if no range is done after it, so the minutes before the
    // first request are not measured.
    let mut usage_at_start = Usage::of_each(servers);
    wait_until("TiDB's GC has destroyed the dropped tables", || {
        let sample = Usage::of_each(servers);
        let destroyed_ranges = sql.number(gc::COUNT_DESTROYED_RANGES);
        if destroyed_ranges == 0 {
            usage_at_start = sample;
        }

        destroyed_ranges >= DROPPED_TABLES as u64
    });
    let usage_at_end = Usage::of_each(servers);

    std::iter::zip(usage_at_start, usage_at_end)
        .map(|(start, end)| Usage {
            cpu_seconds: end.cpu_seconds - start.cpu_seconds,
            written_bytes: end.written_bytes - start.written_bytes,
        })
        .collect()
}

#[test]
fn destroying_small_tables_does_not_rewrite_live_data() {
    let Some(mut cluster) = ReplicatedCluster::start("") else {
        return;
    };
    let mut sql = cluster.tidb.connect();

    // GC stays off until all tables are dropped, so that one run destroys them. An automatic
    // ANALYZE would add to the measured work.
    sql.run("set global tidb_gc_enable = off");
    sql.run("set global tidb_enable_auto_analyze = off");

    let small_dataset = Dataset::generate(0, ROWS_PER_DROPPED_TABLE);
    let mut live_tables = Vec::new();
    let mut dropped_table_ids = Vec::new();
    for number in 0..DROPPED_TABLES {
        if number % DROPPED_TABLES_PER_LIVE_TABLE == 0 {
            let table = format!("live_{number}");
            let dataset = Dataset::generate(number as u64, ROWS_PER_LIVE_TABLE);
            load_table(&mut sql, &table, &dataset);
            live_tables.push((table, dataset));
        }

        let table_id = load_table(&mut sql, &format!("dropped_{number}"), &small_dataset);
        dropped_table_ids.push(table_id);
    }

    let ts_before_drops = sql.current_ts();
    for number in 0..DROPPED_TABLES {
        sql.run(&format!("drop table dropped_{number}"));
    }
    compact(&cluster);

    sql.run(&gc::backdate_drops(&dropped_table_ids));
    gc::shorten_run_interval(&mut sql);
    sql.run("set global tidb_gc_enable = on");

    let costs = measure_destruction(&mut sql, &cluster.servers);
    for (server_index, cost) in costs.iter().enumerate() {
        println!(
            "server {server_index}: destroying {DROPPED_TABLES} tables took {:.2} s of CPU and \
             wrote {} bytes",
            cost.cpu_seconds, cost.written_bytes
        );
    }
    for cost in &costs {
        assert!(
            cost.written_bytes < WRITTEN_BYTES_MAX,
            "a server rewrote live data"
        );
    }

    for (table, dataset) in &live_tables {
        dataset.assert_matches(table, &sql.run(&dataset::select_all(table)));
    }

    // The safe point is still below this snapshot, which would show any row that a store has kept.
    sql.run(&format!("set tidb_snapshot = '{ts_before_drops}'"));
    for number in 0..DROPPED_TABLES {
        let rows = sql.run(&dataset::select_all(&format!("dropped_{number}")));
        assert!(rows.is_empty(), "dropped_{number} still has {rows:?}");
    }

    cluster.assert_healthy();
}
