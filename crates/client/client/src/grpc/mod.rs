//! The client's transport over gRPC: one connection to the PD leader, and one to each store.

mod batch_stream;
mod feed;
mod pd;
mod stores;

use std::sync::Arc;
use std::time::Duration;

use grpcio::{EnvBuilder, Environment};
use pd_client::RpcClient;
use runtime::Runtime;
use security::Security;

pub(crate) use self::pd::keyspace_id;
use self::pd::{GrpcPd, OwnedRuntime};
use self::stores::GrpcStores;
pub use self::stores::call_unary;
use crate::client::over_transport;
use crate::tool::ToolClient;
use crate::{Client, Config, Error, Result};

/// PD elects a leader within a second, and a longer backoff would add to that.
const PD_BACKOFF_MIN: Duration = Duration::from_millis(50);
const PD_BACKOFF_MAX: Duration = Duration::from_millis(400);

pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
pub(crate) const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Connects, and loads the keyspace.
pub(crate) async fn connect(config: Config) -> Result<Client> {
    let tool = connect_tool(config, own_environment()).await?;

    let keyspace_id = match tool.keyspace_name() {
        Some(name) => Some(keyspace_id(tool.pd(), name).await?),
        None => None,
    };
    Ok(tool.in_keyspace(keyspace_id))
}

/// Starts the gRPC thread of a client that shares none with a server.
pub(crate) fn own_environment() -> Arc<Environment> {
    Arc::new(EnvBuilder::new().name_prefix("client").cq_count(1).build())
}

/// Starts the client's background threads, and finds the PD leader.
pub(crate) async fn connect_tool(config: Config, env: Arc<Environment>) -> Result<ToolClient> {
    let security = Security::new(&config.certificates);
    let security = security.map_err(|error| Error::Invalid(error.to_string()))?;

    let runtime = Runtime::system("client", 1)
        .map_err(|error| Error::Unavailable(format!("failed to start a thread: {error}")))?;
    let owned_runtime = OwnedRuntime(runtime.clone());

    let mut pd_config = pd_client::Config::new(config.endpoints.clone());
    pd_config.request_timeout = pd_config.request_timeout.min(config.timeout);
    pd_config.connect_timeout = config.timeout;
    pd_config.retry_interval = PD_BACKOFF_MIN;
    pd_config.retry_interval_max = PD_BACKOFF_MAX;

    let connected = RpcClient::connect(pd_config, security.clone(), env.clone(), &runtime).await;
    let pd_client = connected.map_err(|error| match error {
        pd_client::Error::Config(_) | pd_client::Error::ClusterIdMismatch { .. } => {
            Error::Invalid(error.to_string())
        }
        _ => Error::Unavailable(error.to_string()),
    })?;

    let stores = GrpcStores::new(
        pd_client.clone(),
        security.clone(),
        env.clone(),
        runtime.clone(),
    );
    let pd = GrpcPd::new(pd_client.clone(), owned_runtime);

    Ok(ToolClient {
        client: over_transport(&runtime, Arc::new(pd), Arc::new(stores), None, &config),
        pd: pd_client,
        env,
        security,
        config,
    })
}
