//! Runs queries on stored tables, and on temporary tables with the same rows.

use std::collections::BTreeSet;

use test_tools::mysql::{Connection, Rows, SqlError};

use crate::cluster::Cluster;
use crate::grammar::Grammar;
use crate::recording::Recording;

/// The rows have the even ids below twice this number.
const ROWS: u64 = 200;
/// The table is split at these ids. So its regions are: empty, full, empty, full, one whose rows
/// were all deleted, and empty. Among the full ones, every other row was deleted.
const SPLIT_IDS: [i64; 6] = [0, 201, 202, 400, 500, 600];
/// All ids from 0 up to this one have had a row.
const INSERTED_IDS_END: u64 = 500;

/// The table gets new rows after this many queries.
const ROUND_QUERIES: u64 = 5_000;
const BATCH_ROWS: u64 = 12;
/// Makes a query a part of a strict statement, which turns most warnings into errors.
const STRICT: &str = "replace into sink ";

const INVALID_VALUE: u16 = 1292;
/// TiDB's code for a stray character in the date of a cast.
const STRAY_IN_CAST: u16 = 8034;
/// Where TiDB fails like this, it has no result with which to compare.
const TIDB_PANIC: &str = "runtime error:";

/// The rows and the codes of the warnings, or the error.
type Outcome = Result<(Rows, BTreeSet<u16>), SqlError>;

/// TiDB replaces all but three of the codes that a store sends.
fn shown_code(code: u16) -> u16 {
    match code {
        INVALID_VALUE | 1365 | 1690 => code,
        _ => 1105,
    }
}

/// For a date with one stray character at its end, TiDB lets an error of Go's library through,
/// which even fails DATE_ADD. A store reports an invalid date. `docs/start/tidb.md` lists this
/// difference.
fn is_about_stray_character(message: &str) -> bool {
    let causes = ["strconv.Atoi", "expected integer", "unexpected newline"];

    causes.iter().any(|cause| message.contains(cause))
}

fn outcome(connection: &mut Connection, sql: &str) -> Outcome {
    let mut rows = connection.query(sql)?;
    if !sql.contains("order by") {
        rows.sort();
    }

    let mut codes = BTreeSet::new();
    if connection.has_warnings {
        for warning in connection.run("show warnings") {
            let [_level, code, message] = &warning[..] else {
                panic!("{warning:?}");
            };

            // In a cast, TiDB has another code for the same warning.
            if is_about_stray_character(message) || message.contains("Incorrect datetime value") {
                codes.insert(INVALID_VALUE);
            } else if code != "1815" && !message.contains("push") {
                // The others are the planner's, about what it cannot push down.
                codes.insert(shown_code(code.parse().unwrap()));
            }
        }
    }
    Ok((rows, codes))
}

fn cells_agree(stored: &str, reference: &str, is_inexact: bool) -> bool {
    match (stored.parse::<f64>(), reference.parse::<f64>()) {
        (Ok(stored), Ok(reference)) if is_inexact => {
            (stored - reference).abs() <= reference.abs() * 1e-9
        }
        _ => stored == reference,
    }
}

fn agree(sql: &str, stored: &Outcome, reference: &Outcome) -> bool {
    match (stored, reference) {
        (Ok((stored_rows, stored_codes)), Ok((rows, codes))) => {
            let is_inexact = sql.contains("/* inexact */");
            let mut cells = stored_rows.iter().flatten().zip(rows.iter().flatten());

            stored_rows.len() == rows.len()
                && stored_codes == codes
                && cells.all(|(stored, reference)| cells_agree(stored, reference, is_inexact))
        }
        (Err((stored_code, _)), Err((code, _))) => shown_code(*stored_code) == shown_code(*code),
        _ => false,
    }
}

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |number| number.parse().unwrap())
}

/// Returns the rounds that `SQL_ROUNDS` selects, or `None` for all.
fn selected_rounds() -> Option<BTreeSet<u64>> {
    let list = std::env::var("SQL_ROUNDS").ok()?;

    Some(
        list.split(',')
            .map(|round| round.parse().unwrap())
            .collect(),
    )
}

/// Two sessions, in each of which `t` names another table.
struct Sessions {
    grammar: Grammar,
    stored: Connection,
    reference: Connection,
    /// A round that is not selected still draws its random numbers, but runs no statement.
    is_round_selected: bool,
    differences: usize,
    documented_differences: usize,
    /// The queries that agree only with TiDB's evaluation row by row.
    agreed_by_row: usize,
}

impl Sessions {
    /// Runs a statement in both sessions.
    fn run(&mut self, sql: &str) {
        if !self.is_round_selected {
            return;
        }
        self.stored.run(sql);

        // A temporary table has neither partitions nor global indexes.
        let sql = sql.replace("create table", "create temporary table");
        let sql = sql.replace(" global", "");
        self.reference
            .run(sql.split(" partition by").next().unwrap());
    }

