//! The keys of PD's etcd store that each role may use. All others are for admins.

use txn_types::KeyRange;

use crate::denial::Denial;
use crate::rights::Roles;
use crate::role::{Need, Role};

/// The key of the policy.
pub const POLICY_KEY: &str = "/tikv-server/access/policy";
/// The key of the owners of the GC barriers.
pub const BARRIER_OWNERS_KEY: &str = "/tikv-server/access/barrier-owners";
/// Only PD writes below it, so that no etcd client removes the last admin.
const OWN_PREFIX: &str = "/tikv-server/access/";

/// The Go client does not start without this key. In a keyspace, it has a prefix.
const SAFE_POINT_SUFFIX: &[u8] = b"/tidb/store/gcworker/saved_safe_point";

const TICDC: Need = Need::OnAllKeys(&[Role::Feed]);
/// A log task holds the secrets of its storage, and exports any range.
const FULL_BACKUP: Need = Need::OnAllKeys(&[Role::Backup]);

/// Whether a request can change its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EtcdUse {
    /// A range, a comparison or a watch.
    Read,
    /// A put or a deletion.
    Write,
}

/// A prefix, the most that it may be used for, and what that needs.
const PREFIXES: &[(&str, EtcdUse, Need)] = &[
    ("resource_group/", EtcdUse::Read, Need::Any),
    // The etcd client reads this key to check an endpoint.
    ("health", EtcdUse::Read, Need::Any),
    ("/tidb/cdc", EtcdUse::Write, TICDC),
    ("/ticdc/cdc/", EtcdUse::Write, TICDC),
    ("/topology/ticdc/", EtcdUse::Write, TICDC),
    ("/topology/tidb", EtcdUse::Read, TICDC),
    ("/tidb/brie/import", EtcdUse::Read, TICDC),
    ("/global/config/source_id", EtcdUse::Read, TICDC),
    ("/tidb/br-stream/", EtcdUse::Write, FULL_BACKUP),
    ("/tikv-server/log-base/", EtcdUse::Write, FULL_BACKUP),
    ("/tikv-server/log-chains/", EtcdUse::Write, FULL_BACKUP),
    ("/global/config/last-backup-", EtcdUse::Write, FULL_BACKUP),
    (
        "/global/config/last-scoped-backup-",
        EtcdUse::Write,
        Need::BACKUP,
    ),
];

impl Roles {
    /// Fails unless these roles may use the whole range of etcd keys.
    pub fn check_etcd(&self, usage: EtcdUse, range: &KeyRange) -> Result<(), Denial> {
        let own_keys = KeyRange::with_prefix(OWN_PREFIX.as_bytes());
        if usage == EtcdUse::Write && own_keys.intersection(range).is_some() {
            return Err(Denial::Role(Need::NODE));
        }
        if usage == EtcdUse::Read && is_safe_point(range) {
            return Ok(());
        }

        let covers = |(prefix, usage_max, _): &&(&str, EtcdUse, Need)| {
            let within = KeyRange::with_prefix(prefix.as_bytes()).intersection(range);
            within.as_ref() == Some(range) && usage <= *usage_max
        };

        // No prefix is within another, so at most one covers the range.
        let listed = PREFIXES.iter().find(covers).map(|(_, _, need)| *need);
        if listed.is_some_and(|need| self.require(need).is_ok()) {
            return Ok(());
        }

        Err(Denial::EtcdKey {
            need: listed.unwrap_or(Need::ADMIN),
            key: range.start.clone(),
        })
    }
}

fn is_safe_point(range: &KeyRange) -> bool {
    let is_single_key = range.end.strip_suffix(&[0]) == Some(&range.start);
    is_single_key && range.start.ends_with(SAFE_POINT_SUFFIX)
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::EtcdUse::{Read, Write};
    use super::*;
    use crate::rights::Decision;
    use crate::rights::tests::rights;

    const SAFE_POINT: &str = "/tidb/store/gcworker/saved_safe_point";

    /// An empty `end` stands for the single key.
    #[test_case("guest", Read, SAFE_POINT, "" => true)]
    #[test_case("guest", Read, SAFE_POINT, "/u" => false)]
    #[test_case("write-a", Write, SAFE_POINT, "" => false)]
    #[test_case("guest", Write, "resource_group/settings/a", "" => false)]
    #[test_case("ticdc", Write, "/tidb/cdc/", "/tidb/cdc0" => true)]
    #[test_case("ticdc", Read, "/tidb/cdc/", "/tidb/ddl" => false)]
    #[test_case("ticdc", Read, "/tidb/br-stream/info/task", "" => false)]
    #[test_case("feed-a", Read, "/tidb/cdc/owner", "" => false)]
    #[test_case("br", Write, "/tidb/br-stream/info/task", "" => true)]
    #[test_case("backup-a", Read, "/tidb/br-stream/info/task", "" => false)]
    #[test_case("root", Write, "/anything", "" => true)]
    #[test_case("root", Read, POLICY_KEY, "" => true)]
    #[test_case("root", Write, POLICY_KEY, "" => false)]
    #[test_case("root", Write, "/", "0" => false)]
    fn is_allowed(names: &str, usage: EtcdUse, key: &str, end: &str) -> bool {
        let end = match end {
            "" => format!("{key}\0"),
            end => end.to_owned(),
        };
        let range = KeyRange::new(key.as_bytes(), end.as_bytes());

        let decision = rights(names).decide(|roles| roles.check_etcd(usage, &range));
        !matches!(decision, Decision::Denied(_))
    }
}
