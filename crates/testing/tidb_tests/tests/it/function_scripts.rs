//! Takes the plans and the outcomes in the scripts of the coprocessor's functions from TiDB.
//!
//! TiDB evaluates each case by itself, on a temporary table. The same expression on a stored table
//! shows which plan it pushes down. With `BLESS=1` the scripts are rewritten.

use std::path::Path;

use protobuf::Message as _;
use sql_scripts::{Block, Case, FunctionScript, Outcome, Table, print_cell, print_expr};
use sql_types::FieldType;
use tipb::{DAGRequest, ExprType};

use crate::cluster::Cluster;
use test_tools::mysql::Connection;

const DIRECTORY: &str = "../../sql/coprocessor/testdata/functions";

struct Oracle {
    cluster: Cluster,
    session: Connection,
    /// The expressions that TiDB does not push down, and whose plan is not written yet.
    without_plan: Vec<String>,
}

impl Oracle {
    fn create_tables(&mut self, block: &Block, table: &Table) {
        let columns = format!("(id int primary key, {})", block.columns);
        self.session.run("drop table if exists stored_rows");
        self.session.run("drop temporary table if exists cases");
        self.session
            .run(&format!("create table stored_rows {columns}"));
        self.session
            .run(&format!("create temporary table cases {columns}"));

        // The default mode rejects zero dates and invalid text.
        self.session
            .run("set sql_mode = '', tidb_skip_utf8_check = on");
        for (id, case) in block.cases.iter().enumerate() {
            let literals = table.literals(&case.inputs);
            let values = Vec::from_iter(literals.iter().map(|literal| literal.to_sql()));
            self.session.run(&format!(
                "insert into cases values ({id}, {})",
                values.join(", ")
            ));
        }
        self.session
            .run("set sql_mode = default, tidb_skip_utf8_check = default");
    }

    /// Returns the plan that TiDB sends for an expression, if it pushes that down.
    fn pushed_plan(&mut self, sql: &str, table: &Table) -> Option<String> {
        // With the count, TiDB does not turn the maximum into a sort.
        self.cluster.requests.lock().clear();
        self.session.run(&format!(
            "select /*+ agg_to_cop() */ max({sql}), count(*) from stored_rows"
        ));

        let requests = std::mem::take(&mut *self.cluster.requests.lock());
        requests.iter().find_map(|request| {
            let plan = DAGRequest::parse_from_bytes(&request.data).ok()?;
            let maximum = plan.executors.get(1)?.get_aggregation().agg_func.first()?;
            let argument: tipb::Expr = tipb::parse(maximum.children.first()?).unwrap();
            if argument.get_tp() != ExprType::ScalarFunc {
                return None;
            }

            // The scan has only the columns that the expression reads. The id of `id` is 1.
            let names = table.names();
            let scanned = plan.executors[0].get_tbl_scan().columns.iter();
            let scanned = scanned.map(|column| {
                let name = names.get((column.get_column_id() as usize).wrapping_sub(2));
                name.cloned().unwrap_or_default()
            });
            Some(print_expr(&argument, &Vec::from_iter(scanned)))
        })
    }

    fn outcome(&mut self, sql: &str, id: usize, result_type: &FieldType) -> Outcome {
        let query = format!("select {sql} from cases where id = {id}");
        let rows = match self.session.query_bytes(&query) {
            Ok(rows) => rows,
            Err((code, _)) => return Outcome::Error(code),
        };

        let warnings = self.session.run("show warnings");
        let codes = warnings.iter().map(|warning| warning[1].parse().unwrap());
        // The planner reports these two, also for a pushed-down expression.
        let codes = codes.filter(|code| !matches!(code, 1287 | 3986)).collect();
        Outcome::Value(print_cell(rows[0][0].as_deref(), result_type), codes)
    }

    fn fill(&mut self, block: &mut Block) {
        let expressions = block.selects.iter().map(|select| select.sql.clone());
        let expressions: Option<Vec<String>> = expressions.collect();
        let Some(expressions) = expressions.filter(|all| !all.is_empty()) else {
            // It is a comment, or was written by hand.
            return;
        };

        let table = Table::parse(&block.columns);
        self.create_tables(block, &table);

        let mut result_types = Vec::new();
        for (select, sql) in block.selects.iter_mut().zip(&expressions) {
            if let Some(plan) = self.pushed_plan(sql, &table) {
                select.plan = plan;
            }
            if select.plan.is_empty() {
                self.without_plan.push(sql.clone());
                return;
            }
            result_types.extend(select.to_plan(&table).output_types());
        }

        for (id, case) in block.cases.iter_mut().enumerate() {
            let typed = expressions.iter().zip(&result_types);
            let outcomes = typed.map(|(sql, result_type)| self.outcome(sql, id, result_type));
            case.outcomes = Case::join(&block.selects, outcomes.collect());
        }
    }
}

#[test]
fn function_scripts_have_tidbs_plans_and_outcomes() {
    let Some(mut cluster) = Cluster::start() else {
        return;
    };
    let mut session = cluster.connect();
    session.run("set time_zone = '+00:00'");
    let mut oracle = Oracle {
        cluster,
        session,
        without_plan: Vec::new(),
    };

    for mut script in FunctionScript::read_all(Path::new(DIRECTORY)) {
        let written = script.text();
        script
            .blocks
            .iter_mut()
            .for_each(|block| oracle.fill(block));

        if std::env::var_os("BLESS").is_some() {
            std::fs::write(&script.path, script.text()).unwrap();
            continue;
        }
        for (written_line, tidb_line) in written.lines().zip(script.text().lines()) {
            assert_eq!(written_line, tidb_line, "{}", script.path.display());
        }
    }

    let missing = oracle.without_plan;
    assert!(missing.is_empty(), "write the plans of {missing:?}");
}
