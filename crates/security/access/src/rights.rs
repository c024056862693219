//! What one certificate may do: the union of the grants of its names.

use crate::denial::Denial;
use crate::grant::Grant;
use crate::keys::Keys;
use crate::policy::Policy;
use crate::role::{Need, Role};

/// What an admin or a node does without an entry in the audit log.
const EVERYDAY_ROLES: [Role; 2] = [Role::Write, Role::Monitor];

/// The roles of a caller below admin, each with its keys.
#[derive(Clone, Debug)]
pub struct Roles {
    read: Keys,
    write: Keys,
    feed: Keys,
    backup: Keys,
    monitor: Keys,
    /// Stays empty.
    nothing: Keys,
}

impl Roles {
    fn none() -> Roles {
        Roles {
            read: Keys::none(Role::Read),
            write: Keys::none(Role::Write),
            feed: Keys::none(Role::Feed),
            backup: Keys::none(Role::Backup),
            monitor: Keys::none(Role::Monitor),
            nothing: Keys::none(Role::Admin),
        }
    }

    fn add(&mut self, grant: &Grant) {
        if grant.role.has_keys() {
            self.read.add(grant);
        }

        match grant.role {
            Role::Write => self.write.add(grant),
            Role::Feed => self.feed.add(grant),
            Role::Backup => self.backup.add(grant),
            Role::Monitor => self.monitor.add(grant),
            Role::Read | Role::Admin | Role::Node => {}
        }
    }

    /// Returns the keys on which the caller has `role`.
    #[must_use]
    pub fn keys(&self, role: Role) -> &Keys {
        match role {
            Role::Read => &self.read,
            Role::Write => &self.write,
            Role::Feed => &self.feed,
            Role::Backup => &self.backup,
            Role::Monitor => &self.monitor,
            Role::Admin | Role::Node => &self.nothing,
        }
    }

    /// Fails unless these roles meet `need`.
    pub fn require(&self, need: Need) -> Result<(), Denial> {
        let is_met = match need {
            Need::Any => true,
            Need::OneOf(roles) => roles.iter().any(|role| !self.keys(*role).is_empty()),
            Need::OnAllKeys(roles) => roles.iter().any(|role| self.keys(*role).is_everything()),
        };

        is_met.then_some(()).ok_or(Denial::Role(need))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Client,
    Admin,
    Node,
}

/// The verdict on a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The caller's [`Roles`] allow it.
    Allowed,
    /// It is allowed only because the caller is an admin or a node.
    Administrative,
    /// It is not allowed.
    Denied(Denial),
}

/// All that a caller may do.
#[derive(Clone, Debug)]
pub struct Rights {
    rank: Rank,
    roles: Roles,
}

impl Rights {
    /// Returns the rights of a certificate with these names.
    #[must_use]
    pub fn of(policy: &Policy, names: &[String]) -> Rights {
        let grants = policy.grants.iter();
        let mut roles = Roles::none();

        for grant in grants.filter(|grant| names.contains(&grant.name)) {
            if grant.role == Role::Admin {
                return Rights::of_rank(Rank::Admin);
            }
            roles.add(grant);
        }

        Rights {
            rank: Rank::Client,
            roles,
        }
    }

    /// Returns the rights of a server of the cluster.
    #[must_use]
    pub fn of_node() -> Rights {
        Rights::of_rank(Rank::Node)
    }

    fn of_rank(rank: Rank) -> Rights {
        let mut roles = Roles::none();
        for role in EVERYDAY_ROLES {
            roles.add(&Grant {
                name: String::new(),
                role,
                keyspace: None,
                prefix: None,
            });
        }

        Rights { rank, roles }
    }

    /// Returns the roles below admin.
    #[must_use]
    pub fn roles(&self) -> &Roles {
        &self.roles
    }

    /// Returns whether the caller is a server of the cluster.
    #[must_use]
    pub fn is_node(&self) -> bool {
        self.rank == Rank::Node
    }

