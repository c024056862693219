//! The RPC with which two servers compare their access policies. Both then apply the later one.
//!
//! The PD leader calls every store and member, and a starting store calls the PD leader. So a PD
//! that has lost its data gets the policy back from the stores.

use std::collections::BTreeSet;
use std::time::Duration;

use access::Policy;
use futures::FutureExt as _;
use runtime::Runtime;
use security::{Gate, Recipient};
use serde::{Deserialize, Serialize};

use crate::{Error, GrpcControl, Result, rpc};

const PATH: &str = "/cluster_control.Access/Exchange";

/// Includes a handshake, and a sync of the receiver's disk.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The key among a store's registered settings that says that it checks roles.
pub const CHECKS_ROLES: &str = "security.checks-roles";

/// Addresses are reused, and clusters may share a CA, so the request names its cluster.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Offer {
    cluster_id: u64,
    policy: Policy,
}

/// What a server knows about access.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct AccessReport {
    /// The policy that it applies, and has saved.
    pub policy: Policy,
    /// The names in its certificate.
    pub own_names: Vec<String>,
    /// The names by which it recognizes a node.
    pub node_names: BTreeSet<String>,
    /// Whether it is a store that lets clients name any backup storage.
    pub allows_any_storage: bool,
}

impl AccessReport {
    /// Describes the server of `gate`.
    #[must_use]
    pub fn of(gate: &Gate) -> AccessReport {
        AccessReport {
            policy: gate.policy(),
            own_names: gate.own_names(),
            node_names: gate.node_names(),
            allows_any_storage: gate.allows_any_storage(),
        }
    }

    /// Returns whether this server takes the server of `sender` for a node.
    #[must_use]
    pub fn accepts_as_node(&self, sender: &AccessReport) -> bool {
        let mut names = sender.own_names.iter();
        names.any(|name| self.node_names.contains(name))
    }
}

/// Runs [`Gate::install`] on a thread that may block.
pub async fn install(
    gate: &Gate,
    policy: Policy,
    runtime: &Runtime,
) -> std::result::Result<(), String> {
    let gate = gate.clone();
    let installing = async move { gate.install(policy) };

    let task = runtime.spawner.spawn_dedicated("access-policy", installing);
    task.await.map_err(|error| error.to_string())?
}

/// Returns the service of a store or a PD member.
#[must_use]
pub fn service(cluster_id: u64, gate: Gate, runtime: Runtime) -> grpcio::Service {
    rpc::service_with_context(PATH, move |context, offer: Offer| {
        // A joining server has no policy yet and admits every call. It would pass a client's offer
        // on to the whole cluster.
        let caller = gate.caller(context);
        let is_from_node = caller.is_some_and(|caller| caller.rights().is_node());

        let gate = gate.clone();
        let runtime = runtime.clone();

        let respond = async move {
            if offer.cluster_id != cluster_id {
                return Err(format!(
                    "a server of cluster {cluster_id} is at its address"
                ));
            }

            if is_from_node {
                install(&gate, offer.policy, &runtime).await?;

                // A PD leader that has started waits for this call of a starting store.
                gate.confirm_policy();
            }
            Ok(AccessReport::of(&gate))
        };
        respond.boxed()
    })
}

/// Returns the host and the port in the client URL of a PD member.
#[must_use]
pub fn address_of(url: &str) -> &str {
    url.trim_start_matches("https://").trim_end_matches('/')
}

/// Sends `policy` to the server at `address`, and returns its report.
pub async fn exchange(
    control: &GrpcControl,
    address: &str,
    policy: Policy,
) -> Result<AccessReport> {
    let stopping = || Error::Unreachable("the server is stopping".to_owned());
    let recipient = Recipient::in_cluster(control.cluster_id);
    let channel = control.dial(recipient, address).ok_or_else(stopping)?;

    let offer = Offer {
        cluster_id: control.cluster_id,
        policy,
    };
    rpc::call(channel, PATH, &offer, TIMEOUT).await
}
