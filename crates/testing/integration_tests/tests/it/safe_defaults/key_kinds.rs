//! Raw and transactional keys in the same range of a server with the default API version.

use serde_json::json;
use test_cluster::TikvServer;
use txn_types::Key;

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

#[tokio::test]
async fn raw_import_does_not_replace_a_transactional_value() {
    let mut server = TikvServer::start().await.unwrap();
    let ctl = Ctl {
        pd: server.pd_endpoints().join(","),
    };

    let value = "v".repeat(400);
    ctl.says(&["txn", "put", "order/1", &value]);

    let versions = ctl.json(&["mvcc", "order/1"]);
    let start_ts = versions["writes"][0]["start-ts"].as_u64().unwrap();
    let stored_key = Key::from_raw(b"order/1").append_ts(start_ts.into());

    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("pairs.jsonl");
    let pair = json!({ "key_hex": hex::encode(stored_key.as_encoded()), "value": "raw" });
    std::fs::write(&path, format!("{pair}\n")).unwrap();

    let output = ctl.run(&["import", "--raw", path.to_str().unwrap()]);
    let error = String::from_utf8_lossy(&output.stderr);

    assert!(!output.status.success());
    assert!(
        error.contains("stored form of a transactional key"),
        "{error}"
    );
    assert!(ctl.says(&["txn", "get", "order/1"]).contains(&value));

    server.stop().await.unwrap();
}
