//! Finds and creates the keyspaces of a restore in the target's PD.

use std::collections::BTreeMap;

use cluster_control::{
    CREATE_KEYSPACE, Error as CallError, KeyspaceCreation, KeyspaceDefinition, rpc,
};
use kvproto::keyspacepb::KeyspaceState;
use pd_client::PdClient as _;

use super::zones::Zone;
use crate::error::{Attempt, Failure};
use crate::session::Session;
use crate::{Error, Result};

/// The ids in the target, by name.
pub(super) type KeyspaceIds = BTreeMap<String, u32>;

/// Returns the keyspaces of `zones` that the target has.
pub(super) fn existing(session: &Session<'_>, zones: &[Zone]) -> Result<KeyspaceIds> {
    let wanted = by_name(zones);
    if wanted.is_empty() {
        return Ok(KeyspaceIds::new());
    }

    // From this state on, a keyspace can never be enabled again.
    let is_retired =
        |keyspace: &KeyspaceDefinition| keyspace.state >= KeyspaceState::ARCHIVED as i32;

    let mut ids = KeyspaceIds::new();
    for existing in session.all_keyspaces()? {
        let Some(backed_up) = wanted.get(existing.name.as_str()) else {
            continue;
        };

        if is_retired(&existing) && !is_retired(backed_up) {
            return Err(Error::Invalid(format!(
                "the keyspace {} of the target is archived; restore it under another name",
                existing.name
            )));
        }
        ids.insert(existing.name, existing.id);
    }
    Ok(ids)
}

/// Creates the keyspaces of `zones` that `ids` lacks, and adds them. Returns their names.
pub(super) fn create_missing(
    session: &Session<'_>,
    zones: &[Zone],
    ids: &mut KeyspaceIds,
) -> Result<Vec<String>> {
    let mut missing: Vec<&KeyspaceDefinition> = by_name(zones).into_values().collect();
    missing.retain(|keyspace| !ids.contains_key(&keyspace.name));

    // In a new cluster the keyspaces then get the ids that they had.
    missing.sort_by_key(|keyspace| keyspace.id);

    for keyspace in &missing {
        let id = session.retry(|| create(session, keyspace))?;
        ids.insert(keyspace.name.clone(), id);

        if keyspace.state != KeyspaceState::ENABLED as i32 {
            session.monitor().warn(&format!(
                "the keyspace {} is not enabled, as in the backup; under another name it would be",
                keyspace.name
            ));
        }
    }
    Ok(missing
        .iter()
        .map(|keyspace| keyspace.name.clone())
        .collect())
}

fn by_name(zones: &[Zone]) -> BTreeMap<&str, &KeyspaceDefinition> {
    let keyspaces = zones.iter().filter_map(|zone| zone.keyspace.as_ref());
    keyspaces
        .map(|keyspace| (keyspace.name.as_str(), keyspace))
        .collect()
}

fn create(session: &Session<'_>, keyspace: &KeyspaceDefinition) -> Attempt<u32> {
    let name = &keyspace.name;
    let timeout = session.stall_timeout();

    // An earlier attempt may have lost its response. The call also finds the current PD leader.
    match session.wait_up_to(timeout, session.pd().load_keyspace(name))? {
        Some(Ok(created)) => return Ok(created.get_id()),
        Some(Err(pd_client::Error::EntryNotFound(_))) => {}
        Some(Err(error)) => return Err(error.into()),
        None => return Err(Failure::Transient("PD does not respond".to_owned())),
    }

    let members = session.pd().members();
    let url = members.get_leader().get_client_urls().first();
    let url = url.map_or("", String::as_str);
    let address = url.split_once("://").map_or(url, |(_, address)| address);

    let leader_id = members.get_leader().get_member_id();
    let channel = session.client().dial(leader_id, address);
    let call = async {
        let failure = |reason| format!("failed to create the keyspace {name}: {reason}");

        match rpc::call(channel, CREATE_KEYSPACE, keyspace, timeout).await {
            Ok(KeyspaceCreation::Created(id)) => Ok(id),
            Ok(KeyspaceCreation::Invalid(reason)) => {
                Err(Failure::Fatal(Error::Invalid(failure(reason))))
            }
            Err(CallError::Unimplemented) => Err(Failure::Fatal(Error::Invalid(format!(
                "this PD cannot create keyspaces for a restore; create {name} first"
            )))),

            // PD also rejects the call while it loses its leadership, or reaches no store.
            Err(error) => Err(Failure::Transient(failure(error.to_string()))),
        }
    };
    session.wait(call)
}
