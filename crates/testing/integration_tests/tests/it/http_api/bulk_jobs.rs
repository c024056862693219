//! Keys that expire in the middle of an import or an undo.

use std::sync::Once;

use bulk::{
    AscendingImport, Cluster, Error, ImportOptions, KeyKind, KeyRange, Monitor, Order, Undo,
    UndoOptions, Visit,
};
use test_case::test_case;
use test_cluster::TikvServer;
use tokio::runtime::Runtime;

use super::{start, success};

fn connect(server: &TikvServer) -> Cluster {
    let config = client::Config::new(&server.pd_endpoints().join(","));

    Cluster::connect(config, Monitor::new()).unwrap()
}

#[test]
fn expiry_of_an_overwritten_key_does_not_hide_the_imported_value() {
    let runtime = Runtime::new().unwrap();
    let (mut server, api) = runtime.block_on(start(""));
    let cluster = connect(&server);

    let mut options = ImportOptions::default();
    options.overwrites = true;
    let mut import = AscendingImport::prepare(&cluster, &options).unwrap();
    let order = import.add(0..1, b"session", b"imported").unwrap();
    assert_eq!(order, Order::Ascending);

    runtime.block_on(api.put_with_ttl("session", 2));

    // The import reads its file after it has taken its timestamp.
    let expiry = Once::new();
    let read_after_the_expiry = |_, visit: &mut Visit<'_>| {
        expiry.call_once(|| runtime.block_on(api.until_absent("session")));

        let _ = visit(b"session", b"imported");
        Ok(())
    };
    import.run(&read_after_the_expiry).unwrap();

    let stored = runtime.block_on(api.get("/v1/kv/session"));
    assert_eq!(stored.body, "imported");
    runtime.block_on(server.stop()).unwrap();
}

#[test_case(None => true; "only an expiry")]
#[test_case(Some("k/lasting") => false; "client deletes a key without a TTL")]
#[test_case(Some("k/later") => false; "client deletes a key before its TTL ends")]
fn undo_succeeds(deleted_key: Option<&str>) -> bool {
    let runtime = Runtime::new().unwrap();
    let (mut server, api) = runtime.block_on(start(""));
    let cluster = connect(&server);

    let before_the_mistake = runtime.block_on(async {
        api.put("k/lasting", "").await;
        api.put_with_ttl("k/later", 300).await;
        api.put_with_ttl("k/session", 3).await;

        let ts = api.put("k/data", "good").await;
        api.put("k/data", "bad").await;
        ts
    });

    let options = UndoOptions {
        kind: KeyKind::Txn,
        range: KeyRange::with_prefix(b"k/"),
        ts: before_the_mistake.into(),
        log: None,
        skips_verification: false,
    };
    let undo = Undo::prepare(&cluster, &options).unwrap();

    // On a slow machine the key is gone already, and the undo adds it again.
    runtime.block_on(api.until_absent("k/session"));
    if let Some(key) = deleted_key {
        success(&runtime.block_on(api.send(&format!("DELETE /v1/kv/{key}"), &[], b"")));
    }

    let outcome = undo.run();
    assert!(
        matches!(outcome, Ok(()) | Err(Error::Mismatch(_))),
        "{outcome:?}"
    );
    assert_eq!(runtime.block_on(api.get("/v1/kv/k/data")).body, "good");

    runtime.block_on(server.stop()).unwrap();
    outcome.is_ok()
}
