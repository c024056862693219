//! The `ChangeData` service as TiCDC calls it, and the watch as programs and scripts use it.

mod command;
pub(crate) mod protocol;
mod resources;
mod stream;
pub(crate) mod watch;

use client::{Client, Config, TimeStamp, TransactionOptions};
use kvproto::pdpb::{GetMembersRequest, PdClient, RequestHeader};
use serde_json::Value;
use test_cluster::{TikvServer, request};

use crate::failures::{ctl, ctl_succeeds};

pub(crate) const API_V2: &str = "[storage]\napi-version = 2\nenable-ttl = true\n";

/// Starts a server with keyspaces, and connects to the default one.
pub(crate) async fn start_v2() -> (TikvServer, Client) {
    let server = TikvServer::builder().config(API_V2).start().await.unwrap();
    let client = connect_to_keyspace(&server).await;
    (server, client)
}

/// Creates a keyspace from its definition in JSON.
pub(crate) async fn create_keyspace(server: &TikvServer, definition: &str) {
    let pd = server.pd_address();
    let body = definition.as_bytes();
    let created = request(pd, "POST", "/pd/api/v2/keyspaces", &[], body);
    assert_eq!(created.await.unwrap().status, 200);
}

/// Returns the header for requests to this PD.
pub(crate) fn request_header(pd: &PdClient) -> RequestHeader {
    let members = pd.get_members(&GetMembersRequest::default()).unwrap();

    let mut header = RequestHeader::default();
    header.set_cluster_id(members.get_header().cluster_id);
    header
}

pub(crate) async fn connect(server: &TikvServer) -> Client {
    Client::connect(&server.pd_endpoints().join(","))
        .await
        .unwrap()
}

pub(crate) async fn connect_to_keyspace(server: &TikvServer) -> Client {
    let config = Config::new(&server.pd_endpoints().join(",")).keyspace("DEFAULT");
    Client::connect_with(config).await.unwrap()
}

/// Commits puts, and deletions for the empty values. Returns the commit timestamp.
pub(crate) async fn commit(client: &Client, pairs: &[(&str, &str)]) -> TimeStamp {
    commit_with(client, TransactionOptions::optimistic(), pairs).await
}

pub(crate) async fn commit_with(
    client: &Client,
    options: TransactionOptions,
    pairs: &[(&str, &str)],
) -> TimeStamp {
    let mut transaction = client.begin_with(options).await.unwrap();

    for (key, value) in pairs {
        match value.is_empty() {
            true => transaction.delete(key).await.unwrap(),
            false => transaction.put(key, *value).await.unwrap(),
        }
    }
    transaction.commit().await.unwrap().unwrap()
}

pub(crate) fn split_at(server: &TikvServer, key: &str) {
    let endpoints = server.pd_endpoints();
    let regions = ctl(&endpoints, &format!("--json regions --key {key}")).stdout;
    let regions: Value = serde_json::from_slice(&regions).unwrap();

    let split = format!("split-region {} {key}", regions[0]["id"]);
    ctl_succeeds(&endpoints, &split);
}

pub(crate) fn text_of(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}
