//! The short names by which an operator knows servers, such as `kv-0` for a store at
//! `kv-0.kv-peers.default.svc:20160`.

use std::net::IpAddr;

use crate::MemberHealth;
use crate::survey::{StoreHealth, Survey};

/// This project's stores add their protocol revision to the version of TiKV that they announce.
const PROTOCOL_MARK: &str = "+raft.";

fn host(address: &str) -> &str {
    let host = address
        .rsplit_once(':')
        .map_or(address, |(host, _port)| host);

    host.trim_matches(['[', ']'])
}

fn first_label(address: &str) -> &str {
    let host = host(address);

    match host.split_once('.') {
        Some((label, _domain)) if host.parse::<IpAddr>().is_err() => label,
        _ => host,
    }
}

impl Survey {
    /// Returns the shortest part of a store's host that no other store has. Stores on one host
    /// have none.
    pub fn server_name(&self, store_id: u64) -> Option<&str> {
        let address = self.stores.get(&store_id)?.store.get_address();

        [first_label, host].into_iter().find_map(|part_of| {
            let name = part_of(address);

            let stores = self.stores.values();
            let bearers = stores.filter(|other| part_of(other.store.get_address()) == name);
            (bearers.count() == 1).then_some(name)
        })
    }

    /// Returns the name of the server that embeds a member, or else the member's own.
    pub fn member_name<'a>(&'a self, member: &'a MemberHealth) -> &'a str {
        let of_server = member.store_id().and_then(|id| self.server_name(id));

        of_server.unwrap_or(member.member.get_name())
    }
}

impl StoreHealth {
    /// Returns the release that the store runs, which is not the version that it announces.
    pub fn release(&self) -> &str {
        let version = self.store.get_version();
        let build = self.store.get_git_hash();

        if version.contains(PROTOCOL_MARK) && !build.is_empty() {
            build
        } else {
            version
        }
    }
}

#[cfg(test)]
mod tests {
    use kvproto::metapb::Store;
    use test_case::test_case;

    use super::*;
    use crate::survey::Reach;

    fn store_at(address: &str) -> StoreHealth {
        let mut store = Store::default();
        store.set_address(address.to_owned());

        StoreHealth {
            store,
            stats: Default::default(),
            reach: Reach::Running,
        }
    }

    #[test_case("kv-0.kv-peers.svc:1", "kv-1.kv-peers.svc:1", Some("kv-0"); "pods")]
    #[test_case("kv.east:1", "kv.west:1", Some("kv.east"); "same first label")]
    #[test_case("10.0.0.1:1", "11.0.0.1:1", Some("10.0.0.1"); "IPv4")]
    #[test_case("[fd00::1]:1", "[fd00::2]:1", Some("fd00::1"); "IPv6")]
    #[test_case("127.0.0.1:1", "127.0.0.1:2", None; "one host")]
    fn name_is_the_shortest_unique_part(address: &str, other: &str, expected: Option<&str>) {
        let survey = Survey {
            stores: [(1, store_at(address)), (2, store_at(other))].into(),
            ..Survey::default()
        };

        assert_eq!(survey.server_name(1), expected);
    }

    #[test_case("8.5.5+raft.5", "v0.1.0", "v0.1.0"; "this project")]
    #[test_case("8.5.5", "0123abc", "8.5.5"; "TiKV")]
    fn release_is_that_of_the_running_program(version: &str, git_hash: &str, expected: &str) {
        let mut health = store_at("a:1");
        health.store.set_version(version.to_owned());
        health.store.set_git_hash(git_hash.to_owned());

        assert_eq!(health.release(), expected);
    }
}
