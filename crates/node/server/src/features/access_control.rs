//! Connects a node to the access policy: its gate, the policy at its start, and the client that
//! resolves locks for readers.

use std::sync::Arc;

use access::Mode;
use client::ToolClient;
use cluster_control::access_policy::AccessReport;
use cluster_control::{Error as CallError, GrpcControl, access_policy};
use data_dir::DataDir;
use engine_rocks::RocksEngine;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use kvproto::kvrpcpb::LockInfo;
use node_config::Config;
use pd_client::{PdClient as _, RpcClient};
use runtime::Runtime;
use security::{Gate, GateSettings, Security};
use service::{AccessControl, LockResolver};
use store_tasks::StoreContext;
use tokio::sync::OnceCell;
use txn_types::{KeyRange, TimeStamp};

use super::Services;
use crate::{Error, Result};

/// Loads the saved policy. It must precede the opening of any port.
pub(crate) fn open_gate(security: &Security, config: &Config, data_dir: &DataDir) -> Result<()> {
    let settings = GateSettings {
        node_names: config.security.node_names.clone(),
        directory: data_dir.path().to_owned(),
        allows_any_storage: config.allows_any_storage(),
    };

    Gate::of(security)
        .open(settings)
        .map_err(|reason| data_dir::Error::Unusable {
            path: data_dir.path().to_owned(),
            reason,
        })?;
    Ok(())
}

/// Serves the calls through which the PD leader sends the policy.
pub(super) fn start(store: &StoreContext<'_, RocksEngine>, services: &mut Services) {
    let cluster_id = store.identity.cluster_id;
    let gate = Gate::of(&store.node.security);
    let runtime = store.node.runtime.clone();

    services.add(move || access_policy::service(cluster_id, gate.clone(), runtime.clone()));
}

/// Gets the policy from the PD leader: a role may have been revoked while the store was down.
pub(crate) async fn catch_up(
    gate: &Gate,
    pd: &RpcClient,
    control: &GrpcControl,
    runtime: &Runtime,
) -> Result<()> {
    // Any call makes the client find the current leader.
    pd.get_tso(1).await?;

    let members = pd.members();
    let url = members.get_leader().get_client_urls().first();
    let address = access_policy::address_of(url.map_or("", String::as_str));

    let leader = match access_policy::exchange(control, address, gate.policy()).await {
        Ok(report) => report,
        // TiKV's PD and earlier versions have no policy.
        Err(CallError::Unimplemented) => return Ok(()),
        Err(error) => {
            return Err(Error::Pd(pd_client::Error::Unreachable {
                endpoints: vec![address.to_owned()],
                detail: format!("failed to get the access policy: {error}"),
            }));
        }
    };

    // A store with a full disk must still start. The policy applies, and PD sends it again.
    if let Err(reason) = access_policy::install(gate, leader.policy.clone(), runtime).await {
        tracing::warn!(reason, "failed to install the access policy");
    }

    check_leader_is_node(gate, &leader)
}

fn check_leader_is_node(gate: &Gate, leader: &AccessReport) -> Result<()> {
    if gate.policy().mode != Mode::Enforce || AccessReport::of(gate).accepts_as_node(leader) {
        return Ok(());
    }

    Err(Error::Rejected(format!(
        "the cluster enforces roles, and this server would reject the PD leader: add one of {:?} \
         to security.node-names",
        leader.own_names
    )))
}

/// Returns what the key-value service needs to check requests.
pub(crate) fn for_service(security: &Security, config: &Config, pd: RpcClient) -> AccessControl {
    let resolver = ClusterLocks {
        pd,
        certificates: config.security.tls.clone(),
        client: OnceCell::new(),
    };

    AccessControl {
        gate: Gate::of(security),
        resolver: Arc::new(resolver),
    }
}

/// Resolves locks as any client does, with this server's certificate.
struct ClusterLocks {
    pd: RpcClient,
    certificates: security::Config,
    /// It has threads and connections, and most stores never need it.
    client: OnceCell<ToolClient>,
}

/// Returns how this server connects to its cluster as a client, with its own certificate.
pub(crate) fn own_client_config(pd: &RpcClient, files: &security::Config) -> client::Config {
    let members = pd.members().take_members().into_iter();
    let urls = Vec::from_iter(members.flat_map(|member| member.client_urls));

    client::Config::new(&urls.join(",")).tls(&files.ca_path, &files.cert_path, &files.key_path)
}

impl ClusterLocks {
    async fn client(&self) -> client::Result<&ToolClient> {
        let connect = || ToolClient::connect(own_client_config(&self.pd, &self.certificates));

        self.client.get_or_try_init(connect).await
    }
}

/// The errors of the client can name keys that the caller may not read.
fn failure(error: client::Error) -> String {
    tracing::debug!(error = %logger::Redacted(&error), "failed to resolve locks for a reader");
    "the store could not check the transaction of a lock".to_owned()
}

impl LockResolver for ClusterLocks {
    fn timestamp(&self) -> BoxFuture<'_, std::result::Result<TimeStamp, String>> {
        let timestamp = self.pd.get_tso(1);
        timestamp
            .map(|result| result.map_err(|error| format!("PD: {error}")))
            .boxed()
    }

    fn resolve(
        &self,
        locks: Vec<LockInfo>,
    ) -> BoxFuture<'_, std::result::Result<Vec<LockInfo>, String>> {
        let resolving = async move {
            if locks.is_empty() {
                return Ok(locks);
            }
            Ok(self.client().await?.resolve(locks).await?.alive)
        };

        resolving.map(|result| result.map_err(failure)).boxed()
    }

    fn find_lock<'a>(
        &'a self,
        range: &'a KeyRange,
        start_ts: TimeStamp,
        primary: &'a [u8],
    ) -> BoxFuture<'a, std::result::Result<Option<LockInfo>, String>> {
        let search = async move {
            self.client()
                .await?
                .find_lock(range, start_ts, primary)
                .await
        };

        search.map(|result| result.map_err(failure)).boxed()
    }
}