    /// Judges a call. `check` says whether the roles below admin allow it.
    pub fn decide(&self, check: impl FnOnce(&Roles) -> Result<(), Denial>) -> Decision {
        let Err(denial) = check(&self.roles) else {
            return Decision::Allowed;
        };

        let rank_needed = match denial {
            Denial::Role(Need::NODE) => Rank::Node,
            _ => Rank::Admin,
        };
        match self.rank >= rank_needed {
            true => Decision::Administrative,
            false => Decision::Denied(denial),
        }
    }

    /// Returns whether these rights allow every call that `other` allows.
    #[must_use]
    pub fn includes(&self, other: &Rights) -> bool {
        if self.rank.max(other.rank) > Rank::Client {
            return self.rank >= other.rank;
        }

        [
            Role::Read,
            Role::Write,
            Role::Feed,
            Role::Backup,
            Role::Monitor,
        ]
        .into_iter()
        .all(|role| self.roles.keys(role).includes(other.roles.keys(role)))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::json;
    use test_case::test_case;

    use super::*;
    use crate::grant::KeyKind;

    /// Returns the rights of a certificate with the names in `names`, separated by spaces.
    pub(crate) fn rights(names: &str) -> Rights {
        let prefix = |hex| json!({"kind": "txn", "hex": hex});
        let grants = json!([
            {"name": "root", "role": "admin"},
            {"name": "grafana", "role": "monitor"},
            {"name": "ticdc", "role": "feed"},
            {"name": "br", "role": "backup"},
            {"name": "write-a", "role": "write", "prefix": prefix("61")},
            {"name": "read-b", "role": "read", "prefix": prefix("62")},
            {"name": "feed-a", "role": "feed", "prefix": prefix("61")},
            {"name": "backup-a", "role": "backup", "prefix": prefix("61")},
        ]);
        let policy = Policy {
            grants: serde_json::from_value(grants).unwrap(),
            ..Policy::default()
        };

        match names {
            "node" => Rights::of_node(),
            _ => Rights::of(
                &policy,
                &Vec::from_iter(names.split(' ').map(str::to_owned)),
            ),
        }
    }

    const TICDC: Need = Need::OnAllKeys(&[Role::Feed]);

    #[test_case("guest", Need::Any => Decision::Allowed)]
    #[test_case("guest", Need::READ => Decision::Denied(Denial::Role(Need::READ)))]
    #[test_case("grafana", Need::READ => Decision::Denied(Denial::Role(Need::READ)))]
    #[test_case("br", Need::READ => Decision::Allowed)]
    #[test_case("br", Need::WRITE => Decision::Denied(Denial::Role(Need::WRITE)))]
    #[test_case("ticdc", TICDC => Decision::Allowed)]
    #[test_case("feed-a", TICDC => Decision::Denied(Denial::Role(TICDC)))]
    #[test_case("root", Need::WRITE => Decision::Allowed)]
    #[test_case("root", Need::BACKUP => Decision::Administrative)]
    #[test_case("root", Need::ADMIN => Decision::Administrative)]
    #[test_case("root", Need::NODE => Decision::Denied(Denial::Role(Need::NODE)))]
    #[test_case("node", Need::NODE => Decision::Administrative)]
    fn decision(names: &str, need: Need) -> Decision {
        rights(names).decide(|roles| roles.require(need))
    }

    #[test]
    fn certificate_has_the_grants_of_all_its_names() {
        let both = rights("write-a read-b");

        let readable = both.roles().keys(Role::Read);
        assert_eq!(readable.check_range(KeyKind::Txn, b"a", b"c"), Ok(()));

        let writable = both.roles().keys(Role::Write);
        assert!(writable.check(KeyKind::Txn, [b"a1", b"b1"]).is_err());
    }

    #[test_case("write-a read-b", "write-a" => true)]
    #[test_case("write-a", "write-a read-b" => false)]
    #[test_case("ticdc", "feed-a" => true)]
    #[test_case("feed-a", "ticdc" => false)]
    #[test_case("root", "ticdc" => true)]
    #[test_case("ticdc br grafana", "root" => false)]
    #[test_case("root", "node" => false)]
    fn inclusion(names: &str, other_names: &str) -> bool {
        rights(names).includes(&rights(other_names))
    }
}
