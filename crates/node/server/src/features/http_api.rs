//! Starts a node's HTTP API: its address, its limits, and its client of the cluster.

use std::net::SocketAddr;

use api_version::ApiVersion;
use client::ToolClient;
use http_api::{ApiOptions, ApiServer, KeyLayout, Keyspaces, Limits, RecordLimits};
use node_config::{Config, sys};
use pd_client::RpcClient;
use store_tasks::{NodeContext, ShutdownPhase};

use crate::grpc::GrpcThreads;
use crate::startup::Reservation;
use crate::{Error, Result};

const ADDR_KEY: &str = "api.addr";

/// The connections beside those of watches, if the limit of open files allows them.
const REQUEST_CONNECTIONS: usize = 4096;
const CONNECTIONS_MIN: usize = 16;

/// Reserves the address of the API, if it is on. That comes first, so that a port in use stops the
/// start before the node joins a cluster.
pub(crate) fn reserve_port(config: &Config) -> Result<Option<Reservation>> {
    match config.api.addr.as_str() {
        "" => Ok(None),
        addr => Reservation::new(ADDR_KEY, addr).map(Some),
    }
}

/// Starts the API, and returns its address. It is a client of the cluster, so unlike the other
/// features it starts when the store serves.
pub(crate) fn start(
    node: &NodeContext,
    threads: &GrpcThreads,
    port: Reservation,
    pd: &RpcClient,
) -> Result<SocketAddr> {
    let config = &node.controller.config();

    let options = ApiOptions {
        addr: port.addr(),
        allowed_hosts: allowed_hosts(config),
        limits: limits(config, sys::open_file_limit()),
        memory: node.memory.http_api.clone(),
        threads: config.server.grpc_threads(),
        security: node.security.clone(),
    };
    let keyspaces = keyspaces(node, threads, pd)?;

    let started = ApiServer::start(options, keyspaces, &node.runtime);
    let api = started.map_err(|error| Error::Bind {
        what: ADDR_KEY,
        addr: config.api.addr.clone(),
        error,
    })?;
    let addr = api.addr();

    // The requests of the API may need this store, which still serves in that phase.
    let drain_max = config.server.graceful_shutdown_timeout.0;
    node.shutdown.on(ShutdownPhase::Leave, async move {
        api.shutdown(drain_max).await;
    });
    Ok(addr)
}

fn keyspaces(node: &NodeContext, threads: &GrpcThreads, pd: &RpcClient) -> Result<Keyspaces> {
    let config = node.controller.config();
    let layout = match config.storage.format() {
        ApiVersion::V2 => KeyLayout::Keyspaces,
        _ => KeyLayout::Flat,
    };

    let security = node.security.clone();
    let client = ToolClient::within_server(pd.clone(), threads.env(), security, Keyspaces::TIMEOUT)
        .map_err(|error| Error::Grpc(format!("the HTTP API's client: {error}")))?;

    let limits = RecordLimits {
        idempotency_ttl: config.api.idempotency_ttl.0,
        quota_bytes: config.api.record_quota.0,
    };
    Ok(Keyspaces::new(client, layout, limits))
}

/// Adds the names that the operator has given this server.
fn allowed_hosts(config: &Config) -> Vec<String> {
    let own_addresses = [&config.api.addr, config.server.advertised()];
    let own_hosts = own_addresses
        .into_iter()
        .filter_map(|address| Some(address.rsplit_once(':')?.0.to_owned()));

    let configured = config.api.allowed_hosts.iter().cloned();
    configured.chain(own_hosts).collect()
}

/// Connections must not take the file descriptors that RocksDB may need: it fails without one.
fn limits(config: &Config, open_file_limit: u64) -> Limits {
    let api = &config.api;

    // One eighth is for gRPC and the Raft log.
    let rocksdb_files = u64::from(config.kv_engine().max_open_files.unsigned_abs());
    let spare_files = (open_file_limit - open_file_limit / 8).saturating_sub(rocksdb_files);
    let spare_files = usize::try_from(spare_files).unwrap_or(usize::MAX);

    let connections_max = spare_files.clamp(CONNECTIONS_MIN, api.max_watches + REQUEST_CONNECTIONS);
    let request_connections = REQUEST_CONNECTIONS.min(connections_max / 4);
    let watches_max = api.max_watches.min(connections_max - request_connections);

    if watches_max < api.max_watches {
        tracing::info!(
            watches_max,
            connections_max,
            open_file_limit,
            "the limit of open files lowers api.max-watches"
        );
    }

    Limits {
        body_bytes_max: usize::try_from(api.max_body_size.0).unwrap_or(usize::MAX),
        watches_max,
        connections_max,
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    #[test_case(1 << 20 => (20_000, 24_096); "many files")]
    #[test_case(8000 => (4500, 6000); "few files")]
    #[test_case(1024 => (12, 16); "none to spare")]
    fn watches_and_connections(open_file_limit: u64) -> (usize, usize) {
        let file = "rocksdb.max-open-files = 1000";
        let config = Config::from_toml(file).unwrap().config;

        let limits = limits(&config, open_file_limit);
        (limits.watches_max, limits.connections_max)
    }
}
