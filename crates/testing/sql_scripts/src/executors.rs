//! Plans, with one line for each executor, and the rows of their responses.

use protobuf::RepeatedField;
use sql_types::time::Zone;
use sql_types::{Column, FieldType, datum};
use tipb::{ByItem, Chunk, DAGRequest, ExecType, Executor, Expr};

use crate::exprs::{Schema, read_expr};
use crate::table::Table;
use crate::tokens::Tokens;
use crate::values::{SELECT_FLAGS, print_value};

/// A DAG request that returns every column of its last executor.
pub struct Plan {
    /// It has the settings of a `SELECT` in UTC.
    pub request: DAGRequest,
    /// The columns of the last executor.
    schema: Schema,
}

impl Plan {
    /// Reads the executors, of which the first scans `table`.
    pub fn parse<'a>(table: &Table, executors: impl IntoIterator<Item = &'a str>) -> Plan {
        let mut plan = Plan {
            request: DAGRequest::default(),
            schema: table.schema.clone(),
        };

        for line in executors {
            let executor = Tokens::read_all(line, |tokens| plan.read_executor(tokens, table));
            plan.request.executors.push(executor);
        }

        plan.request.set_flags(SELECT_FLAGS);
        plan.request.output_offsets = Vec::from_iter(0..plan.schema.len() as u32);
        plan
    }

    /// Returns the types of the columns of its response.
    pub fn output_types(&self) -> Vec<FieldType> {
        let types = self.schema.iter().map(|(_, message)| message);

        Vec::from_iter(types.map(|message| FieldType::of(message).unwrap()))
    }

    /// Decodes the chunks of a response, and returns a literal for each cell.
    pub fn print_rows(&self, chunks: &[Chunk]) -> Vec<Vec<String>> {
        let types = self.output_types();
        let mut rows = Vec::new();

        for chunk in chunks {
            let mut datums = chunk.get_rows_data();
            while !datums.is_empty() {
                let cells = types.iter().map(|field_type| {
                    let datum = datum::split(&mut datums).unwrap();
                    let mut column = Column::new(field_type, 1);
                    datum::decode(datum, field_type, &Zone::UTC, &mut column).unwrap();

                    print_value(&column.value(0), field_type)
                });
                rows.push(Vec::from_iter(cells));
            }
        }
        rows
    }

    fn read_executor(&mut self, tokens: &mut Tokens<'_>, table: &Table) -> Executor {
        let mut executor = Executor::default();

        let kind = match tokens.word() {
            "table_scan" => {
                let scan = executor.mut_tbl_scan();
                scan.columns = table.columns.clone().into();
                scan.primary_column_ids.clone_from(&table.primary_ids);
                scan.set_desc(tokens.take("desc"));
                ExecType::TypeTableScan
            }
            "index_scan" => {
                let scan = executor.mut_idx_scan();
                scan.columns = table.columns.clone().into();
                scan.primary_column_ids.clone_from(&table.primary_ids);
                scan.set_desc(tokens.take("desc"));
                scan.set_unique(tokens.take("unique"));
                ExecType::TypeIndexScan
            }
            "selection" => {
                executor.mut_selection().conditions = self.read_exprs(tokens);
                ExecType::TypeSelection
            }
            "projection" => {
                let exprs = self.read_exprs(tokens);
                self.set_output(exprs.iter().map(|expr| expr.get_field_type().clone()));
                executor.mut_Projection().exprs = exprs;
                ExecType::TypeProjection
            }
            "hash_aggregation" => {
                executor.set_aggregation(self.read_aggregation(tokens));
                ExecType::TypeAggregation
            }
            "stream_aggregation" => {
                executor.set_aggregation(self.read_aggregation(tokens));
                ExecType::TypeStreamAgg
            }
            "top_n" => {
                let top_n = executor.mut_topN();
                top_n.set_limit(tokens.number() as u64);
                top_n.order_by = self.read_items("by", tokens);
                top_n.partition_by = self.read_items("partition", tokens);
                ExecType::TypeTopN
            }
            "limit" => {
                let limit = executor.mut_limit();
                limit.set_limit(tokens.number() as u64);
                limit.partition_by = self.read_items("partition", tokens);
                ExecType::TypeLimit
            }
            other => panic!("{other} is not an executor"),
        };

        executor.set_tp(kind);
        executor
    }

    fn read_exprs(&self, tokens: &mut Tokens<'_>) -> RepeatedField<Expr> {
        tokens.list(|tokens| read_expr(tokens, &self.schema)).into()
    }

    /// Reads the expressions that follow a keyword, if that is next.
    fn read_items(&self, keyword: &str, tokens: &mut Tokens<'_>) -> RepeatedField<ByItem> {
        if !tokens.take(keyword) {
            return RepeatedField::new();
        }

        let items = tokens.list(|tokens| {
            let mut item = ByItem::default();
            item.set_expr(read_expr(tokens, &self.schema));
            item.set_desc(tokens.take("desc"));
            item
        });
        items.into()
    }

    fn read_aggregation(&mut self, tokens: &mut Tokens<'_>) -> tipb::Aggregation {
        let mut aggregation = tipb::Aggregation::default();
        if tokens.peek_word() != "by" {
            aggregation.agg_func = self.read_exprs(tokens);
        }
        if tokens.take("by") {
            aggregation.group_by = self.read_exprs(tokens);
        }

        let mut output = Vec::new();
        for expr in aggregation.agg_func.iter().chain(&aggregation.group_by) {
            // A store returns an average as a count and a sum.
            if expr.get_tp() == tipb::ExprType::Avg {
                output.push(crate::types::type_named("bigint unsigned"));
            }
            output.push(expr.get_field_type().clone());
        }

        self.set_output(output.into_iter());
        aggregation
    }

    fn set_output(&mut self, types: impl Iterator<Item = tipb::FieldType>) {
        let names = (0..).map(|offset| format!("c{offset}"));

        self.schema = Vec::from_iter(names.zip(types));
    }
}