    fn run_on_stored(&mut self, sql: &str) {
        if self.is_round_selected {
            self.stored.run(sql);
        }
    }

    fn create_tables(&mut self) {
        let columns = self.grammar.alternatives("column").to_vec();
        let columns = columns
            .iter()
            .map(|column| column.split_once(" = ").unwrap());
        let (definitions, rules): (Vec<_>, Vec<_>) = columns.unzip();

        self.reference.run("drop temporary table if exists t");
        self.run_on_stored("drop table if exists t");
        self.run(&format!(
            "create table t (id int primary key, {})",
            definitions.join(", ")
        ));
        let split_points = Vec::from_iter(SPLIT_IDS.map(|id| format!("({id})")));
        self.run_on_stored(&format!("split table t by {}", split_points.join(", ")));

        self.run("set time_zone = '+05:30', sql_mode = ''");
        for row in 0..ROWS {
            let values = rules
                .iter()
                .map(|rule| match self.grammar.rng.chance(1, 15) {
                    true => "null".to_owned(),
                    false => self.grammar.expand(rule),
                });
            let values = Vec::from_iter(values).join(", ");

            self.run(&format!("set tidb_row_format_version = {}", 1 + row % 2));
            self.run(&format!("insert into t values ({}, {values})", 2 * row));
        }
        self.run("set sql_mode = default");

        let deleted = (0..INSERTED_IDS_END).filter(|id| id % 2 == 1 || *id >= 2 * ROWS);
        let deleted = Vec::from_iter(deleted.map(|id| format!("({id})"))).join(", ");
        self.run_on_stored(&format!("insert into t (id) values {deleted}"));
        self.run_on_stored(&format!("delete from t where id in ({deleted})"));
    }

    fn compare(&mut self, sql: &str) -> bool {
        if !self.is_round_selected {
            return true;
        }

        let stored = outcome(&mut self.stored, sql);
        let reference = outcome(&mut self.reference, sql);
        if agree(sql, &stored, &reference) {
            return true;
        }

        if let Err((code, message)) = &reference
            && (is_about_stray_character(message)
                || *code == STRAY_IN_CAST
                || message.contains(TIDB_PANIC))
        {
            self.documented_differences += 1;
            return true;
        }

        // TiDB has two evaluators, which disagree at some edge values. Its plan selects one.
        self.reference
            .run("set tidb_enable_vectorized_expression = off");
        let by_row = outcome(&mut self.reference, sql);
        self.reference
            .run("set tidb_enable_vectorized_expression = on");
        if agree(sql, &stored, &by_row) {
            self.agreed_by_row += 1;
            return true;
        }

        self.differences += 1;
        println!("{sql:?}");
        println!("  pushed {:.400}", format!("{stored:?}"));
        println!("  TiDB   {:.400}", format!("{reference:?}"));
        false
    }

    fn random_id(&self) -> u64 {
        2 * self.grammar.rng.below(ROWS)
    }

    /// Filters, groups, sorts or aggregates some rows.
    fn compare_statement(&mut self) -> bool {
        let first_id = self.random_id();
        let range = format!("id >= {first_id} and id < {}", first_id + 2 * BATCH_ROWS);

        let first = self.grammar.rng.below(SPLIT_IDS.len() as u64) as usize;
        let last = first + self.grammar.rng.below((SPLIT_IDS.len() - first) as u64) as usize;
        let regions = match first {
            0 => format!("id < {}", SPLIT_IDS[last]),
            _ => format!(
                "id >= {} and id < {}",
                SPLIT_IDS[first - 1],
                SPLIT_IDS[last]
            ),
        };

        let statement = self.grammar.comparable("@statement");
        self.compare(
            &statement
                .replace("RANGE", &range)
                .replace("REGIONS", &regions),
        )
    }

    /// Evaluates a random expression, mostly for one row, whose warnings no other row can hide.
    fn compare_expression(&mut self) -> bool {
        let expression = self.grammar.comparable("@query");
        let first_id = self.random_id();

        if self.grammar.rng.chance(3, 4) {
            let is_strict = self.grammar.rng.chance(1, 4);
            return self.compare_row(&expression, first_id, is_strict);
        }

        let end_id = first_id + 2 * BATCH_ROWS;
        let is_equal = self.compare(&format!(
            "select /*+ agg_to_cop() */ min(id), max({expression}) from t \
             where id >= {first_id} and id < {end_id} group by id + 1"
        ));
        if !is_equal {
            // This prints the first row that differs.
            let mut ids = (first_id..end_id).step_by(2);
            ids.all(|id| self.compare_row(&expression, id, false));
        }
        is_equal
    }

