//! Starts the servers that many tests need, and reads a server's state from outside.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;

use serde_json::Value;
use test_cluster::{PdServer, TikvServer, get, request};

use crate::failures::eventually;

/// Elections within 1 to 2 s, and heartbeats every second.
pub(crate) const FAST_ELECTIONS: &str = "[raftstore]\nraft-base-tick-interval = '100ms'\n\
    pd-heartbeat-tick-interval = '1s'\npd-store-heartbeat-tick-interval = '1s'";

/// Starts a server that keeps all keys in one region, as `Wire` needs it.
pub(crate) async fn start_one_region(config: &str) -> TikvServer {
    let builder = TikvServer::builder().one_region().config(config);
    builder.start().await.unwrap()
}

/// Starts a standalone PD that does not split its cluster at the boundaries of keyspaces.
pub(crate) async fn start_pd_of_one_region() -> PdServer {
    let flags = vec!["--separate-keyspaces=false".to_owned()];
    PdServer::start_with(flags).await.unwrap()
}

/// Starts a store of a standalone PD.
pub(crate) async fn start_store(pd: &PdServer, config: &str) -> TikvServer {
    let builder = TikvServer::builder().pd_endpoints(pd.address().to_string());
    builder.config(config).start().await.unwrap()
}

/// Starts stores of a standalone PD, one after the other. It does not wait for their replicas.
pub(crate) async fn start_stores(pd: &PdServer, count: usize, config: &str) -> Vec<TikvServer> {
    let mut stores = Vec::new();
    for _ in 0..count {
        stores.push(start_store(pd, config).await);
    }
    stores
}

/// Returns the JSON document at a path, which must be served with status 200.
pub(crate) async fn get_json(address: SocketAddr, path: &str) -> Value {
    let response = get(address, path).await.unwrap();
    assert_eq!(response.status, 200, "{path}: {}", response.body);

    serde_json::from_str(&response.body).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Changes settings online. The server must accept them.
pub(crate) async fn set_config(server: &TikvServer, settings: Value) {
    let address = server.status_address();
    let body = settings.to_string();

    let response = request(address, "POST", "/config", &[], body.as_bytes()).await;
    let response = response.unwrap();
    assert_eq!(response.status, 200, "{body}: {}", response.body);
}

/// Waits until the server's log contains `words`.
pub(crate) async fn until_logged(server: &TikvServer, words: &str) {
    eventually(words, || server.log().contains(words)).await;
}

/// Returns the files with an extension in a directory below the data directory.
pub(crate) fn data_files(server: &TikvServer, directory: &str, extension: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(server.data_dir().join(directory)).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());

    paths
        .filter(|path| path.extension() == Some(extension.as_ref()))
        .collect()
}

/// Returns the number of the server's threads whose names begin with `prefix`.
pub(crate) fn count_threads(server: &TikvServer, prefix: &str) -> usize {
    let threads = fs::read_dir(format!("/proc/{}/task", server.pid())).unwrap();
    let paths = threads.map(|thread| thread.unwrap().path().join("comm"));

    let names = paths.flat_map(fs::read_to_string);
    names.filter(|name| name.starts_with(prefix)).count()
}
