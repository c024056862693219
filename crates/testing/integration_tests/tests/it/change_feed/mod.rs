//! The `ChangeData` service as TiCDC calls it, and the watch as programs and scripts use it.

mod command;
pub(crate) mod protocol;
mod resources;
mod stream;
pub(crate) mod watch;

use client::{Client, Config, TimeStamp, TransactionOptions};
use serde_json::Value;
use test_cluster::TikvServer;

use crate::failures::{ctl, text};

pub(crate) const API_V2: &str = "[storage]\napi-version = 2\nenable-ttl = true\n";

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

    let split = ctl(
        &endpoints,
        &format!("split-region {} {key}", regions[0]["id"]),
    );
    assert!(split.status.success(), "{}", text(&split));
}

pub(crate) fn text_of(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}