    fn compare_row(&mut self, expression: &str, id: u64, is_strict: bool) -> bool {
        // With the count and the range, TiDB pushes the expression down.
        let from = format!("from t where id between {id} and {}", id + 1);
        let maximum = format!("select /*+ agg_to_cop() */ max({expression})");
        let is_equal = self.compare(&match is_strict {
            true => format!("{STRICT}{maximum} is null, count(*) {from}"),
            false => format!("{maximum}, count(*) {from}"),
        });

        if !is_equal {
            let definitions = self.grammar.alternatives("column").iter();
            let names = Vec::from_iter(definitions.filter_map(|column| column.split(' ').next()));
            let words = expression.split(|next: char| !next.is_alphanumeric());
            let columns = Vec::from_iter(words.filter(|word| names.contains(word))).join(", ");

            let inputs = self.reference.query(&format!("select {columns} {from}"));
            println!("  inputs {inputs:?}");
        }
        is_equal
    }

    /// Runs `testdata/queries.sql`, and records its requests.
    fn run_fixed_queries(&mut self, cluster: &Cluster, recording: &mut Recording) {
        let script = std::fs::read_to_string("testdata/queries.sql").unwrap();

        for sql in script.lines() {
            cluster.requests.lock().clear();
            match sql.split(' ').next().unwrap() {
                "" | "--" => {}
                "select" => {
                    assert!(!self.reference.run(sql).is_empty(), "{sql}");
                    if !self.compare(sql) {
                        continue;
                    }
                }
                "admin" | "alter" | "analyze" => drop(self.stored.run(sql)),
                _ => self.run(sql),
            }

            let kept_kinds = ["select", "analyze", "admin checksum"];
            recording.take(cluster, kept_kinds.iter().any(|kind| sql.starts_with(kind)));
        }
    }
}

#[test]
fn pushed_down_queries_have_tidbs_own_results() {
    let Some(mut cluster) = Cluster::start() else {
        return;
    };
    let query_count = setting("SQL_QUERIES", 20_000);
    let mut sessions = Sessions {
        grammar: Grammar::new(setting("SQL_SEED", 1)),
        stored: cluster.connect(),
        reference: cluster.connect(),
        is_round_selected: true,
        differences: 0,
        documented_differences: 0,
        agreed_by_row: 0,
    };

    // These only cost time for so few rows.
    sessions.run("set tidb_executor_concurrency = 1, tidb_max_chunk_size = 32");
    sessions.run_on_stored("set global tidb_enable_stmt_summary = off");

    // MIN and MAX return the first of equal strings, so the regions must respond in order.
    sessions.run("set tidb_distsql_scan_concurrency = 1");

    // On a busy machine, the planner would warn that it has waited for statistics in vain.
    sessions.run("set tidb_stats_load_sync_wait = 0");
    sessions.run("create temporary table sink (is_null int primary key, n int)");
    sessions.create_tables();

    let table_id = sessions
        .stored
        .number("select tidb_table_id from information_schema.tables where table_name = 't'");
    let mut recording = Recording::new(&cluster, table_id as i64);
    sessions.run_fixed_queries(&cluster, &mut recording);

    let selected_rounds = selected_rounds();
    for number in 0..query_count {
        if number % ROUND_QUERIES == 0 {
            let round = number / ROUND_QUERIES;
            println!("round {round}, after {} differences", sessions.differences);

            sessions.is_round_selected = selected_rounds
                .as_ref()
                .is_none_or(|rounds| rounds.contains(&round));
            if round > 0 {
                sessions.run("commit");
                sessions.create_tables();
            }

            // In one transaction, the queries need no timestamps from PD.
            sessions.run("begin optimistic");
        }
        if number % ROUND_QUERIES == query_count.min(ROUND_QUERIES) * 3 / 4 {
            sessions.run("set time_zone = 'America/New_York'");
        }

        let is_equal = match sessions.grammar.rng.chance(1, 10) {
            true => sessions.compare_statement(),
            false => sessions.compare_expression(),
        };
        if !is_equal {
            cluster.requests.lock().clear();
        }
        recording.take(&cluster, false);
    }

    let signature_count = recording.signatures.len();
    println!(
        "{query_count} queries pushed {signature_count} signatures: {} differences; \
         {} documented ones; {} agreed only row by row",
        sessions.differences, sessions.documented_differences, sessions.agreed_by_row
    );
    if std::env::var_os("BLESS").is_some() {
        recording.save();
    }

    assert_eq!(sessions.differences, 0);
    assert!(
        signature_count as u64 >= (query_count / 50).min(350),
        "too little is pushed down"
    );
}
