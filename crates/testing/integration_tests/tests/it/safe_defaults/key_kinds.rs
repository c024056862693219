//! Raw and transactional keys in the same range of a server with the default API version.

use serde_json::json;
use test_cluster::TikvServer;

use crate::ctl::Ctl;

#[tokio::test]
async fn raw_commands_neither_list_nor_delete_a_transactional_value() {
    let mut server = TikvServer::start().await.unwrap();
    let ctl = Ctl {
        pd: server.pd_endpoints().join(","),
    };

    // Too long for a write record, so it is stored among the raw keys.
    let value = "v".repeat(400);
    ctl.says(&["txn", "put", "order/1", &value]);
    ctl.says(&["raw", "put", "cache/1", "raw"]);

    assert_eq!(
        ctl.json(&["raw", "scan"]),
        json!([{ "key": "cache/1", "value": "raw" }])
    );

    ctl.says(&["raw", "delete-range", "cache/", "page0"]);

    assert_eq!(ctl.json(&["raw", "scan"]), json!([]));
    assert!(ctl.says(&["txn", "get", "order/1"]).contains(&value));

    server.stop().await.unwrap();
}
