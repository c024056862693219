//! Runs queries on stored tables, and on temporary tables with the same rows.

use std::collections::BTreeSet;

use crate::cluster::Cluster;
use crate::grammar::Grammar;
use crate::mysql::{Connection, Rows};
use crate::recording::Recording;

const ROWS: u64 = 200;

type Outcome = Result<(Rows, BTreeSet<u16>), (u16, String)>;

/// TiDB replaces all but three of the codes that a store sends.
fn shown_code(code: u16) -> u16 {
    if matches!(code, 1292 | 1365 | 1690) {
        code
    } else {
        1105
    }
}

fn outcome(connection: &mut Connection, sql: &str) -> Outcome {
    let mut rows = connection.query(sql)?;
    if !sql.contains("order by") {
        rows.sort();
    }
    let warnings = if connection.has_warnings {
        connection.run("show warnings")
    } else {
        Vec::new()
    };
    // The planner warns of what it cannot push down.
    let warnings = warnings
        .into_iter()
        .filter(|it| it[1] != "1815" && !it[2].contains("push"));
    Ok((
        rows,
        warnings
            .map(|it| shown_code(it[1].parse().unwrap()))
            .collect(),
    ))
}

fn agree(sql: &str, stored: &Outcome, reference: &Outcome) -> bool {
    let is_inexact = sql.contains("/* inexact */");
    let is_near = |(a, b): (&String, &String)| match (a.parse::<f64>(), b.parse::<f64>()) {
        (Ok(a), Ok(b)) if is_inexact => (a - b).abs() <= b.abs() * 1e-9,
        _ => a == b,
    };
    match (stored, reference) {
        (Ok(a), Ok(b)) => {
            (a.0.len(), &a.1) == (b.0.len(), &b.1)
                && a.0.iter().flatten().zip(b.0.iter().flatten()).all(is_near)
        }
        (Err(a), Err(b)) => shown_code(a.0) == shown_code(b.0),
        _ => false,
    }
}

struct Sessions {
    stored: Connection,
    reference: Connection,
    differences: usize,
}

impl Sessions {
    fn run(&mut self, sql: &str) {
        self.stored.run(sql);
        let sql = sql
            .replace("create table", "create temporary table")
            .replace(" global", "");
        self.reference
            .run(sql.split(" partition by").next().unwrap());
    }

    fn create_tables(&mut self, grammar: &Grammar) {
        let columns = grammar
            .alternatives("column")
            .iter()
            .map(|it| it.split_once(" = ").unwrap());
        let (definitions, values): (Vec<_>, Vec<_>) = columns.unzip();
        self.run(&format!(
            "create table t (id int primary key, {})",
            definitions.join(", ")
        ));
        self.run("set time_zone = '+05:30', sql_mode = ''");
        for row in 0..ROWS {
            let values = values.iter().map(|it| {
                grammar.expand(if grammar.rng.chance(1, 15) {
                    "null"
                } else {
                    it
                })
            });
            self.run(&format!("set tidb_row_format_version = {}", 1 + row % 2));
            self.run(&format!(
                "insert into t values ({}, {})",
                2 * row,
                Vec::from_iter(values).join(", ")
            ));
        }
        self.run("set sql_mode = default");
    }

    fn compare(&mut self, sql: &str) -> bool {
        let (stored, reference) = (
            outcome(&mut self.stored, sql),
            outcome(&mut self.reference, sql),
        );
        let is_equal = agree(sql, &stored, &reference);
        if !is_equal {
            self.differences += 1;
            println!(
                "{sql}\n  pushed {:.400}\n  TiDB   {:.400}",
                format!("{stored:?}"),
                format!("{reference:?}")
            );
        }
        is_equal
    }

    /// Evaluates an expression for one row. With the count and the range, TiDB pushes it down.
    fn compare_expression(&mut self, grammar: &Grammar) -> bool {
        let (expression, id) = (grammar.expression(), 2 * grammar.rng.below(ROWS));
        let from = format!("from t where id between {id} and {}", id + 1);
        if !self.compare(&format!(
            "select /*+ agg_to_cop() */ max({expression}), count(*) {from}"
        )) {
            let is_column = |word: &&str| {
                grammar
                    .alternatives("column")
                    .iter()
                    .any(|it| it.split(' ').next() == Some(word))
            };
            let columns = Vec::from_iter(
                expression
                    .split(|it: char| !it.is_alphanumeric())
                    .filter(is_column),
            );
            println!(
                "  inputs {:?}",
                self.reference
                    .query(&format!("select {} {from}", columns.join(", ")))
            );
            return false;
        }
        true
    }
}

#[test]
fn pushed_down_queries_have_tidbs_own_results() {
    let Some(mut cluster) = Cluster::start() else {
        return;
    };
    let setting = |name, default| std::env::var(name).map_or(default, |it| it.parse().unwrap());
    let (grammar, count) = (
        Grammar::new(setting("SQL_SEED", 1)),
        setting("SQL_QUERIES", 20_000),
    );
    let mut sessions = Sessions {
        stored: cluster.connect(),
        reference: cluster.connect(),
        differences: 0,
    };
    sessions.create_tables(&grammar);
    let id = sessions
        .stored
        .run("select tidb_table_id from information_schema.tables where table_name = 't'");
    let mut recording = Recording::new(&cluster, id[0][0].parse().unwrap());
    for sql in std::fs::read_to_string("testdata/queries.sql")
        .unwrap()
        .lines()
    {
        cluster.requests.lock().clear();
        match sql.split(' ').next().unwrap() {
            "" | "--" => {}
            "select" => assert!(
                sessions.compare(sql) && !sessions.reference.run(sql).is_empty(),
                "{sql}"
            ),
            "admin" | "alter" | "analyze" => drop(sessions.stored.run(sql)),
            _ => sessions.run(sql),
        }
        recording.take(
            &cluster,
            ["select", "analyze", "admin checksum"]
                .iter()
                .any(|it| sql.starts_with(it)),
        );
    }
    for number in 0..count {
        if number == count * 3 / 4 {
            sessions.run("set time_zone = 'America/New_York'");
        }
        if !sessions.compare_expression(&grammar) {
            cluster.requests.lock().clear();
        }
        recording.take(&cluster, false);
    }
    println!(
        "{count} queries pushed {} signatures: {:?}",
        recording.signatures.len(),
        recording.signatures
    );
    if std::env::var_os("BLESS").is_some() {
        recording.save();
    }
    assert_eq!(sessions.differences, 0);
    assert!(
        recording.signatures.len() as u64 >= (count / 50).min(350),
        "too little is pushed down"
    );
}
