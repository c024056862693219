//! Runs the scripts in `testdata/operators` and `testdata/formats`.
//!
//! Empty lines separate the blocks. A block that starts with `columns` defines a table, and has a
//! line for each of its rows: `row LITERALS`, or `pair KEY = VALUE` in hexadecimal. Any other block
//! has a line for each executor of a plan, a line `----`, and the rows of the response. With
//! `BLESS=1` those are rewritten. `sql_scripts` describes the notation.

use std::fmt::Write as _;

use sql_scripts::{Plan, Table};

use crate::{Pair, pair_of, select};

const SEPARATOR: &str = "----";

#[derive(Default)]
struct Script {
    table: Table,
    rows: Vec<Pair>,
}

fn from_hex(digits: &str) -> Vec<u8> {
    hex::decode(digits.replace(' ', "")).expect(digits)
}

impl Script {
    fn define_table(&mut self, columns: &str, rows: &[&str]) {
        self.table = Table::parse(columns);

        let pairs = rows.iter().map(|line| match line.split_once(' ') {
            Some(("row", literals)) => pair_of(&self.table, literals),
            Some(("pair", digits)) => {
                let (key, value) = digits.split_once('=').expect(line);
                (from_hex(key), from_hex(value))
            }
            _ => panic!("expected a row or a pair: {line}"),
        });
        self.rows = pairs.collect();
    }

    fn response(&self, executors: &[&str]) -> String {
        let plan = Plan::parse(&self.table, executors.iter().copied());
        let mut rows = self.rows.clone();
        if executors[0].contains("desc") {
            rows.reverse();
        }

        let response = match select(&plan.request, &rows) {
            Ok(response) => response,
            Err(error) => return format!("rejected: {error}\n"),
        };

        let mut text = String::new();
        for row in plan.print_rows(&response.chunks) {
            writeln!(text, "{}", row.join(", ")).unwrap();
        }
        for warning in &response.warnings {
            writeln!(
                text,
                "warning {}: {}",
                warning.get_code(),
                warning.get_msg()
            )
            .unwrap();
        }
        if let Some(error) = response.error.as_ref() {
            writeln!(text, "error {}: {}", error.get_code(), error.get_msg()).unwrap();
        }
        text
    }

    /// Returns the block with its actual output.
    fn play(&mut self, block: &str) -> String {
        let input = Vec::from_iter(block.lines().take_while(|line| *line != SEPARATOR));
        let commands = Vec::from_iter(input.iter().copied().filter(|line| !line.starts_with('#')));
        let input = input.join("\n");

        match commands.first().map(|first| first.strip_prefix("columns ")) {
            None => {}
            Some(Some(columns)) => self.define_table(columns, &commands[1..]),
            Some(None) => return format!("{input}\n{SEPARATOR}\n{}", self.response(&commands)),
        }
        input + "\n"
    }
}

fn check(directory: &str) {
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let expected = std::fs::read_to_string(&path).unwrap();

        let mut script = Script::default();
        let blocks = Vec::from_iter(expected.split("\n\n").map(|block| script.play(block)));
        if std::env::var_os("BLESS").is_some() {
            std::fs::write(&path, blocks.join("\n")).unwrap();
            continue;
        }

        for (expected, found) in expected.split("\n\n").zip(&blocks) {
            let is_equal = expected.trim_end() == found.trim_end();
            assert!(
                is_equal,
                "{}\n{expected}\n\nbut found\n{found}",
                path.display()
            );
        }
    }
}

#[test]
fn operators_return_the_rows_of_their_scripts() {
    check("testdata/operators");
}

#[test]
fn rows_and_index_entries_that_tidb_wrote_are_decoded() {
    check("testdata/formats");
}
