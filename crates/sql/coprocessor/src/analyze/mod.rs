//! ANALYZE: the statistics of the rows of a table, of its keys, or of both.

mod columns;
mod index;
mod sketches;

use columns::ColumnStatistics;
use index::IndexStatistics;
use sql_expr::EvalContext;
use sql_types::{Context, Error, Result};
use tipb::{AnalyzeReq, AnalyzeType};

use crate::batch::PairRun;
use crate::job::ScanPlan;
use crate::scan::{handle_of, index_datums_of};
use crate::task::{StageInput, Task};
use crate::wire::{self, encode};

pub(crate) struct Analyze {
    columns: Option<ColumnStatistics>,
    index: Option<IndexStatistics>,
}

impl Analyze {
    pub(crate) fn new(cx: &mut Context, request: &AnalyzeReq) -> Result<Analyze> {
        let kind = request.get_tp();
        let of_keys = request.get_idx_req();

        let index = match kind {
            AnalyzeType::TypeIndex => Some(IndexStatistics::new(cx, of_keys, index_datums_of)?),
            AnalyzeType::TypeCommonHandle | AnalyzeType::TypeMixed => {
                Some(IndexStatistics::new(cx, of_keys, handle_of)?)
            }
            AnalyzeType::TypeColumn | AnalyzeType::TypeFullSampling => None,
            AnalyzeType::TypeSampleIndex => {
                return Err(Error::plan("the sampling of an index is not supported"));
            }
        };
        let columns = match kind {
            AnalyzeType::TypeIndex | AnalyzeType::TypeCommonHandle => None,
            _ => Some(ColumnStatistics::new(cx, request)?),
        };

        Ok(Analyze { columns, index })
    }
}

impl Task for Analyze {
    fn scan_plan(&self) -> ScanPlan {
        ScanPlan {
            is_key_only: self.columns.is_none(),
            ..ScanPlan::default()
        }
    }

    fn column_count(&self) -> usize {
        self.columns
            .as_ref()
            .map_or(1, ColumnStatistics::summary_count)
    }

    fn consume(&mut self, cx: &mut EvalContext, pairs: PairRun<'_>) -> Result<Option<StageInput>> {
        if let Some(columns) = &mut self.columns {
            columns.add(cx, pairs)?;
        }
        if let Some(index) = &mut self.index {
            pairs.iter().try_for_each(|pair| index.add(pair.key))?;
        }
        Ok(None)
    }

    fn memory(&self) -> usize {
        self.columns.as_ref().map_or(0, ColumnStatistics::memory)
            + self.index.as_ref().map_or(0, IndexStatistics::memory)
    }

    fn finish(self: Box<Self>, _: &mut Context) -> Result<Vec<u8>> {
        let columns = self.columns.map(ColumnStatistics::finish).transpose()?;
        let index = self.index.map(IndexStatistics::finish);

        match (columns, index) {
            (Some(columns), Some(index)) => wire::encode_mixed(&columns, &index),
            (Some(columns), None) => Ok(columns),
            (None, Some(index)) => encode(&index),
            (None, None) => unreachable!("every type of request analyzes columns or an index"),
        }
    }
}
