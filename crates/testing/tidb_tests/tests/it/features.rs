//! SQL features that need more from the cluster than transactions and the coprocessor.

use std::time::Duration;

use crate::cluster::Cluster;
use test_tools::mysql::Connection;

fn value(connection: &mut Connection, sql: &str) -> String {
    connection.run(sql).remove(0).remove(0)
}

/// Runs a statement until its result, or its error, contains `expected`.
fn await_text(connection: &mut Connection, sql: &str, expected: &str) {
    for left in (0..600).rev() {
        let found = format!("{:?}", connection.query(sql));
        if found.contains(expected) {
            break;
        }
        assert!(left > 0, "{sql}: {found}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn cluster_tables_have_the_store_and_pd() {
    let Some(mut cluster) = Cluster::start() else {
        return;
    };
    let sql = &mut cluster.connect();
    for table in [
        "cluster_hardware where name = 'capacity'",
        "cluster_load where name = 'load1'",
        "cluster_systeminfo where name = 'kernel.ostype'",
        "cluster_info where git_hash != ''",
        "cluster_log where time > '2000-01-01' and time < '2100-01-01' and message like '%Welcome to%'",
    ] {
        let query = format!(
            "select distinct type from information_schema.{table} and type in ('pd', 'tikv') order by 1"
        );
        assert_eq!(sql.run(&query), [["pd"], ["tikv"]], "{table}");
    }
    sql.run("create table t (id int primary key)");
    sql.run("split table t between (0) and (1000000) regions 40");
    let id = value(
        sql,
        "select tidb_table_id from information_schema.tables where table_name = 't'",
    );
    await_text(
        sql,
        &format!(
            "select count(*) >= 40 from information_schema.tikv_region_status where table_id = {id}"
        ),
        r#"[["1"]]"#,
    );
}

#[test]
fn resource_groups_reject_what_exceeds_their_rate() {
    let Some(mut cluster) = Cluster::start() else {
        return;
    };
    let sql = &mut cluster.connect();
    assert!(value(sql, "calibrate resource").parse::<u64>().unwrap() > 0);
    sql.run("create table t (v longblob)");
    sql.run("create resource group small ru_per_sec = 10");
    sql.run("create resource group bursting ru_per_sec = 10 burstable");
    let insert = |group| {
        format!("insert /*+ resource_group({group}) */ into t values (repeat('x', 2000000))")
    };
    assert_eq!(sql.query(&insert("small")).unwrap_err().0, 8252);
    sql.run(&insert("bursting"));
    sql.run("alter resource group small ru_per_sec = 100000");
    await_text(sql, &insert("small"), "Ok");
}

#[test]
fn flashback_cluster_restores_rows_and_tables() {
    let Some(mut cluster) = Cluster::start() else {
        return;
    };
    let sql = &mut cluster.connect();
    // TiDB's first GC run would write this row.
    sql.run("insert ignore into mysql.tidb values ('tikv_gc_safe_point', '20200101-00:00:00 +0000', '')");
    for statement in [
        "create table t (id int primary key, n int, key (n))",
        "insert into t values (1, 1), (2, 2)",
        "begin",
    ] {
        sql.run(statement);
    }
    let ts = value(sql, "select @@tidb_current_ts");
    for statement in [
        "update t set n = 7",
        "insert into t values (3, 3)",
        "commit",
        "create table later (id int)",
    ] {
        sql.run(statement);
    }
    sql.run(&format!("flashback cluster to tso {ts}"));
    assert_eq!(sql.run("select sum(n) from t"), [["3"]]);
    assert_eq!(sql.run("show tables"), [["t"]]);
    sql.run("admin check table t");
}
