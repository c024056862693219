//! The script of a family of functions. Empty lines separate its blocks:
//!
//! ```text
//! # A comment.
//! columns a bigint, b bigint
//! select a div b
//!   plan IntDivideInt(a, b): bigint
//! select a + b
//!   plan PlusInt(a, b): bigint
//! 7, 2 => 3 | 9
//! 7, 0 => null warning 1365 | 7
//! ```
//!
//! Each case has a value for each column, and an outcome for each plan. TiDB supplies the plans and
//! the outcomes. A plan that it does not push down is written by hand. So are the outcomes of a
//! plan without a `select`, whose function TiDB does not have.

use std::collections::BTreeSet;
use std::fmt::{self, Display, Formatter};
use std::path::{Path, PathBuf};

use crate::executors::Plan;
use crate::table::Table;

/// Follows a `select` whose doubles depend on the mathematics library in their last digits.
const INEXACT: &str = "/* inexact */";
/// The outcomes of a block line up, except after inputs that are longer than this.
const ALIGNED_WIDTH_MAX: usize = 56;

/// One file.
pub struct FunctionScript {
    /// Where it was read from.
    pub path: PathBuf,
    /// Its blocks.
    pub blocks: Vec<Block>,
}

/// Expressions of the same columns, and their cases. It may also be only a comment.
#[derive(Default)]
pub struct Block {
    comments: Vec<String>,
    /// The definitions of the columns, which are valid in `CREATE TABLE`.
    pub columns: String,
    /// The expressions.
    pub selects: Vec<Select>,
    /// The cases.
    pub cases: Vec<Case>,
}

/// An expression.
#[derive(Default)]
pub struct Select {
    /// What a user writes.
    pub sql: Option<String>,
    /// What a store receives. It is empty until TiDB has supplied it.
    pub plan: String,
}

/// A row, and the outcomes of the expressions.
pub struct Case {
    /// A literal for each column.
    pub inputs: String,
    /// As [`Case::join`] writes them.
    pub outcomes: String,
}

/// What an expression yields for one row.
pub enum Outcome {
    /// A literal, with the codes of its warnings.
    Value(String, BTreeSet<u16>),
    /// The code of an error.
    Error(u16),
}

impl Case {
    /// Writes the outcome of each of `selects`.
    pub fn join(selects: &[Select], outcomes: Vec<Outcome>) -> String {
        let texts = selects
            .iter()
            .zip(outcomes)
            .map(|(select, outcome)| match outcome {
                Outcome::Error(code) => format!("error {code}"),
                Outcome::Value(literal, warnings) => {
                    let warnings = warnings.iter().map(|code| format!(" warning {code}"));
                    select.rounded(literal) + &String::from_iter(warnings)
                }
            });

        Vec::from_iter(texts).join(" | ")
    }
}

impl Select {
    /// Returns the request that evaluates it for every row.
    pub fn to_plan(&self, table: &Table) -> Plan {
        Plan::parse(table, ["table_scan", &format!("projection {}", self.plan)])
    }

    fn rounded(&self, literal: String) -> String {
        let is_inexact = self.sql.as_ref().is_some_and(|sql| sql.ends_with(INEXACT));

        match literal.parse::<f64>() {
            Ok(real) if is_inexact => {
                let ten_digits = format!("{real:.9e}");
                format!("{:?}", ten_digits.parse::<f64>().unwrap())
            }
            _ => literal,
        }
    }
}

impl Block {
    fn parse(text: &str) -> Block {
        let mut block = Block::default();

        for line in text.lines() {
            if line.starts_with('#') {
                block.comments.push(line.to_owned());
            } else if let Some(columns) = line.strip_prefix("columns ") {
                columns.clone_into(&mut block.columns);
            } else if let Some(sql) = line.strip_prefix("select ") {
                block.selects.push(Select {
                    sql: Some(sql.to_owned()),
                    plan: String::new(),
                });
            } else if let Some(plan) = line.strip_prefix("  plan ") {
                plan.clone_into(&mut block.selects.last_mut().expect(line).plan);
            } else if let Some(plan) = line.strip_prefix("plan ") {
                let plan = plan.to_owned();
                block.selects.push(Select { sql: None, plan });
            } else {
                let (inputs, outcomes) = line.split_once(" => ").unwrap_or((line, ""));
                block.cases.push(Case {
                    inputs: inputs.trim_end().to_owned(),
                    outcomes: outcomes.to_owned(),
                });
            }
        }
        block
    }
}

impl Display for Block {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        for comment in &self.comments {
            writeln!(out, "{comment}")?;
        }
        if !self.columns.is_empty() {
            writeln!(out, "columns {}", self.columns)?;
        }

        for Select { sql, plan } in &self.selects {
            match sql {
                Some(sql) if plan.is_empty() => writeln!(out, "select {sql}")?,
                Some(sql) => writeln!(out, "select {sql}\n  plan {plan}")?,
                None => writeln!(out, "plan {plan}")?,
            }
        }

        let widths = self.cases.iter().map(|case| case.inputs.chars().count());
        let width = widths.filter(|width| *width <= ALIGNED_WIDTH_MAX).max();
        let width = width.unwrap_or(0);
        for Case { inputs, outcomes } in &self.cases {
            writeln!(out, "{inputs:width$} => {outcomes}")?;
        }
        Ok(())
    }
}

impl FunctionScript {
    /// Reads every script of a directory, in the order of their names.
    pub fn read_all(directory: &Path) -> Vec<FunctionScript> {
        let entries = std::fs::read_dir(directory).unwrap();
        let paths = BTreeSet::from_iter(entries.map(|entry| entry.unwrap().path()));

        Vec::from_iter(paths.into_iter().map(|path| {
            let text = std::fs::read_to_string(&path).unwrap();
            let blocks = text.split("\n\n").map(Block::parse).collect();
            FunctionScript { path, blocks }
        }))
    }

    /// Returns the text of the file.
    pub fn text(&self) -> String {
        Vec::from_iter(self.blocks.iter().map(Block::to_string)).join("\n")
    }
}
