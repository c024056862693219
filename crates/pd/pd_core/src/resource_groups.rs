//! Resource groups: named shares of a cluster's capacity. They are stored as messages in the etcd
//! store, where SQL servers and stores watch them. No IO.
//!
//! The group `default` always exists. The settings of the resource controllers in clients and
//! stores are stored next to the groups; the controllers read them first and cannot work without
//! them. Both are written at startup if they are missing.

use kvproto::resource_manager::{GroupMode, ResourceGroup};
use pd_etcd::{Error, EtcdState, Result, requests};
use protobuf::Message as _;
use serde_json::{Value, json};

use crate::change::Change;
use crate::etcd_writes;
use crate::gc::NULL_KEYSPACE;

/// The group of requests that name none.
const DEFAULT: &str = "default";
const SETTINGS: &str = "resource_group/settings/";
/// A group's remaining tokens. Only upstream PD reads this key.
const DEFAULT_STATE: &str = "resource_group/states/default";
const CONTROLLER: &str = "resource_group/controller";
const KEYSPACE_SETTINGS: &str = "resource_group/keyspace/settings/";
/// Bytes of a name.
const NAME_BYTES_MAX: usize = 32;
/// The most urgent priority.
const PRIORITY_MAX: u32 = 16;
/// The priority in the middle.
const PRIORITY_MEDIUM: u32 = 8;
/// Tokens a second that stand for no limit.
const UNLIMITED: u64 = i32::MAX.unsigned_abs() as u64;

/// The request costs and client wait times that every controller expects. The durations and the
/// flag are strings.
fn controller_defaults() -> Value {
    json!({
        "degraded-mode-wait-duration": "0s",
        "ltb-max-wait-duration": "30s",
        "ltb-token-rpc-max-delay": "1s",
        "request-unit": {
            "read-base-cost": 0.125,
            "read-per-batch-base-cost": 0.5,
            "read-cost-per-byte": 1.0 / 65_536.0,
            "write-base-cost": 1,
            "write-per-batch-base-cost": 1,
            "write-cost-per-byte": 1.0 / 1_024.0,
            "read-cpu-ms-cost": 1.0 / 3.0,
        },
        "enable-controller-trace-log": "false",
        "push-metrics-address": "",
        "push-metrics-interval": "0s",
    })
}

/// Plans storing the defaults that are missing. Existing values are kept.
pub fn plan_defaults(etcd: &EtcdState) -> Result<Vec<Change>> {
    let group = default_group(NULL_KEYSPACE).write_to_bytes();
    let group = group.map_err(|error| Error::InvalidValue(error.to_string()))?;
    let state = json!({ "r_u": { "initialized": false } });

    let mut puts = Vec::new();
    for (key, value) in [
        (
            CONTROLLER.as_bytes().to_vec(),
            controller_defaults().to_string().into_bytes(),
        ),
        (key_of(NULL_KEYSPACE, DEFAULT), group),
        (
            DEFAULT_STATE.as_bytes().to_vec(),
            state.to_string().into_bytes(),
        ),
    ] {
        if etcd.get(&key).is_none() {
            puts.push(requests::put_op(requests::put(key, value)));
        }
    }
    Ok(etcd_writes::plan_txn(etcd, puts)?)
}

/// Whether a put creates or updates a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Put {
    /// The group must not exist.
    Add,
    /// The group must exist.
    Modify,
}

/// Returns the groups of a keyspace, ordered by name.
pub fn list(etcd: &EtcdState, keyspace_id: u32) -> Result<Vec<ResourceGroup>> {
    let range = requests::below(&prefix_of(keyspace_id));

    let mut groups = Vec::new();
    for kv in etcd.range(&range)?.get_kvs() {
        groups.push(parse(kv.get_key(), kv.get_value())?);
    }
    if !groups.iter().any(|group| group.get_name() == DEFAULT) {
        groups.push(default_group(keyspace_id));
    }
    groups.sort_by(|a, b| a.get_name().cmp(b.get_name()));
    Ok(groups)
}

/// Returns the group with this name.
pub fn get(etcd: &EtcdState, keyspace_id: u32, name: &str) -> Result<ResourceGroup> {
    let key = key_of(keyspace_id, name);
    match etcd.get(&key) {
        Some(kv) => parse(&key, kv.get_value()),
        None if name == DEFAULT => Ok(default_group(keyspace_id)),
        None => Err(missing(name)),
    }
}

