//! What a coprocessor request that would run for hours does to a store, and what it reports.

use std::time::Duration;

use kvproto::coprocessor::Request;
use sql_scripts::{Plan, Table};
use test_cluster::{TikvServer, get};
use tikv_client::TransactionClient;

use crate::clients;
use crate::failures::eventually;
use crate::servers::{count_threads, start_one_region};
use crate::wire::{Wire, coprocessor};

const DAG: i64 = 103;
const TABLE_ID: i64 = 1;
const ROWS: i64 = 8;
/// As many as may run on threads of their own for long.
const SLOW_REQUESTS: usize = 32;
/// It tells a hang from a slow machine, and ends before the default deadline of a request.
const TIMEOUT: Duration = Duration::from_secs(25);

struct Store {
    server: TikvServer,
    wire: Wire,
    client: TransactionClient,
    table: Table,
}

impl Store {
    /// Each row has an array of 30,000 different arrays.
    async fn start() -> Store {
        let config = "readpool.unified.max-thread-count = 2";
        let server = start_one_region(config).await;
        let client = clients::transactional(&server).await;

        let table = Table::parse("a json");
        let arrays = Vec::from_iter((0..30_000).map(|number| format!("[{number}]")));
        let (_, row) = table.encode_row(&format!("'[{}]'", arrays.join(",")));

        // A transaction of one key leaves no lock behind.
        for handle in 0..ROWS {
            let key = Table::row_key(TABLE_ID, handle);
            clients::write_all(&client, [(key, row.clone())]).await;
        }

        Store {
            wire: Wire::connect(&server).await,
            server,
            client,
            table,
        }
    }

    async fn request(&self, condition: &str) -> Request {
        let selection = format!("selection {condition}");
        let executors = [
            "table_scan",
            &selection,
            "hash_aggregation Count(1): bigint",
        ];
        let plan = Plan::parse(&self.table, executors);

        let keys = Table::row_key(TABLE_ID, 0)..Table::row_key(TABLE_ID, ROWS);
        let ts = clients::timestamp(&self.client).await;
        coprocessor(DAG, &plan.request, keys, ts)
    }

    /// Searches the arrays for each of their elements, 200 times.
    async fn endless_request(&self) -> Request {
        let condition = "JsonContainsSig(a, JsonExtractSig(a, '$[*][0]'): json): bigint";

        self.request(&[condition; 200].join(", ")).await
    }

    async fn until_own_threads(&self, count: usize) {
        let is_reached = || count_threads(&self.server, "slow-read") == count;
        eventually("the number of threads", is_reached).await;
    }
}

#[tokio::test]
async fn other_reads_pass_slow_filters() {
    let store = Store::start().await;
    let request = store.endless_request().await;
    let calls = (0..SLOW_REQUESTS).map(|_| Box::pin(store.wire.call(request.clone())));

    let other_reads = async {
        store.until_own_threads(SLOW_REQUESTS).await;

        let mut txn = clients::begin(&store.client).await;
        assert!(txn.key_exists(Table::row_key(TABLE_ID, 0)).await.unwrap());
        txn.rollback().await.unwrap();

        // A function of so large a value also needs a thread of its own.
        let mut one_row = store.request("JsonLengthSig(a): bigint").await;
        one_row.ranges[0].set_end(Table::row_key(TABLE_ID, 1));
        let response = tokio::time::timeout(TIMEOUT, store.wire.call(one_row)).await;
        assert!(!response.unwrap().data.is_empty());
    };
    tokio::select! {
        (response, ..) = futures::future::select_all(calls) => panic!("{response:?}"),
        () = other_reads => {}
    }
}

#[tokio::test]
async fn slow_filter_ends_at_its_deadline() {
    let store = Store::start().await;
    let mut request = store.endless_request().await;
    request.set_context(store.wire.ctx());
    request.mut_context().set_max_execution_duration_ms(300);

    let response = tokio::time::timeout(TIMEOUT, store.wire.response(&request))
        .await
        .unwrap();
    assert!(
        format!("{response:?}").contains("eadline is exceeded"),
        "{response:?}"
    );
    store.until_own_threads(0).await;
}

#[tokio::test]
async fn response_and_metrics_show_what_a_scan_has_skipped() {
    let store = Store::start().await;
    let response = store.wire.call(store.request("1").await).await;

    let details = response.get_exec_details_v2().get_scan_detail_v2();
    assert_eq!(details.processed_versions, ROWS as u64);
    assert!(details.rocksdb_key_skipped_count > 0, "{details:?}");

    let metrics = get(store.server.status_address(), "/metrics")
        .await
        .unwrap()
        .body;
    let series = "tikv_coprocessor_request_duration_seconds_count{req=\"select\"} 1";
    assert!(metrics.contains(series), "{series}");
}
