//! The fence and the import of `pd-server`, as `tikv-ctl take-over` and `hand-back` use them.
//! `takeover` of `tidb_tests` runs those commands, which need TiKV's PD.

use std::time::Duration;

use serde_json::{Value, json};
use test_case::test_case;
use test_cluster::{PdServer, Response, TikvServer, Wait, free_address, pd_api, request};

use crate::pd_members::{Client, start};

async fn send(pd: &PdServer, method: &str, path: &str, body: &Value) -> Response {
    let path = format!("/pd/api/v1/admin/{path}");
    let body = body.to_string();

    request(pd.address(), method, &path, &[], body.as_bytes())
        .await
        .unwrap()
}

/// Sends a request for the fence to the leader, and returns its status code.
pub(crate) async fn change_fence(pds: &[PdServer], method: &str, token: u64) -> u16 {
    let mut wait = Wait::up_to(Duration::from_mins(1));

    loop {
        for pd in pds {
            let response = send(pd, method, &format!("fence/{token}"), &Value::Null).await;
            if response.status != 503 {
                return response.status;
            }
        }
        wait.pause("no member has become the leader").await;
    }
}

/// Posts the metadata of another PD, and returns the status code.
async fn import_into(pd: &PdServer, import: &Value) -> u16 {
    send(pd, "POST", "metadata", import).await.status
}

async fn assert_fenced(client: &Client) {
    let error = client.id().await.unwrap_err();
    assert!(error.to_string().contains("this PD is fenced"), "{error}");

    client.timestamp().await.unwrap_err();
}

#[test_case(&["a"]; "standalone")]
#[test_case(&["a", "b", "c"]; "group")]
#[tokio::test]
async fn fence_outlasts_restarts_and_only_its_token_lifts_it(names: &[&str]) {
    let mut pds = Vec::new();
    for name in names {
        let pd = start(name, &Vec::from_iter(pds.first())).await;
        pds.push(pd);
    }

    let client = Client::of(pds[0].address()).await;
    client.until_members_are(names).await;
    let (ts_before, id_before) = client.until_served().await;

    assert_eq!(change_fence(&pds, "DELETE", 1).await, 400);
    assert_eq!(change_fence(&pds, "POST", 1).await, 200);
    assert_eq!(change_fence(&pds, "POST", 2).await, 200);

    for pd in &mut pds {
        pd.kill().unwrap();
    }
    for pd in &mut pds {
        pd.restart().await.unwrap();
    }

    assert_eq!(change_fence(&pds, "DELETE", 1).await, 400);
    assert_fenced(&client.reconnected(pds[0].address())).await;

    assert_eq!(change_fence(&pds, "DELETE", 2).await, 200);
    let (ts_after, id_after) = client.until_served().await;
    assert!(ts_after > ts_before && id_after > id_before);

    // The caller may not have learned that its first request took effect.
    assert_eq!(change_fence(&pds, "DELETE", 2).await, 200);
    assert_eq!(change_fence(&pds, "DELETE", 1).await, 400);
}

#[tokio::test]
async fn import_continues_a_cluster_once_its_fence_is_lifted() {
    let peer_url = format!("http://{}", free_address());
    let flags = [
        "--wait-for-init".to_owned(),
        format!("--peer-urls={peer_url}"),
        format!("--initial-cluster=pd={peer_url}"),
    ];
    let empty = [PdServer::start_with(flags.into()).await.unwrap()];
    let source = [PdServer::start().await.unwrap()];

    let endpoints = format!("{},{}", source[0].address(), empty[0].address());
    let _store = TikvServer::builder()
        .pd_endpoints(endpoints)
        .start()
        .await
        .unwrap();

    let client = Client::of(source[0].address()).await;
    let (ts_before, id_before) = client.until_served().await;
    let cluster = pd_api::get(source[0].address(), "cluster").await.unwrap();

    assert_eq!(change_fence(&source, "POST", 1).await, 200);
    let page = send(&source[0], "GET", "metadata", &Value::Null).await;
    let entries: Value = serde_json::from_str(&page.body).unwrap();

    let mut import = json!({ "cluster-id": 1, "copy-id": 7, "entries": entries });
    assert_eq!(import_into(&empty[0], &import).await, 400);

    import["cluster-id"] = cluster["id"].clone();
    assert_eq!(import_into(&source[0], &import).await, 400);
    assert_eq!(import_into(&empty[0], &import).await, 200);

    assert_eq!(change_fence(&empty, "DELETE", 1).await, 400);
    let client = client.reconnected(empty[0].address());
    assert_fenced(&client).await;

    assert_eq!(change_fence(&empty, "DELETE", 7).await, 200);
    let (ts_after, id_after) = client.until_served().await;
    assert!(ts_after > ts_before && id_after > id_before);

    // Only the store's heartbeats tell PD the region's leader.
    let has_leader = |regions: &Value| regions["regions"][0]["leader"]["id"].as_u64();
    pd_api::until(empty[0].address(), "regions", has_leader)
        .await
        .unwrap();
}
