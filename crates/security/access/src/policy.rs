//! The policy of a cluster, and the changes that keep it valid.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::grant::{Grant, KeyKind};
use crate::role::Role;

/// The name that has the role `admin` in a new cluster.
pub const FIRST_ADMIN: &str = "admin";

/// Every server keeps the whole policy, and gets it in one message.
const GRANTS_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 255;
const PREFIX_BYTES_MAX: usize = 255;

/// What servers do with a call that the grants do not allow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    /// They serve it.
    #[default]
    Off,
    /// They serve it and log it.
    Audit,
    /// They reject it and log it.
    Enforce,
}

impl fmt::Display for Mode {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Mode::Off => "off",
            Mode::Audit => "audit",
            Mode::Enforce => "enforce",
        })
    }
}

/// Why a policy or a change of it is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "each variant has its message")]
pub enum PolicyError {
    #[error("a name has 1 to {NAME_BYTES_MAX} bytes, and no space at either end")]
    Name,
    #[error("a prefix has 1 to {PREFIX_BYTES_MAX} bytes; for all keys, name no prefix")]
    Prefix,
    #[error("nodes are named by security.node-names in the configuration of each server")]
    NodeRole,
    #[error("the role {0} cannot be limited to a keyspace or a prefix")]
    ScopedRole(Role),
    #[error(
        "outside keyspaces, raw requests reach the data of transactions: the prefixes of a \
         cluster must be all raw or all transactional"
    )]
    MixedKinds,
    #[error("a policy has at most {GRANTS_MAX} grants")]
    TooManyGrants,
    #[error("there is no such grant")]
    NoSuchGrant,
    #[error("the last admin cannot be removed: grant the role admin to another name first")]
    LastAdmin,
    #[error("enforce needs an admin: grant the role admin first")]
    NoAdmin,
}

/// The mode and the grants of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Policy {
    /// The timestamp of the last change, or 0. Of two policies, the later one applies. A counter
    /// would start again if PD lost its data.
    pub revision: u64,
    /// The mode.
    pub mode: Mode,
    /// The grants.
    pub grants: BTreeSet<Grant>,
}

impl Policy {
    /// Returns the policy of a new cluster: it is enforced, and only [`FIRST_ADMIN`] has a role.
    #[must_use]
    pub fn of_new_cluster() -> Policy {
        let admin = Grant {
            name: FIRST_ADMIN.to_owned(),
            role: Role::Admin,
            keyspace: None,
            prefix: None,
        };

        Policy {
            // Later than no policy, and earlier than any change.
            revision: 1,
            mode: Mode::Enforce,
            grants: BTreeSet::from([admin]),
        }
    }

    /// Checks a policy that was changed, received or read from a disk.
    pub fn validate(&self) -> Result<(), PolicyError> {
        if self.grants.len() > GRANTS_MAX {
            return Err(PolicyError::TooManyGrants);
        }
        self.grants.iter().try_for_each(validate_grant)?;

        if self.has_prefix_outside_keyspaces(KeyKind::Raw)
            && self.has_prefix_outside_keyspaces(KeyKind::Txn)
        {
            return Err(PolicyError::MixedKinds);
        }
        if self.mode == Mode::Enforce && !self.has_admin() {
            return Err(PolicyError::NoAdmin);
        }
        Ok(())
    }

    /// Returns the policy with one more grant.
    pub fn with_grant(mut self, grant: Grant) -> Result<Policy, PolicyError> {
        self.grants.insert(grant);
        self.validate().map(|()| self)
    }

    /// Returns the policy without the selected grants, of which there must be one.
    pub fn without(mut self, is_selected: impl Fn(&Grant) -> bool) -> Result<Policy, PolicyError> {
        let had_admin = self.has_admin();
        let count_before = self.grants.len();

        self.grants.retain(|grant| !is_selected(grant));

        if self.grants.len() == count_before {
            return Err(PolicyError::NoSuchGrant);
        }
        if had_admin && !self.has_admin() {
            return Err(PolicyError::LastAdmin);
        }
        Ok(self)
    }

