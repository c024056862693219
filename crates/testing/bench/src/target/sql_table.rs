//! A table of TiDB on a server without TiDB, and requests that count its rows.

use anyhow::ensure;
use kvproto::coprocessor::{Request, Response};
use protobuf::Message as _;
use sql_scripts::{Plan, Table};
use tipb::SelectResponse;

use super::{Keyspace, Tikv};

/// Its rows have the handles from 0.
#[derive(Clone)]
pub(crate) struct SqlTable {
    id: i64,
    columns: Table,
    pub(crate) rows: u64,
}

impl SqlTable {
    /// Writes the rows. `columns` and the result of `row` are in the notation of `sql_scripts`.
    pub(crate) fn load(
        tikv: &Tikv,
        id: i64,
        columns: &str,
        rows: u64,
        row: impl Fn(u64) -> String,
    ) -> anyhow::Result<SqlTable> {
        let columns = Table::parse(columns);

        tikv.write_rows((0..rows).map(|handle| {
            let (_, value) = columns.encode_row(&row(handle));
            (Table::row_key(id, handle as i64), value)
        }))?;
        Ok(SqlTable { id, columns, rows })
    }

    /// Returns the request that counts the rows which the executors return.
    pub(crate) fn count(&self, keyspace: &Keyspace, executors: &[&str]) -> anyhow::Result<Request> {
        let counted = executors
            .iter()
            .copied()
            .chain(["hash_aggregation Count(1): bigint"]);
        let plan = Plan::parse(&self.columns, counted)
            .request
            .write_to_bytes()?;

        let range = [0, self.rows as i64].map(|handle| Table::row_key(self.id, handle));
        Ok(keyspace.coprocessor(&plan, range))
    }

    /// Fails unless all rows were scanned, and some were counted. Returns the number of rows.
    pub(crate) fn check(rows: u64, response: &Response) -> anyhow::Result<u64> {
        let details = response.get_exec_details_v2().get_scan_detail_v2();
        let result = SelectResponse::parse_from_bytes(&response.data)?;

        let is_complete = details.processed_versions == rows && !result.chunks.is_empty();
        ensure!(is_complete, "Coprocessor: {response:?}");
        Ok(rows)
    }
}
