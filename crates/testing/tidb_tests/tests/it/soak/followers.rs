//! TiCDC and BR's log backup follow TPC-C through splits, merges and server kills.
//!
//! 1. TiCDC replicates to a second cluster, and a log backup runs from before the first table.
//! 2. `go-tpc` runs for `SOAK_MINUTES`. Meanwhile the test splits tables, which PD merges again,
//!    and kills one server at a time.
//! 3. The tables of the second cluster must come to equal those of the first.
//! 4. BR restores a third cluster to the middle of the run. Its tables must equal the first
//!    cluster's at that time, and meet TPC-C's conditions.

use runtime::Rng;
use test_tools::mysql::Connection;
use test_tools::skip::program;

use super::jobs::Progress;
use super::{admin_check_tables, kill_one_server, soak_length};
use crate::blocking::wait_until;
use crate::br::Br;
use crate::replicated::ReplicatedCluster;
use crate::ticdc::Ticdc;
use crate::tidb::Tidb;
use crate::tpcc::{self, DATABASE, Tpcc, digests};

const SPLITS: [&str; 2] = [
    "split table stock between (1, 1) and (1, 100000) regions 9",
    "split table customer between (1, 1, 1) and (1, 10, 3000) regions 5",
];

fn count_regions(sql: &mut Connection) -> usize {
    sql.run("show table stock regions").len()
}

/// Runs step 2. Returns a timestamp from the middle.
fn disturb(source: &mut ReplicatedCluster, progress: &Progress) -> u64 {
    let mut sql = source.tidb.connect();
    sql.run(&format!("use {DATABASE}"));

    let rng = Rng::from_os();
    let mut timestamps = Vec::new();
    let mut merges = 0;

    while progress.elapsed() < soak_length() || merges == 0 {
        for split in SPLITS {
            wait_until("the table is split", || sql.query(split).is_ok());
        }
        let regions = count_regions(&mut sql);

        kill_one_server(source, &rng, progress);
        timestamps.push(sql.current_ts());
        merges += regions.saturating_sub(count_regions(&mut sql));
    }

    progress.report(&format!(
        "{} kills, and at least {merges} merges",
        timestamps.len()
    ));
    timestamps[(timestamps.len() - 1) / 2]
}

#[test]
fn ticdc_and_log_backup_follow_tpcc_through_splits_merges_and_kills() {
    let programs = ["GO_TPC", "TICDC", "BR", "TIDB_SERVER"].map(program);
    let [Some(go_tpc), Some(ticdc), Some(br), Some(tidb)] = programs else {
        return;
    };
    let Some(mut source) = ReplicatedCluster::start("") else {
        return;
    };
    let pd = source.pd_endpoints();
    source.configure_pd(r#"{"split-merge-interval": "5s"}"#);

    // The last check reads the middle of the run.
    let mut sql = source.tidb.connect();
    sql.run("set global tidb_gc_life_time = '24h'");

    let (mut replica, replica_server) = Tidb::start_with_server(&tidb);
    let mut replica_sql = replica.connect();
    let ticdc = Ticdc::start(&ticdc, &pd, source.tidb.directory());
    ticdc.create_changefeed(&replica);

    let br = Br {
        program: br,
        home: source.tidb.directory().to_owned(),
    };
    let [log, full] = ["log", "full"].map(|name| br.storage(name));
    br.run(&pd, &format!("log start --task-name=all -s {log}"));

    tpcc::create_for_ticdc(&mut sql);

    let tpcc = Tpcc::new(go_tpc.clone(), &source.tidb);
    tpcc.prepare();
    let workload = tpcc.start();
    br.run(&pd, &format!("backup full -s {full}"));

    br.run(&pd, "log pause --task-name=all");
    assert!(br.run(&pd, "log status").contains("PAUSE"));
    br.run(&pd, "log resume --task-name=all");

    // TiDB ingests the index, so the log lacks its keys and BR builds it again.
    sql.run("alter table item add index by_name (i_name)");

    let progress = Progress::new();
    let middle = disturb(&mut source, &progress);
    workload.stop();

    // TiCDC applies a DDL job only after all earlier rows.
    sql.run("create table test.finished (id int primary key)");
    wait_until("TiCDC has caught up", || {
        replica_sql.query("select * from test.finished").is_ok()
    });

    let expected = digests(&mut sql);
    assert_eq!(expected.len(), tpcc::TABLES);
    assert_eq!(digests(&mut replica_sql), expected);
    progress.report(&format!("TiCDC has replicated {expected:?}"));
    drop((ticdc, replica, replica_server));

    wait_until("the log has the middle", || br.log_end(&pd) >= middle);
    br.run(&pd, "log stop --task-name=all");

    let (mut restored, restored_server) = Tidb::start_with_server(&tidb);
    let mut restored_sql = restored.connect();
    let restore =
        format!("restore point -s {log} --full-backup-storage={full} --restored-ts={middle}");
    br.run(&restored_server.pd_endpoints(), &restore);

    sql.run(&format!("set tidb_snapshot = '{middle}'"));
    let at_the_middle = digests(&mut sql);
    assert_eq!(digests(&mut restored_sql), at_the_middle);
    progress.report(&format!("BR has restored {at_the_middle:?}"));

    let indexed = format!("select count(*) from {DATABASE}.item use index (by_name)");
    assert_eq!(restored_sql.run(&indexed), sql.run(&indexed));

    Tpcc::new(go_tpc, &restored).check();
    admin_check_tables(&mut restored_sql, DATABASE);

    let truncated = br.run(
        &pd,
        &format!("log truncate --yes -s {log} --until={middle}"),
    );
    assert!(!truncated.contains("truncate 0 files"), "{truncated}");
    source.assert_healthy();
}
