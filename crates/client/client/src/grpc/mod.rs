//! The client's transport over gRPC: one connection to the PD leader, and one to each store.

mod batch_stream;
mod feed;
mod pd;
mod stores;

use std::sync::Arc;
use std::time::Duration;

use grpcio::{EnvBuilder, Environment};
use pd_client::RpcClient;
use security::Security;

pub(crate) use self::pd::keyspace_id;
use self::pd::{GrpcPd, OwnedRuntime};
use self::stores::GrpcStores;
pub use self::stores::call_unary;
use crate::tool::ToolClient;
use crate::{Client, Config, Error, Result};

/// PD elects a leader within a second, and a longer backoff would add to that.
const PD_BACKOFF_MIN: Duration = Duration::from_millis(50);
/// The longest pause between two searches for the PD leader.
pub const PD_BACKOFF_MAX: Duration = Duration::from_millis(400);

pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
pub(crate) const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Connects, and loads the keyspace.
pub(crate) async fn connect(config: Config) -> Result<Client> {
    let tool = connect_tool(config).await?;

    let keyspace_id = match tool.keyspace_name() {
        Some(name) => Some(keyspace_id(tool.pd(), name).await?),
        None => None,
    };
    Ok(tool.in_keyspace(keyspace_id))
}

/// Starts the client's threads, and finds the PD leader.
pub(crate) async fn connect_tool(config: Config) -> Result<ToolClient> {
    let security = Security::new(&config.certificates);
    let security = security.map_err(|error| Error::Invalid(error.to_string()))?;

    let runtime = OwnedRuntime::start()?;
    let env = Arc::new(EnvBuilder::new().name_prefix("client").cq_count(1).build());

    let mut pd_config = pd_client::Config::new(config.endpoints.clone());
    pd_config.request_timeout = pd_config.request_timeout.min(config.timeout);
    pd_config.connect_timeout = config.timeout;
    pd_config.retry_interval = PD_BACKOFF_MIN;
    pd_config.retry_interval_max = PD_BACKOFF_MAX;

    let connected = RpcClient::connect(pd_config, security.clone(), env.clone(), &runtime.0).await;
    let pd_client = connected.map_err(|error| match error {
        pd_client::Error::Config(_) | pd_client::Error::ClusterIdMismatch { .. } => {
            Error::Invalid(error.to_string())
        }
        _ => Error::Unavailable(error.to_string()),
    })?;

    Ok(assemble(config, pd_client, env, security, runtime))
}

/// Starts a client on the connection to PD and the gRPC threads of a server.
pub(crate) fn within_server(
    config: Config,
    pd_client: RpcClient,
    env: Arc<Environment>,
    security: Security,
) -> Result<ToolClient> {
    let runtime = OwnedRuntime::start()?;

    Ok(assemble(config, pd_client, env, security, runtime))
}

fn assemble(
    config: Config,
    pd_client: RpcClient,
    env: Arc<Environment>,
    security: Security,
    owned_runtime: OwnedRuntime,
) -> ToolClient {
    let runtime = owned_runtime.0.clone();

    let stores = GrpcStores::new(
        pd_client.clone(),
        security.clone(),
        env.clone(),
        runtime.clone(),
    );
    let pd = GrpcPd::new(pd_client.clone(), owned_runtime);

    ToolClient {
        client: Client::over_transport(&runtime, Arc::new(pd), Arc::new(stores), None, &config),
        pd: pd_client,
        env,
        security,
        config,
    }
}