/// Plans storing a group.
pub fn plan_put(
    etcd: &EtcdState,
    keyspace_id: u32,
    mut group: ResourceGroup,
    put: Put,
) -> Result<Vec<Change>> {
    check(&group)?;
    let name = group.get_name().to_owned();
    match (put, get(etcd, keyspace_id, &name)) {
        (Put::Add, Ok(_)) => {
            let text = format!("resource group {name:?} already exists");
            return Err(Error::Duplicated(text));
        }
        (Put::Modify, Err(error)) => return Err(error),
        (Put::Add, Err(_)) | (Put::Modify, Ok(_)) => {}
    }
    // Consumption is a measurement, not a setting.
    group.clear_RUStats();
    let value = group
        .write_to_bytes()
        .map_err(|error| Error::InvalidValue(error.to_string()))?;

    let key = key_of(keyspace_id, &name);
    Ok(etcd_writes::plan_put(etcd, key, value)?)
}

/// Plans deleting a group.
pub fn plan_delete(etcd: &EtcdState, keyspace_id: u32, name: &str) -> Result<Vec<Change>> {
    if name == DEFAULT {
        let text = format!("resource group {DEFAULT:?} cannot be deleted");
        return Err(Error::Refused(text));
    }
    get(etcd, keyspace_id, name)?;
    Ok(etcd_writes::plan_delete(etcd, key_of(keyspace_id, name))?)
}

fn default_group(keyspace_id: u32) -> ResourceGroup {
    let mut group = ResourceGroup::default();
    group.set_name(DEFAULT.to_owned());
    group.set_mode(GroupMode::RUMode);
    group.set_priority(PRIORITY_MEDIUM);
    let settings = group.mut_r_u_settings().mut_r_u().mut_settings();
    settings.set_fill_rate(UNLIMITED);
    settings.set_burst_limit(-1);
    if keyspace_id != NULL_KEYSPACE {
        group.mut_keyspace_id().set_value(keyspace_id);
    }
    group
}

fn check(group: &ResourceGroup) -> Result<()> {
    let name = group.get_name();
    let reject = |text: String| Err(Error::InvalidValue(text));
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains('/') {
        return reject(format!(
            "names of resource groups have 1 to {NAME_BYTES_MAX} bytes and no '/'"
        ));
    }
    if group.get_priority() > PRIORITY_MAX {
        return reject(format!(
            "priority of resource group {name:?} is {}, must be 0 to {PRIORITY_MAX}",
            group.get_priority()
        ));
    }
    if group.get_mode() != GroupMode::RUMode || !group.get_r_u_settings().has_r_u() {
        return reject(format!(
            "resource group {name:?} must have request units as its measure"
        ));
    }
    Ok(())
}

fn prefix_of(keyspace_id: u32) -> String {
    match keyspace_id {
        NULL_KEYSPACE => SETTINGS.to_owned(),
        _ => format!("{KEYSPACE_SETTINGS}{keyspace_id}/"),
    }
}

fn key_of(keyspace_id: u32, name: &str) -> Vec<u8> {
    format!("{}{name}", prefix_of(keyspace_id)).into_bytes()
}

fn missing(name: &str) -> Error {
    // Clients know the case by these words, and by nothing else.
    Error::EntryNotFound(format!("resource group does not exist: {name:?}"))
}

