//! Changes of the policy, and the checks that keep one from stopping the cluster.

use access::{Decision, Grant, Mode, Need, Policy, PolicyError, Prefix, Rights, Role};
use cluster_control::Error as CallError;
use cluster_control::access_policy::AccessReport;
use security::Caller;

use super::distribution::{self, Servers};
use crate::Error;
use crate::service::Shared;

/// What an operator asks for.
pub(crate) enum Change {
    Grant(Grant),
    /// Removes the grants of `name` that match all the given fields.
    Revoke {
        name: String,
        role: Option<Role>,
        keyspace: Option<String>,
        prefix: Option<Prefix>,
    },
    Mode(Mode),
}

/// Why the policy stays as it is.
pub(crate) enum ChangeError {
    Invalid(PolicyError),
    /// The cluster is not ready for the change. The text says what to do.
    NotReady(String),
    Pd(Error),
}

impl From<Error> for ChangeError {
    fn from(error: Error) -> ChangeError {
        ChangeError::Pd(error)
    }
}

/// Stores the changed policy, sends it to all servers and returns it.
pub(crate) async fn apply(
    shared: &Shared,
    caller: &Caller,
    change: Change,
) -> Result<Policy, ChangeError> {
    let _writer = shared.access.writer.lock().await;

    // PD may have started from an old copy. A change of that policy would replace the cluster's.
    distribution::spread(shared, Servers::All).await?;
    if !shared.access.has_reached_store() {
        let text = "no store responds, so PD cannot tell whether its policy is the latest";
        return Err(ChangeError::NotReady(format!("{text}: start a store")));
    }

    let before = distribution::reconcile_as_writer(shared).await;
    let mut policy = changed(before.clone(), change).map_err(ChangeError::Invalid)?;

    if policy.mode == Mode::Enforce && before.mode != Mode::Enforce {
        check_caller_stays_admin(caller, &policy)?;
        check_servers_can_enforce(shared)?;
    }

    if policy != before {
        let now = shared.oracle.timestamps(1).await?.to_u64();
        policy.revision = now.max(before.revision.saturating_add(1));

        distribution::store(shared, &policy).await?;
        log_change(caller, &before, &policy);
        distribution::install(shared, policy.clone()).await;
    }

    distribution::spread(shared, Servers::Due).await?;
    if shared.gate.policy() != policy {
        let text = "a server had a later policy, which applies in place of the change";
        return Err(ChangeError::NotReady(format!(
            "{text}: check `tikv-ctl access list`, and repeat the change"
        )));
    }
    Ok(policy)
}

fn changed(policy: Policy, change: Change) -> Result<Policy, PolicyError> {
    match change {
        Change::Grant(grant) => policy.with_grant(grant),
        Change::Mode(mode) => policy.with_mode(mode),
        Change::Revoke {
            name,
            role,
            keyspace,
            prefix,
        } => policy.without(|grant| {
            let granted_keyspace = grant.keyspace.as_ref().map(|keyspace| &keyspace.name);

            grant.name == name
                && role.is_none_or(|role| grant.role == role)
                && (keyspace.is_none() || granted_keyspace == keyspace.as_ref())
                && (prefix.is_none() || grant.prefix == prefix)
        }),
    }
}

/// A grant to a misspelt name would leave no admin to undo the change.
fn check_caller_stays_admin(caller: &Caller, policy: &Policy) -> Result<(), ChangeError> {
    let rights = Rights::of(policy, caller.names());
    let decision = rights.decide(|roles| roles.require(Need::ADMIN));

    if caller.rights().is_node() || decision == Decision::Administrative {
        return Ok(());
    }
    Err(ChangeError::NotReady(format!(
        "enforce would lock you out: first grant the role admin to {:?}",
        caller.name()
    )))
}

/// One server that ignores the policy would serve every client, and forward with the rights of a
/// node. One that does not recognize another would reject its Raft messages.
fn check_servers_can_enforce(shared: &Shared) -> Result<(), ChangeError> {
    let mut reports = vec![("the PD leader".to_owned(), AccessReport::of(&shared.gate))];

    for (server, contact) in shared.access.contacts.lock().clone() {
        let problem = match contact.report {
            Ok(report) => {
                reports.push((server.to_string(), report));
                continue;
            }
            Err(CallError::Unimplemented) => "cannot check roles: upgrade it first".to_owned(),
            Err(error) => format!("does not respond ({error}): start it, or decommission it"),
        };
        return Err(ChangeError::NotReady(format!("{server} {problem}")));
    }

    for (receiver, of_receiver) in &reports {
        for (sender, of_sender) in &reports {
            if !of_receiver.accepts_as_node(of_sender) {
                let names = &of_sender.own_names;
                return Err(ChangeError::NotReady(format!(
                    "{receiver} would reject {sender}: add one of {names:?} to its \
                     security.node-names, and restart it"
                )));
            }
        }
    }
    Ok(())
}

/// Writes the audit log, in every mode.
fn log_change(caller: &Caller, before: &Policy, after: &Policy) {
    let caller = caller.name();

    for grant in after.grants.difference(&before.grants) {
        let shown = logger::Redacted(grant);
        let role = grant.role;
        tracing::info!(caller, name = grant.name, %role, grant = %shown, "audit: role granted");
    }
    for grant in before.grants.difference(&after.grants) {
        let shown = logger::Redacted(grant);
        let role = grant.role;
        tracing::info!(caller, name = grant.name, %role, grant = %shown, "audit: role revoked");
    }
    if before.mode != after.mode {
        tracing::info!(caller, mode = %after.mode, "audit: access mode changed");
    }
}
