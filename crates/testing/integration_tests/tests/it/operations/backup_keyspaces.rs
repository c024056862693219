//! Backups of clusters with API V2: each keyspace comes back under its name.

use kvproto::pdpb::{AdvanceTxnSafePointRequest, DeleteGCBarrierRequest};
use serde_json::{Value, json};

use super::backup::{cluster, directory};
use super::site::Site;
use crate::change_feed::{API_V2, request_header};
use crate::wire::pd_client_at;

/// Returns the id.
pub(super) fn create_keyspace(site: &Site, definition: &Value) -> u64 {
    let pd = &site.machines[0].pd;
    let (code, body) = site.http(pd, "POST /pd/api/v2/keyspaces", &definition.to_string());
    assert_eq!(code, 200, "{body}");

    serde_json::from_str::<Value>(&body).unwrap()["id"]
        .as_u64()
        .unwrap()
}

fn keyspace(site: &Site, name: &str) -> Value {
    let (_, body) = site.http(
        &site.machines[0].pd,
        &format!("GET /pd/api/v2/keyspaces/{name}"),
        "",
    );
    serde_json::from_str(&body).unwrap()
}

/// Returns the transactional pairs of a keyspace, followed by the raw ones.
fn contents(site: &Site, name: &str) -> String {
    let export = |flag: &str| site.run(&format!("--keyspace {name} export - --format csv{flag}"));
    export("") + &export(" --raw")
}

/// Starts a cluster with the keyspaces `shop` and `billing`, which have different pairs.
fn source() -> Site {
    let site = cluster(1, API_V2);

    for name in ["shop", "billing"] {
        create_keyspace(&site, &json!({"name": name, "config": {"owner": name}}));
        site.run(&format!(
            "--keyspace {name} txn put owner {}",
            name.repeat(100)
        ));
        site.run(&format!("--keyspace {name} raw put raw-owner {name}"));
    }
    site
}

#[test]
fn keyspaces_are_matched_by_name_and_created_if_they_are_missing() {
    let source = source();
    let (_dir, dir) = directory();
    source.run(&format!("backup {dir}/all"));

    // `billing` gets the id that `shop` has in the backup.
    let target = cluster(1, API_V2);
    create_keyspace(&target, &json!({"name": "billing"}));
    let output = target.run(&format!("restore {dir}/all"));

    for name in ["billing", "shop"] {
        assert_eq!(contents(&target, name), contents(&source, name));
    }
    assert!(output.contains("created keyspaces: shop\n"), "{output}");
    assert!(output.contains("the checksum matches"), "{output}");
    assert_eq!(keyspace(&target, "shop")["config"]["owner"], "shop");

    target.run(&format!(
        "--keyspace copy restore {dir}/all --from-keyspace shop"
    ));
    assert_eq!(contents(&target, "copy"), contents(&source, "shop"));
    target.fails(
        &format!("--keyspace shop restore {dir}/all"),
        "is not empty",
    );
    target.fails(
        &format!("--keyspace other restore {dir}/all"),
        "no keyspace other",
    );
}

#[test]
fn copy_of_an_archived_keyspace_can_be_read_and_needs_a_valid_name() {
    let site = source();
    let (_dir, dir) = directory();
    let expected = contents(&site, "shop");

    for state in ["DISABLED", "ARCHIVED"] {
        let request = "PUT /pd/api/v2/keyspaces/shop/state";
        let body = json!({"state": state}).to_string();
        assert_eq!(site.http(&site.machines[0].pd, request, &body).0, 200);
    }
    site.run(&format!("backup {dir}/all"));

    let restore_as = |name| format!("--keyspace {name} restore {dir}/all --from-keyspace shop");
    site.prints(&restore_as("rescued"), ": 2 pairs");
    assert_eq!(contents(&site, "rescued"), expected);

    site.fails(&restore_as("bad!"), "the restore has failed");
    site.fails("restore --abandon", "no unfinished restore");
}

#[test]
fn id_that_has_data_goes_to_a_new_name_only_on_request() {
    let source = source();
    let (_dir, dir) = directory();
    source.run(&format!("backup {dir}/all"));

    // As after the loss of PD's data, the target has data of ids that PD does not know.
    let target = cluster(1, API_V2);
    target.run(&format!("restore {dir}/all --keep-keyspace-ids"));
    target.run(&format!("backup {dir}/unnamed"));
    source.fails(
        &format!("restore {dir}/unnamed --overwrite"),
        "--keep-keyspace-ids",
    );

    assert_eq!(create_keyspace(&target, &json!({"name": "new"})), 3);
    assert!(!contents(&target, "new").contains("owner"));

    create_keyspace(&target, &json!({"name": "shop", "id": 1}));
    assert_eq!(contents(&target, "shop"), contents(&source, "shop"));
}

#[test]
fn kept_barrier_holds_in_a_keyspace_with_its_own_gc() {
    let site = cluster(1, API_V2);
    let (_dir, dir) = directory();
    let config = json!({"gc_management_type": "keyspace_level"});
    let id = create_keyspace(&site, &json!({"name": "own", "config": config}));
    site.run("--keyspace own txn put a 1");

    let pd = pd_client_at(&site.machines[0].pd);
    let header = request_header(&pd);
    let advance_safe_point = || {
        let mut request = AdvanceTxnSafePointRequest::default();
        request.set_header(header.clone());
        request.mut_keyspace_scope().set_keyspace_id(id as u32);
        request.set_target(site.timestamp());
        pd.advance_txn_safe_point(&request)
            .unwrap()
            .get_new_txn_safe_point()
    };

    for (name, scope) in [("one", "--keyspace own "), ("all", "")] {
        let backup = site.json(&format!("{scope}backup {dir}/{name} --keep-barrier 1h"));
        let ts = backup["end-ts"].as_u64().unwrap();

        // The store's own barrier would expire in five minutes.
        site.api(&format!("DELETE /gc/safepoint/backup-{ts}"), &json!({}));
        assert_eq!(advance_safe_point(), ts);
        site.run(&format!(
            "{scope}backup {dir}/{name}-next --since {dir}/{name}"
        ));

        // Nothing but the next backup's barrier must be left.
        let mut request = DeleteGCBarrierRequest::default();
        request.set_header(header.clone());
        request.mut_keyspace_scope().set_keyspace_id(id as u32);
        request.set_barrier_id(format!("tikv-ctl-since-{ts}"));
        pd.delete_gc_barrier(&request).unwrap();
        site.api(&format!("DELETE /gc/safepoint/backup-{ts}"), &json!({}));
    }
}
