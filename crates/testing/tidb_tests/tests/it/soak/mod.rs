//! TPC-C beside every bulk job, TiDB's GC and server kills, on three servers with thread pools.
//!
//! 1. `go-tpc` runs transactions. One worker imports, truncates, indexes, backs up, drops and
//!    restores its own tables, and another indexes and backs up TPC-C's.
//! 2. The test kills and restarts one server at a time. It continues for `SOAK_MINUTES`, and beyond
//!    that until every kind of job has succeeded and GC has destroyed a range.
//! 3. It checks TPC-C's conditions, every index, and the rows of every loaded table.
//! 4. It restores the last backup of TPC-C, which must be a consistent snapshot.

mod followers;
mod jobs;

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use runtime::Rng;

use self::jobs::{LoadedTable, Progress, Worker};
use crate::replicated::ReplicatedCluster;
use crate::tpcc::{self, Tpcc};
use crate::{dataset, gc};
use test_tools::mysql::Connection;

const SERVER_CONFIG: &str = "
[raftstore]
store-pool-size = 4
apply-pool-size = 4
store-io-pool-size = 1
max-inline-round-time = '0s'
";

const DEFAULT_MINUTES: u64 = 3;

/// How long the test waits beyond `SOAK_MINUTES` for a job or for GC to succeed.
const OVERTIME_MAX: Duration = Duration::from_secs(15 * 60);

/// From this length on, the safe point must pass the start of the workload. It trails the clock by
/// ten minutes, a GC run takes three, and a kill may fail a run.
const LENGTH_FOR_VERSION_GC: Duration = Duration::from_secs(25 * 60);

const SECONDS_BETWEEN_KILLS_MIN: u64 = 20;
const SECONDS_BETWEEN_KILLS_SPREAD: u64 = 40;

/// Some restarts come before the other servers have elected new leaders, and some after.
const DOWNTIME_SECONDS_MAX: u64 = 20;

fn soak_length() -> Duration {
    let minutes = match std::env::var("SOAK_MINUTES") {
        Ok(minutes) => minutes.parse().expect("SOAK_MINUTES is not a number"),
        Err(_) => DEFAULT_MINUTES,
    };

    Duration::from_secs(60 * minutes)
}

/// Waits for a while, kills a random server, and restarts it after a random downtime.
fn kill_one_server(cluster: &mut ReplicatedCluster, rng: &Rng, progress: &Progress) {
    let uptime_seconds = SECONDS_BETWEEN_KILLS_MIN + rng.below(SECONDS_BETWEEN_KILLS_SPREAD);
    thread::sleep(Duration::from_secs(uptime_seconds));

    let server_index = rng.below(cluster.servers.len() as u64) as usize;
    cluster.kill(server_index);
    progress.report(&format!("killed server {server_index}"));
    thread::sleep(Duration::from_secs(rng.below(DOWNTIME_SECONDS_MAX)));

    cluster.restart(server_index);
    progress.report(&format!("restarted server {server_index}"));
}

fn has_gc_destroyed_a_range(sql: &mut Connection) -> bool {
    // The query may fail right after a restart. The caller asks again after the next one.
    sql.query(gc::COUNT_DESTROYED_RANGES)
        .is_ok_and(|rows| rows != [["0"]])
}

/// Returns the safe point that PD has published, below which the stores collect versions.
fn gc_safe_point(cluster: &ReplicatedCluster) -> u64 {
    let body = cluster.get_from_pd("/pd/api/v1/gc/safepoint");

    let (_, after_name) = body.split_once("\"gc_safe_point\":").expect(&body);
    let digits = after_name
        .trim_start()
        .split(|character: char| !character.is_ascii_digit())
        .next();

    digits.unwrap().parse().expect(&body)
}

/// Compares the indexes of every table in a database with its rows.
fn admin_check_tables(sql: &mut Connection, database: &str) {
    for table in sql.run(&format!("show tables from {database}")).concat() {
        sql.run(&format!("admin check table {database}.{table}"));
    }
}

