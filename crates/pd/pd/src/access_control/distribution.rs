//! Keeps the stored policy, and that of every store and member, at the latest revision.
//!
//! The later of two policies always wins, wherever it is. So a new PD leader applies the stored
//! one, and a PD that has lost its data stores the one that it gets back from a store.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use access::{POLICY_KEY, Policy};
use cluster_control::access_policy::AccessReport;
use cluster_control::{Error as CallError, access_policy};
use futures::future::{join_all, select};
use parking_lot::Mutex;
use pd_core::state::PdState;
use pd_core::stores::is_gone;
use pd_scheduler::documents;
use runtime::Instant;
use serde::Serialize;
use serde_json::json;

use crate::Result;
use crate::service::Shared;

/// How soon a server is tried again that lacks the latest policy.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often the other servers are asked. A member may have restarted from an old copy.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Store,
    Member,
}

/// A store, or another PD member.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Server {
    kind: Kind,
    id: u64,
    address: String,
}

impl fmt::Display for Server {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            Kind::Store => "store",
            Kind::Member => "PD member",
        };
        write!(formatter, "{kind} {} at {}", self.id, self.address)
    }
}

/// The outcome of the last exchange with a server.
#[derive(Clone)]
pub(super) struct Contact {
    at: Instant,
    pub(super) report: std::result::Result<AccessReport, CallError>,
}

impl Contact {
    fn revision(&self) -> u64 {
        self.report
            .as_ref()
            .map_or(0, |report| report.policy.revision)
    }
}

/// What the PD leader knows of the policies of the other servers.
#[derive(Default)]
pub(crate) struct Distribution {
    /// Held while the stored policy is compared or replaced.
    pub(super) writer: tokio::sync::Mutex<()>,
    pub(super) contacts: Mutex<BTreeMap<Server, Contact>>,
}

/// A server that has not confirmed the latest policy.
#[derive(Serialize)]
pub(crate) struct Pending {
    server: String,
    reason: String,
}

impl Distribution {
    /// Returns the servers whose last report is older than that of `leader`.
    pub(crate) fn pending(&self, leader: &AccessReport) -> Vec<Pending> {
        let contacts = self.contacts.lock();
        let behind = contacts
            .iter()
            .filter(|(_, contact)| contact.revision() < leader.policy.revision);

        let describe = |(server, contact): (&Server, &Contact)| Pending {
            server: server.to_string(),
            reason: match &contact.report {
                Ok(report) if !report.accepts_as_node(leader) => format!(
                    "it takes a policy only from a node: add one of {:?} to its security.node-names",
                    leader.own_names
                ),
                Ok(_) => "it has an earlier policy".to_owned(),
                Err(error) => error.to_string(),
            },
        };
        behind.map(describe).collect()
    }

    /// Returns whether a log task could make a store write anywhere. That includes a store that is
    /// down, whose settings are unknown.
    pub(super) fn allows_any_storage(&self) -> bool {
        let is_open = |contact: &Contact| match &contact.report {
            Ok(report) => report.allows_any_storage,
            Err(_) => true,
        };

        let stores = self.contacts_with_stores();
        stores.is_empty() || stores.iter().any(is_open)
    }

    /// Returns whether any store has responded to its last exchange.
    pub(super) fn has_reached_store(&self) -> bool {
        let has_responded =
            |contact: &Contact| matches!(contact.report, Ok(_) | Err(CallError::Unimplemented));

        self.contacts_with_stores().iter().any(has_responded)
    }

    fn contacts_with_stores(&self) -> Vec<Contact> {
        let contacts = self.contacts.lock();

        let stores = contacts
            .iter()
            .filter(|(server, _)| server.kind == Kind::Store);
        stores.map(|(_, contact)| contact.clone()).collect()
    }
}

/// The servers that [`spread`] calls.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Servers {
    All,
    /// Those that lack the latest policy, or have not been asked for a while.
    Due,
}

