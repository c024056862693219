//! Statements that compare checksums, over tables with empty regions.
//!
//! TiDB takes a coprocessor response without data for the end of all results, and drops the
//! responses that arrive later. Their order varies, so each test repeats its statement.

use crate::dataset::{self, COLUMNS, Dataset};
use crate::replicated::ReplicatedCluster;

const ROWS: usize = 1000;

/// Each row has a record and one index entry.
const PAIRS: usize = 2 * ROWS;

/// The position of "Total_kvs" in the result of `ADMIN CHECKSUM TABLE`.
const TOTAL_KVS_COLUMN: usize = 3;

/// An import leaves empty regions at both ends of its data, and then verifies the table's checksum.
#[test]
fn import_into_new_tables_passes_its_checksum() {
    let Some(mut cluster) = ReplicatedCluster::start("") else {
        return;
    };
    let mut sql = cluster.tidb.connect();

    for round in 0..7 {
        let table = format!("imported_{round}");
        let dataset = Dataset::generate(round, ROWS);
        sql.run(&format!("create table {table} {COLUMNS}"));

        sql.run(&dataset.prepare_import(&table, cluster.tidb.directory()));

        dataset.assert_matches(&table, &sql.run(&dataset::select_all(&table)));
        sql.run(&format!("admin check table {table}"));
    }

    cluster.assert_healthy();
}

#[test]
fn checksum_and_backup_cover_a_table_with_empty_regions() {
    let Some(mut cluster) = ReplicatedCluster::start("") else {
        return;
    };
    let mut sql = cluster.tidb.connect();

    let dataset = Dataset::generate(0, ROWS);
    sql.run(&format!("create table t {COLUMNS}"));
    sql.run(&dataset.insert_statement("t"));

    let checksum_of_one_region = sql.run("admin checksum table t");
    assert_eq!(
        checksum_of_one_region[0][TOTAL_KVS_COLUMN],
        PAIRS.to_string()
    );

    // The regions below 1 never had a row, and the region from 5000 has only a deleted one.
    sql.run("insert into t values (5000, 0, 'deleted')");
    sql.run("delete from t where id = 5000");
    sql.run("split table t by (-100), (-50), (0), (500), (5000), (6000)");

    for _ in 0..20 {
        assert_eq!(sql.run("admin checksum table t"), checksum_of_one_region);
    }

    // BACKUP compares the checksum of its files with the coprocessor's, and so does RESTORE.
    for round in 0..3 {
        let storage = format!(
            "local://{}/backup_{round}",
            cluster.tidb.directory().display()
        );
        sql.run(&format!("backup table t to '{storage}' checksum = true"));
    }

    let storage = format!("local://{}/backup_0", cluster.tidb.directory().display());
    sql.run("drop table t");
    sql.run(&format!("restore table t from '{storage}' checksum = true"));

    dataset.assert_matches("t", &sql.run(&dataset::select_all("t")));
    sql.run("admin check table t");
    cluster.assert_healthy();
}
