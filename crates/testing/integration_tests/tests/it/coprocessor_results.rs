//! Coprocessor results at both extremes: of a region without rows, and of a full region.

use kvproto::coprocessor::Response;
use protobuf::Message;
use test_cluster::TikvServer;
use tikv_client::TransactionClient;
use tipb::{
    AnalyzeColumnsResp, AnalyzeReq, AnalyzeType, ChecksumRequest, ColumnInfo, DAGRequest,
    SelectResponse,
};

use crate::clients;
use crate::servers::start_one_region;
use crate::wire::{Wire, coprocessor};

const DAG: i64 = 103;
const ANALYZE: i64 = 104;
const CHECKSUM: i64 = 105;

const MYSQL_TYPE_BLOB: i32 = 252;

/// A table on a server with one region.
struct Table {
    wire: Wire,
    client: TransactionClient,
    _server: TikvServer,
}

impl Table {
    async fn start(config: &str) -> Table {
        let server = start_one_region(config).await;
        Table {
            wire: Wire::connect(&server).await,
            client: clients::transactional(&server).await,
            _server: server,
        }
    }

    /// Inserts rows in which column 1 has `bytes` bytes, and all other columns are NULL.
    async fn insert(&self, handles: std::ops::Range<u16>, bytes: u16) {
        // Row format 2: version, flags, one value, no NULL, and the id of the column.
        let mut row = vec![128, 0, 1, 0, 0, 0, 1];
        row.extend(bytes.to_le_bytes());
        row.extend(vec![b'v'; bytes.into()]);

        let rows = handles.map(|handle| (row_key(handle), row.clone()));
        clients::write_all(&self.client, rows).await;

        // The client commits the secondary keys in the background. A scan resolves their locks.
        let mut reader = clients::begin(&self.client).await;
        let keys = reader.scan_keys(row_key(0)..row_key(u16::MAX), u32::MAX);
        drop(keys.await.unwrap());
        reader.rollback().await.unwrap();
    }

    /// Runs a plan on the whole table, without paging.
    async fn run(&self, kind: i64, plan: &dyn Message) -> Response {
        let ts = clients::timestamp(&self.client).await;
        let request = coprocessor(kind, plan, row_key(0)..row_key(u16::MAX), ts);
        self.wire.call(request).await
    }
}

fn row_key(handle: u16) -> Vec<u8> {
    let prefix = b"t\x80\0\0\0\0\0\0\x01_r\x80\0\0\0\0\0";
    [&prefix[..], &handle.to_be_bytes()].concat()
}

fn column(id: i64) -> ColumnInfo {
    let mut column = ColumnInfo::default();
    column.set_column_id(id);
    column.set_tp(MYSQL_TYPE_BLOB);
    column
}

fn table_scan() -> DAGRequest {
    let mut plan = DAGRequest::default();
    let scan = plan.executors.push_default().mut_tbl_scan();
    scan.columns.push(column(1));
    plan.output_offsets.push(0);
    plan
}

fn analyze(kind: AnalyzeType, columns: i64) -> AnalyzeReq {
    let mut plan = AnalyzeReq::default();
    plan.set_tp(kind);
    plan.mut_col_req().set_sample_rate(1.0);
    plan.mut_col_req()
        .set_columns_info((1..=columns).map(column).collect());
    plan
}

async fn assert_all_responses_have_data(table: &Table) {
    let checksum = table.run(CHECKSUM, &ChecksumRequest::default()).await;
    assert!(!checksum.data.is_empty(), "checksum: {checksum:?}");

    let scan = table.run(DAG, &table_scan()).await;
    assert!(!scan.data.is_empty(), "scan: {scan:?}");

    for kind in [
        AnalyzeType::TypeIndex,
        AnalyzeType::TypeColumn,
        AnalyzeType::TypeCommonHandle,
        AnalyzeType::TypeMixed,
        AnalyzeType::TypeFullSampling,
    ] {
        let statistics = table.run(ANALYZE, &analyze(kind, 1)).await;
        assert!(!statistics.data.is_empty(), "{kind:?}: {statistics:?}");
    }
}

/// TiDB takes empty `data` for the end of the results of all regions.
#[tokio::test]
async fn response_of_a_region_without_rows_has_data() {
    let table = Table::start("").await;
    assert_all_responses_have_data(&table).await;

    table.insert(0..1, 1).await;
    clients::delete(&table.client, row_key(0)).await;
    assert_all_responses_have_data(&table).await;
}

const SMALL_LIMITS: &str = "[storage]\nmax-write-size = '2MiB'\nmax-read-size = '2MiB'";

#[tokio::test]
async fn scan_without_paging_may_exceed_max_read_size() {
    let table = Table::start(SMALL_LIMITS).await;
    table.insert(0..65, 60_000).await;

    let response = table.run(DAG, &table_scan()).await;
    assert_eq!(response.other_error, "");

    let result = SelectResponse::parse_from_bytes(&response.data).unwrap();
    let sizes = result
        .chunks
        .iter()
        .map(|chunk| chunk.get_rows_data().len());
    assert!(sizes.sum::<usize>() > 65 * 60_000, "{:?}", result.error);
}

#[tokio::test]
async fn samples_of_a_wide_table_take_little_memory() {
    let table = Table::start(SMALL_LIMITS).await;
    table.insert(0..1_000, 1).await;

    let plan = analyze(AnalyzeType::TypeFullSampling, 400);
    let response = table.run(ANALYZE, &plan).await;
    assert_eq!(response.other_error, "");

    let result = AnalyzeColumnsResp::parse_from_bytes(&response.data).unwrap();
    let samples = result.get_row_collector().get_samples();
    assert_eq!(samples.len(), 1_000);
    assert!(samples.iter().all(|sample| sample.row.len() == 400));
}