fn check_loaded_tables(sql: &mut Connection, tables: &[LoadedTable]) {
    for LoadedTable { name, dataset } in tables {
        dataset.assert_matches(name, &sql.run(&dataset::select_all(name)));
    }

    admin_check_tables(sql, "test");
}

/// Each payment adds one row to TPC-C's history.
fn count_payments(sql: &mut Connection) -> u64 {
    sql.number(&format!("select count(*) from {}.history", tpcc::DATABASE))
}

#[test]
fn tpcc_and_bulk_jobs_keep_their_data_under_gc_and_kills() {
    let length = soak_length();
    let Some(go_tpc) = test_tools::skip::program("GO_TPC") else {
        return;
    };
    let Some(mut cluster) = ReplicatedCluster::start(SERVER_CONFIG) else {
        return;
    };
    let mut sql = cluster.tidb.connect();
    gc::shorten_run_interval(&mut sql);

    let tpcc = Tpcc::new(go_tpc, &cluster.tidb);
    tpcc.prepare();
    let initial_payments = count_payments(&mut sql);
    let workload_start_ts = sql.current_ts();

    let workload = tpcc.start();
    let progress = Arc::new(Progress::new());
    let table_worker = Worker::new(&mut cluster.tidb, &progress);
    let table_jobs = thread::spawn(|| table_worker.run_table_jobs());
    let tpcc_worker = Worker::new(&mut cluster.tidb, &progress);
    let tpcc_jobs = thread::spawn(|| tpcc_worker.run_tpcc_jobs());

    let rng = Rng::from_os();
    let mut kills = 0;
    loop {
        kill_one_server(&mut cluster, &rng, &progress);
        kills += 1;

        // Before `stop`, a worker ends only by a panic.
        assert!(
            !table_jobs.is_finished() && !tpcc_jobs.is_finished(),
            "a worker has failed"
        );

        let is_covered = progress.has_every_job_succeeded() && has_gc_destroyed_a_range(&mut sql);
        if is_covered && progress.elapsed() >= length {
            break;
        }
        assert!(
            progress.elapsed() < length + OVERTIME_MAX,
            "a kind of job has never succeeded, or GC has destroyed no range"
        );
    }

    progress.stop();
    let loaded_tables = table_jobs.join().unwrap();
    let tpcc_backup = tpcc_jobs.join().unwrap().unwrap();
    let acknowledged_payments = workload.stop();

    let destroyed_ranges = sql.number(gc::COUNT_DESTROYED_RANGES);
    progress.print_outcomes();
    progress.report(&format!(
        "stopped after {kills} kills and {destroyed_ranges} destroyed ranges"
    ));

    // TPC-C's conditions would still hold if a whole transaction were lost.
    let stored_payments = count_payments(&mut sql) - initial_payments;
    assert!(
        stored_payments >= acknowledged_payments,
        "{acknowledged_payments} payments were acknowledged, but {stored_payments} are stored"
    );

    tpcc.check();
    admin_check_tables(&mut sql, tpcc::DATABASE);
    check_loaded_tables(&mut sql, &loaded_tables);
    progress.report(&format!(
        "checked TPC-C and {} loaded tables",
        loaded_tables.len()
    ));

    let database = tpcc::DATABASE;
    sql.run(&format!("drop database {database}"));
    sql.run(&format!(
        "restore database {database} from '{tpcc_backup}' checksum = true"
    ));
    tpcc.check();
    admin_check_tables(&mut sql, database);
    progress.report("checked the last backup of TPC-C");

    let safe_point = gc_safe_point(&cluster);
    progress.report(&format!(
        "the safe point is {safe_point}; TPC-C began at {workload_start_ts}"
    ));
    if length >= LENGTH_FOR_VERSION_GC {
        assert!(
            safe_point > workload_start_ts,
            "the safe point has not reached TPC-C's writes"
        );
    }

    cluster.assert_healthy();
}
