//! Connects a starting node to PD. It waits without a limit, and logs what it waits for.

use std::sync::Arc;
use std::time::Duration;

use client::PD_BACKOFF_MAX;
use cluster_control::extension::Extension as _;
use cluster_control::floors::StartReport;
use grpcio::Environment;
use kvproto::pdpb::StoreHeartbeatRequest;
use pd_client::{PdClient as _, RpcClient};
use pd_group::Host as _;
use runtime::Runtime;
use security::Security;
use store_tasks::NodeContext;

use crate::{Error, Result};

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

const REMINDER_INTERVAL: Duration = Duration::from_secs(10);

/// A shorter wait, such as an election, is not logged.
const FIRST_REMINDER: Duration = Duration::from_secs(2);

/// Repeats a step of the startup for as long as it fails for lack of a PD leader.
pub(super) async fn retry_until_pd_responds<T, E, F>(
    runtime: &Runtime,
    step: impl Fn() -> F,
) -> Result<T>
where
    F: Future<Output = std::result::Result<T, E>>,
    E: Into<Error>,
{
    let mut reminder = runtime.clock.now() + FIRST_REMINDER;
    loop {
        match step().await.map_err(E::into) {
            Err(Error::Pd(error)) if error.is_transient() => {
                if runtime.clock.now() >= reminder {
                    reminder = runtime.clock.now() + REMINDER_INTERVAL;
                    tracing::warn!(%error, "waiting for PD");
                }
                runtime.timer.sleep(RETRY_INTERVAL).await;
            }
            result => return result,
        }
    }
}

/// Like [`retry_until_pd_responds`], for a step that needs a timestamp.
///
/// A PD that has just started allocates none until the stores have reported their floors. It may
/// restart at any moment, so each attempt begins with that report.
pub(super) async fn retry_until_pd_has_timestamps<T, E, F>(
    node: &NodeContext,
    pd: &RpcClient,
    step: impl Fn() -> F,
) -> Result<T>
where
    F: Future<Output = std::result::Result<T, E>>,
    E: Into<Error>,
{
    let attempt = || async {
        report_floors(node, pd).await?;

        let outcome: Result<T> = step().await.map_err(E::into);
        outcome
    };

    retry_until_pd_responds(&node.runtime, attempt).await
}

async fn report_floors(node: &NodeContext, pd: &RpcClient) -> Result<()> {
    let file = &node.cluster_file;
    let (_, store_id) = file.identity().expect("the store has been admitted");

    let report = StartReport {
        store_id,
        floors: file.floors(),
    };
    let mut request = StoreHeartbeatRequest::default();
    report.attach(&mut request);

    match pd.send_store_heartbeat(request).await {
        Err(error) if error.is_transient() => Err(Error::Pd(error)),
        // A PD that rejects the report does not wait for one.
        Ok(_) | Err(_) => Ok(()),
    }
}

pub(super) struct PdLink<'a> {
    /// The cluster of the stored data, if there is any.
    pub(super) cluster_id: Option<u64>,
    /// The cluster of the embedded PD, if the server has one.
    pub(super) embedded_cluster_id: Option<u64>,
    pub(super) configured: &'a [String],
    pub(super) remembered: Vec<String>,
    /// Whether the requests of the HTTP API wait for this connection too.
    pub(super) serves_http_api: bool,
    pub(super) security: &'a Security,
    pub(super) env: Arc<Environment>,
    pub(super) runtime: &'a Runtime,
}

impl PdLink<'_> {
    pub(super) async fn connect(&self) -> Result<RpcClient> {
        retry_until_pd_responds(self.runtime, || self.attempt()).await
    }

    async fn attempt(&self) -> Result<RpcClient> {
        let error = match self.dial(self.configured.to_vec(), self.cluster_id).await {
            Ok(client) => return Ok(client),
            // The other members have lost their data and founded a new cluster. This server keeps
            // running: its member's greetings make that cluster report the conflict.
            Err(pd_client::Error::ClusterIdMismatch {
                endpoint,
                expected,
                got,
            }) if self.embedded_cluster_id == Some(expected) => pd_client::Error::Unreachable {
                endpoints: vec![endpoint],
                detail: format!(
                    "this PD belongs to cluster {got}; keep this data directory, which may have the only copy of cluster {expected}; if the other servers have lost their data, stop them and run: tikv-ctl recover"
                ),
            },
            Err(pd_client::Error::ClusterIdMismatch {
                endpoint,
                expected,
                got,
            }) => {
                if self.is_bootstrapped_at(&endpoint, got).await? {
                    return Err(Error::DataDir(data_dir::Error::ClusterIdMismatch {
                        stored: expected,
                        pd: got,
                    }));
                }
                pd_client::Error::Unreachable {
                    endpoints: vec![endpoint],
                    detail: format!(
                        "this PD is empty, and the data directory belongs to cluster {expected}; use the PD of that cluster, or if all its data is lost, run: tikv-ctl recover"
                    ),
                }
            }
            Err(error) => error,
        };
        // Certificates decide on encryption, and may have been turned off since.
        let plain = self
            .remembered
            .iter()
            .map(|it| it.replace("https://", "http://"));
        let others: Vec<_> = plain.filter(|it| !self.configured.contains(it)).collect();
        if !error.is_transient() || others.is_empty() {
            return Err(error.into());
        }
        let client = self
            .dial(others, self.cluster_id)
            .await
            .map_err(|_| error.clone())?;
        tracing::warn!(%error, "connected to PD at a remembered address instead");
        Ok(client)
    }

    /// Returns whether the PD of another cluster is bootstrapped. A recovery may replace that PD at
    /// any moment, so every failure of this question is transient.
    async fn is_bootstrapped_at(&self, endpoint: &str, cluster_id: u64) -> pd_client::Result<bool> {
        let endpoints = vec![endpoint.to_owned()];

        let question = async {
            let client = self.dial(endpoints.clone(), Some(cluster_id)).await?;
            client.is_bootstrapped().await
        };

        let response = question.await;
        response.map_err(|error| pd_client::Error::Unreachable {
            endpoints,
            detail: error.to_string(),
        })
    }

    async fn dial(
        &self,
        endpoints: Vec<String>,
        cluster_id: Option<u64>,
    ) -> pd_client::Result<RpcClient> {
        let mut config = pd_client::Config {
            connect_timeout: Duration::ZERO,
            caller_component: Some(pd_group::STORE_COMPONENT),
            ..pd_client::Config::new(endpoints)
        };
        if self.serves_http_api {
            config.retry_interval_max = PD_BACKOFF_MAX;
        }

        RpcClient::connect_to(
            cluster_id,
            config,
            self.security.clone(),
            Arc::clone(&self.env),
            self.runtime,
        )
        .await
    }
}
