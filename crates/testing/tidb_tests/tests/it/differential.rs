//! Runs queries on stored tables, and on temporary tables with the same rows.

use std::collections::BTreeSet;

use crate::cluster::Cluster;
use crate::grammar::Grammar;
use crate::mysql::{Connection, Rows};
use crate::recording::Recording;

const ROWS: u64 = 200;
/// The table gets new rows after this many queries.
const ROUND_QUERIES: u64 = 20_000;
const BATCH_ROWS: u64 = 12;
/// Makes a query a part of a strict statement, which turns most warnings into errors.
const STRICT: &str = "replace into sink ";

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
    /// The queries that agree only with TiDB's evaluation row by row.
    agreed_by_row: usize,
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
        self.reference.run("drop temporary table if exists t");
        self.stored.run("drop table if exists t");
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
        let mut is_equal = agree(sql, &stored, &reference);
        // TiDB has two evaluators, which disagree at some edge values. Its plan selects one.
        if !is_equal {
            self.reference
                .run("set tidb_enable_vectorized_expression = off");
            is_equal = agree(sql, &stored, &outcome(&mut self.reference, sql));
            self.reference
                .run("set tidb_enable_vectorized_expression = on");
            self.agreed_by_row += usize::from(is_equal);
        }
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

    /// Filters, groups, sorts or aggregates some rows.
    fn compare_statement(&mut self, grammar: &Grammar) -> bool {
        let id = 2 * grammar.rng.below(ROWS);
        let range = format!("id >= {id} and id < {}", id + 2 * BATCH_ROWS);
        self.compare(&grammar.comparable("@statement").replace("RANGE", &range))
    }

    /// Evaluates a random expression, mostly for one row, whose warnings no other row can hide.
    fn compare_expression(&mut self, grammar: &Grammar) -> bool {
        let (expression, id) = (grammar.comparable("@query"), 2 * grammar.rng.below(ROWS));
        if grammar.rng.chance(3, 4) {
            let start = if grammar.rng.chance(1, 4) { STRICT } else { "" };
            return self.compare_row(grammar, start, &expression, id);
        }
        let end = id + 2 * BATCH_ROWS;
        let is_equal = self.compare(&format!(
            "select /*+ agg_to_cop() */ min(id), max({expression}) from t \
             where id >= {id} and id < {end} group by id + 1"
        ));
        if !is_equal {
            // This prints the first row that differs.
            (id..end)
                .step_by(2)
                .all(|id| self.compare_row(grammar, "", &expression, id));
        }
        is_equal
    }

    /// With the count and the range, TiDB pushes the expression down.
    fn compare_row(&mut self, grammar: &Grammar, start: &str, expression: &str, id: u64) -> bool {
        let from = format!("from t where id between {id} and {}", id + 1);
        let result = if start == STRICT { " is null" } else { "" };
        if !self.compare(&format!(
            "{start}select /*+ agg_to_cop() */ max({expression}){result}, count(*) {from}"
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
        agreed_by_row: 0,
    };
    // These only cost time for so few rows.
    sessions.run("set tidb_executor_concurrency = 1, tidb_max_chunk_size = 32");
    sessions
        .stored
        .run("set global tidb_enable_stmt_summary = off");
    sessions.run("create temporary table sink (is_null int primary key, n int)");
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
            "select" => {
                assert!(!sessions.reference.run(sql).is_empty(), "{sql}");
                if !sessions.compare(sql) {
                    continue;
                }
            }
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
        if number > 0 && number % ROUND_QUERIES == 0 {
            println!("{number} queries, {} differences", sessions.differences);
            sessions.create_tables(&grammar);
        }
        if number % ROUND_QUERIES == count.min(ROUND_QUERIES) * 3 / 4 {
            sessions.run("set time_zone = 'America/New_York'");
        }
        let is_equal = match grammar.rng.chance(1, 10) {
            true => sessions.compare_statement(&grammar),
            false => sessions.compare_expression(&grammar),
        };
        if !is_equal {
            cluster.requests.lock().clear();
        }
        recording.take(&cluster, false);
    }
    println!(
        "{count} queries pushed {} signatures: {:?}",
        recording.signatures.len(),
        recording.signatures
    );
    println!(
        "{} differences; {} agreed only row by row",
        sessions.differences, sessions.agreed_by_row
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