    /// Returns the policy in another mode.
    pub fn with_mode(mut self, mode: Mode) -> Result<Policy, PolicyError> {
        self.mode = mode;
        self.validate().map(|()| self)
    }

    fn has_admin(&self) -> bool {
        self.grants.iter().any(|grant| grant.role == Role::Admin)
    }

    fn has_prefix_outside_keyspaces(&self, kind: KeyKind) -> bool {
        let outside = self.grants.iter().filter(|grant| grant.keyspace.is_none());
        let mut prefixes = outside.filter_map(|grant| grant.prefix.as_ref());
        prefixes.any(|prefix| prefix.kind == kind)
    }
}

fn validate_grant(grant: &Grant) -> Result<(), PolicyError> {
    let name = &grant.name;
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) || name.trim() != name {
        return Err(PolicyError::Name);
    }

    if grant.role == Role::Node {
        return Err(PolicyError::NodeRole);
    }
    if grant.is_scoped() && !grant.role.has_keys() {
        return Err(PolicyError::ScopedRole(grant.role));
    }

    match &grant.prefix {
        Some(prefix) if !(1..=PREFIX_BYTES_MAX).contains(&prefix.bytes.len()) => {
            Err(PolicyError::Prefix)
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use test_case::test_case;

    use super::*;

    fn policy(grants: Value) -> Result<Policy, PolicyError> {
        let grants: Vec<Grant> = serde_json::from_value(grants).unwrap();
        grants
            .into_iter()
            .try_fold(Policy::default(), Policy::with_grant)
    }

    #[test_case(json!({"name": "", "role": "read"}) => PolicyError::Name)]
    #[test_case(json!({"name": "app ", "role": "read"}) => PolicyError::Name)]
    #[test_case(json!({"name": "app", "role": "node"}) => PolicyError::NodeRole)]
    #[test_case(
        json!({"name": "app", "role": "admin", "keyspace": {"name": "a", "id": 1}})
        => PolicyError::ScopedRole(Role::Admin)
    )]
    #[test_case(
        json!({"name": "app", "role": "read", "prefix": {"kind": "txn", "hex": ""}})
        => PolicyError::Prefix
    )]
    fn invalid_grant(grant: Value) -> PolicyError {
        policy(json!([grant])).unwrap_err()
    }

    #[test]
    fn kinds_of_prefixes_mix_only_within_keyspaces() {
        let mut grants = json!([
            {"name": "a", "role": "read", "prefix": {"kind": "txn", "hex": "61"}},
            {"name": "b", "role": "read", "prefix": {"kind": "raw", "hex": "62"}},
        ]);
        assert_eq!(policy(grants.clone()), Err(PolicyError::MixedKinds));

        grants[1]["keyspace"] = json!({"name": "shop", "id": 1});
        assert!(policy(grants).is_ok());
    }

    #[test]
    fn last_admin_stays() {
        let no_admin = Policy::default().with_mode(Mode::Enforce);
        assert_eq!(no_admin, Err(PolicyError::NoAdmin));

        let admins = json!([{"name": "a", "role": "admin"}, {"name": "b", "role": "admin"}]);
        let two = policy(admins).unwrap().with_mode(Mode::Enforce).unwrap();
        assert_eq!(two.clone().without(|_| true), Err(PolicyError::LastAdmin));
        assert_eq!(
            two.clone().without(|_| false),
            Err(PolicyError::NoSuchGrant)
        );

        let one = two.without(|grant| grant.name == "a").unwrap();
        assert_eq!(one.without(|_| true), Err(PolicyError::LastAdmin));
    }

    /// PD and every server keep a policy in this form.
    #[test]
    fn stored_form_is_stable() {
        let text = r#"{"revision":7,"mode":"audit","grants":[{"name":"app","role":"write","#
            .to_owned()
            + r#""keyspace":{"name":"shop","id":3},"prefix":{"kind":"raw","hex":"612f"}}]}"#;

        let policy: Policy = serde_json::from_str(&text).unwrap();
        assert_eq!(serde_json::to_string(&policy).unwrap(), text);

        let narrowed = text.replace("\"role\"", "\"until\":1,\"role\"");
        assert!(serde_json::from_str::<Policy>(&narrowed).is_err());
    }
}
