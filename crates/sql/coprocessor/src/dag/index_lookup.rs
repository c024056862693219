//! The `IndexLookUp` executor, which TiDB sends from 8.5.5 on under the hint
//! INDEX_LOOKUP_PUSHDOWN.
//!
//! The executors are an index scan with its operators, a table scan that only describes columns,
//! the lookup as the parent of both, and operators on the table's rows. A store may fetch the row
//! of any index entry, and must hand the other entries back in an intermediate output, for TiDB to
//! look up. This store hands back all of them, as TiKV does for a paged request. So only the index
//! side runs.

use sql_types::{Context, Error, Result};
use tipb::{DAGRequest, ExecType, Executor, IntermediateOutputChannel};

use crate::operators;
use crate::scan::schema_of;

pub(super) struct IndexLookup<'a> {
    /// The index scan and its operators.
    pub(super) index_side: &'a [Executor],
    /// Names the columns of the entries that are handed back.
    pub(super) channel: &'a IntermediateOutputChannel,
}

impl<'a> IndexLookup<'a> {
    /// Returns the lookup of a plan, if it has one. Fails if the plan has any other shape than a
    /// chain or that of a lookup.
    pub(super) fn find(cx: &mut Context, request: &'a DAGRequest) -> Result<Option<Self>> {
        let executors = request.get_executors();
        let channels = request.get_intermediate_output_channels();
        let is_lookup = |executor: &Executor| executor.get_tp() == ExecType::TypeIndexLookUp;
        let position = executors.iter().position(is_lookup);
        check_parents(executors, position)?;

        let Some(position) = position else {
            return match channels {
                [] => Ok(None),
                _ => Err(Error::plan(
                    "only an IndexLookUp has an intermediate output",
                )),
            };
        };

        let (index_side, table_scan) = match &executors[..position] {
            [index_side @ .., table_scan]
                if index_side.first().map(Executor::get_tp) == Some(ExecType::TypeIndexScan)
                    && table_scan.get_tp() == ExecType::TypeTableScan =>
            {
                (index_side, table_scan.get_tbl_scan())
            }
            _ => {
                let reason = "an IndexLookUp must follow an index scan and a table scan";
                return Err(Error::plan(reason));
            }
        };
        let channel = match channels {
            [only] if only.get_executor_idx() as usize == position => only,
            _ => return Err(Error::plan("an IndexLookUp needs one intermediate output")),
        };
        if executors[position].get_index_lookup().get_keep_order() {
            return Err(Error::plan("an IndexLookUp cannot keep the order"));
        }

        // The operators on the table's rows get none, but must be valid.
        let mut schema = schema_of(table_scan.get_columns())?;
        for executor in &executors[position + 1..] {
            operators::build(cx, executor, &mut schema)?;
        }

        Ok(Some(IndexLookup {
            index_side,
            channel,
        }))
    }
}

/// The parent of an executor is the next one, except that the index side skips the table scan.
fn check_parents(executors: &[Executor], lookup_position: Option<usize>) -> Result<()> {
    for (position, executor) in executors.iter().enumerate() {
        let parent = match executor.get_parent_idx() as usize {
            0 => position + 1,
            named => named,
        };
        let expected = match lookup_position {
            Some(lookup) if position + 2 == lookup => lookup,
            _ => position + 1,
        };

        if parent != expected {
            return Err(Error::plan(format!(
                "the parent of the executor {position} must be {expected}, not {parent}"
            )));
        }
    }
    Ok(())
}
