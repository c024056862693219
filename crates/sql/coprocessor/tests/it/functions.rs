//! Runs the scripts in `testdata/functions`, whose expected outcomes are TiDB's.

use std::collections::BTreeSet;
use std::path::Path;

use sql_scripts::{Case, FunctionScript, Outcome, Plan, Table, signatures_of};

use crate::{Pair, pair_of, select};

fn scripts() -> Vec<FunctionScript> {
    FunctionScript::read_all(Path::new("testdata/functions"))
}

fn outcome(plan: &Plan, row: &Pair) -> Outcome {
    let response = select(&plan.request, std::slice::from_ref(row)).unwrap();
    if response.has_error() {
        return Outcome::Error(response.get_error().get_code() as u16);
    }

    let codes = response
        .warnings
        .iter()
        .map(|warning| warning.get_code() as u16);
    let literal = plan.print_rows(&response.chunks).concat().concat();
    Outcome::Value(literal, codes.collect())
}

#[test]
fn functions_have_the_outcomes_of_their_scripts() {
    let mut failures = Vec::new();

    for script in scripts() {
        for block in script.blocks.iter().filter(|block| !block.cases.is_empty()) {
            let table = Table::parse(&block.columns);
            let plans = Vec::from_iter(block.selects.iter().map(|select| select.to_plan(&table)));

            for case in &block.cases {
                let row = pair_of(&table, &case.inputs);
                let outcomes = plans.iter().map(|plan| outcome(plan, &row));
                let found = Case::join(&block.selects, outcomes.collect());

                if found != case.outcomes {
                    failures.push(format!(
                        "{}: {} of {}\n  expected {}\n  found    {found}",
                        script.path.display(),
                        block.selects[0].plan,
                        case.inputs,
                        case.outcomes
                    ));
                }
            }
        }
    }

    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// A function keeps state between rows, such as its last pattern, and takes other paths for a
/// column that has NULLs.
#[test]
fn batch_has_the_values_of_its_single_rows() {
    for script in scripts() {
        for block in script.blocks.iter().filter(|block| !block.cases.is_empty()) {
            let table = Table::parse(&block.columns);

            for plan in block.selects.iter().map(|select| select.to_plan(&table)) {
                let rows = block.cases.iter().map(|case| pair_of(&table, &case.inputs));
                let successes = rows.filter_map(|row| match outcome(&plan, &row) {
                    Outcome::Value(literal, _) => Some((row, literal)),
                    Outcome::Error(_) => None,
                });
                let (rows, literals): (Vec<_>, Vec<_>) = successes.unzip();

                let response = select(&plan.request, &rows).unwrap();
                assert_eq!(
                    plan.print_rows(&response.chunks).concat(),
                    literals,
                    "{block}"
                );
            }
        }
    }
}

#[test]
fn every_signature_has_a_case() {
    let signatures = sql_expr::signatures().map(|signature| format!("{signature:?}"));
    let mut untested = BTreeSet::from_iter(signatures);

    for script in scripts() {
        for block in script.blocks.iter().filter(|block| !block.cases.is_empty()) {
            let table = Table::parse(&block.columns);

            for plan in block.selects.iter().map(|select| select.to_plan(&table)) {
                let expr = &plan.request.executors[1].get_Projection().exprs[0];
                untested = &untested - &signatures_of(expr);
            }
        }
    }

    assert!(
        untested.is_empty(),
        "add cases to testdata/functions for {untested:?}"
    );
}