/// Clients can also write these keys, so the value may be invalid.
fn parse(key: &[u8], value: &[u8]) -> Result<ResourceGroup> {
    ResourceGroup::parse_from_bytes(value).map_err(|error| {
        Error::Refused(format!(
            "value under {} is not a resource group: {error}",
            key.escape_ascii()
        ))
    })
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;

    fn group(name: &str) -> ResourceGroup {
        let mut group = default_group(NULL_KEYSPACE);
        group.set_name(name.to_owned());
        group
    }

    fn apply(etcd: &mut EtcdState, changes: Vec<Change>) {
        for change in changes {
            match change {
                Change::Etcd(change) => etcd.apply(change),
                other => panic!("{other:?} is no change of groups"),
            }
        }
    }

    fn names(etcd: &EtcdState, keyspace_id: u32) -> Vec<String> {
        let groups = list(etcd, keyspace_id).unwrap();
        groups
            .iter()
            .map(|group| group.get_name().to_owned())
            .collect()
    }

    #[test]
    fn groups_come_change_and_go_beside_the_default() {
        let mut etcd = EtcdState::default();
        assert_eq!(names(&etcd, NULL_KEYSPACE), ["default"]);
        let changes = plan_put(&etcd, NULL_KEYSPACE, group("a"), Put::Add).unwrap();
        apply(&mut etcd, changes);
        assert_eq!(names(&etcd, NULL_KEYSPACE), ["a", "default"]);
        assert_eq!(names(&etcd, 7), ["default"]);
        let again = plan_put(&etcd, NULL_KEYSPACE, group("a"), Put::Add);
        assert!(matches!(again, Err(Error::Duplicated(_))));
        let absent = plan_put(&etcd, NULL_KEYSPACE, group("b"), Put::Modify);
        assert!(matches!(absent, Err(Error::EntryNotFound(_))));
        let mut urgent = group("a");
        urgent.set_priority(16);
        urgent.mut_RUStats().set_r_r_u(5.0);
        let changes = plan_put(&etcd, NULL_KEYSPACE, urgent, Put::Modify).unwrap();
        apply(&mut etcd, changes);
        let stored = get(&etcd, NULL_KEYSPACE, "a").unwrap();
        assert_eq!((stored.get_priority(), stored.has_RUStats()), (16, false));
        // Where watchers look for it.
        assert!(etcd.get(b"resource_group/settings/a").is_some());
        let changes = plan_delete(&etcd, NULL_KEYSPACE, "a").unwrap();
        apply(&mut etcd, changes);
        assert!(matches!(
            plan_delete(&etcd, NULL_KEYSPACE, "a"),
            Err(Error::EntryNotFound(_))
        ));
        assert!(plan_delete(&etcd, NULL_KEYSPACE, "default").is_err());
        let changes = plan_put(&etcd, 7, group("default"), Put::Modify).unwrap();
        apply(&mut etcd, changes);
        assert_eq!(names(&etcd, 7), ["default"]);
        assert!(
            etcd.get(b"resource_group/keyspace/settings/7/default")
                .is_some()
        );
    }

    #[test]
    fn defaults_are_stored_once_and_never_overwrite_settings() {
        let mut etcd = EtcdState::default();
        let changes = etcd_writes::plan_put(&etcd, "resource_group/controller", "{}");
        apply(&mut etcd, changes.unwrap());
        let changes = plan_defaults(&etcd).unwrap();
        assert_eq!(changes.len(), 2);
        apply(&mut etcd, changes);
        let controller = etcd.get(b"resource_group/controller").unwrap();
        assert_eq!(controller.get_value(), b"{}");
        assert!(etcd.get(b"resource_group/states/default").is_some());
        let stored = get(&etcd, NULL_KEYSPACE, "default").unwrap();
        assert_eq!(stored, default_group(NULL_KEYSPACE));
        assert_eq!(plan_defaults(&etcd).unwrap(), []);
    }

    #[test_case(|g| g.set_name(String::new()), "names"; "no name")]
    #[test_case(|g| g.set_name("x".repeat(33)), "names"; "long name")]
    #[test_case(|g| g.set_name("a/b".to_owned()), "names"; "slash")]
    #[test_case(|g| g.set_priority(17), "priority"; "priority")]
    #[test_case(|g| g.set_mode(GroupMode::RawMode), "request units"; "raw mode")]
    #[test_case(|g| g.set_mode(GroupMode::Unknown), "request units"; "no mode")]
    #[test_case(|g| g.clear_r_u_settings(), "request units"; "no settings")]
    fn bad_groups_are_rejected(spoil: fn(&mut ResourceGroup), words: &str) {
        let mut group = group("a");
        spoil(&mut group);
        let rejected = plan_put(&EtcdState::default(), NULL_KEYSPACE, group, Put::Add);
        let text = rejected.unwrap_err().to_string();
        assert!(text.contains(words), "{text}");
    }

    #[test]
    fn junk_under_its_keys_is_named() {
        let mut etcd = EtcdState::default();
        let changes = etcd_writes::plan_put(&etcd, "resource_group/settings/a", [0xff]);
        apply(&mut etcd, changes.unwrap());
        let text = get(&etcd, NULL_KEYSPACE, "a").unwrap_err().to_string();
        assert!(
            text.contains("settings/a is not a resource group"),
            "{text}"
        );
        assert!(list(&etcd, NULL_KEYSPACE).is_err());
    }
}