/// Runs until this member stops leading.
pub(crate) async fn run(shared: Arc<Shared>) {
    let rounds = async {
        loop {
            // Without a leader's metadata there is nothing to spread, and the next round retries.
            let _ = spread(&shared, Servers::Due).await;
            reconcile(&shared).await;
            shared.runtime.timer.sleep(RETRY_INTERVAL).await;
        }
    };

    if shared.security.is_enabled() {
        select(shared.stop.wait(), Box::pin(rounds)).await;
    }
}

/// Makes the stored policy and that of this server the same, and returns it.
pub(crate) async fn reconcile(shared: &Shared) -> Policy {
    let _writer = shared.access.writer.lock().await;
    reconcile_as_writer(shared).await
}

pub(super) async fn reconcile_as_writer(shared: &Shared) -> Policy {
    // Every server has a copy, so a document that does not parse is replaced and not reported.
    let read = |state: &PdState| documents::read::<Policy>(state.etcd(), POLICY_KEY.as_bytes());
    let stored = shared.cluster.read(read).ok().flatten().unwrap_or_default();
    let applied = shared.gate.policy();

    if stored.revision > applied.revision {
        install(shared, stored).await;
    } else if stored.revision < applied.revision
        && let Err(error) = store(shared, &applied).await
    {
        tracing::debug!(%error, "failed to store the access policy of this server");
    }
    shared.gate.policy()
}

pub(super) async fn store(shared: &Shared, policy: &Policy) -> Result<()> {
    let document = json!(policy);
    let plan = move |state: &PdState| {
        let changes = documents::plan_put(state.etcd(), POLICY_KEY.into(), &document)?;
        Ok((changes, ()))
    };

    shared.cluster.mutate(plan).await
}

pub(super) async fn install(shared: &Shared, policy: Policy) {
    if let Err(reason) = access_policy::install(&shared.gate, policy, &shared.runtime).await {
        tracing::warn!(reason, "failed to install the access policy");
    }
}

/// Exchanges the policy with the stores and the other members.
pub(crate) async fn spread(shared: &Shared, servers: Servers) -> Result<()> {
    let Some(control) = shared.grpc_control.get() else {
        return Ok(());
    };

    let policy = shared.gate.policy();
    let now = shared.runtime.clock.now();
    let mut targets = other_servers(shared)?;

    // An operator may remove the last store while PD waits for its policy.
    if !targets.iter().any(|server| server.kind == Kind::Store) {
        shared.gate.confirm_policy();
    }

    {
        let mut contacts = shared.access.contacts.lock();
        contacts.retain(|server, _| targets.contains(server));

        let is_due = |contact: &Contact| {
            contact.revision() < policy.revision || now >= contact.at + RECHECK_INTERVAL
        };
        targets.retain(|server| servers == Servers::All || contacts.get(server).is_none_or(is_due));
    }

    let exchange = async |server: Server| {
        let report = access_policy::exchange(control, &server.address, policy.clone()).await;
        if let Ok(report) = &report
            && report.policy.revision > policy.revision
        {
            install(shared, report.policy.clone()).await;
        }

        // Another member confirms nothing: it may have started from an old copy too.
        if server.kind == Kind::Store && report.is_ok() {
            shared.gate.confirm_policy();
        }

        // A slow exchange must not replace the result of one that began later.
        let mut contacts = shared.access.contacts.lock();
        if contacts.get(&server).is_none_or(|last| last.at <= now) {
            contacts.insert(server, Contact { at: now, report });
        }
    };
    join_all(targets.into_iter().map(exchange)).await;
    Ok(())
}

fn other_servers(shared: &Shared) -> Result<BTreeSet<Server>> {
    let mut servers = BTreeSet::new();

    shared.cluster.read(|state| {
        let stores = state.stores().iter().map(|info| &info.store);
        for store in stores.filter(|store| !is_gone(store)) {
            servers.insert(Server {
                kind: Kind::Store,
                id: store.id,
                address: store.address.clone(),
            });
        }
    });

    let own_id = shared.member()?.member_id;
    for member in shared.members()? {
        if let Some(url) = member.client_urls.first()
            && member.member_id != own_id
        {
            servers.insert(Server {
                kind: Kind::Member,
                id: member.member_id,
                address: access_policy::address_of(url).to_owned(),
            });
        }
    }
    Ok(servers)
}
