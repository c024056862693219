//! Judges a cluster by its last heartbeats, as the HTTP API of any PD reports them.

use std::collections::BTreeMap;

use cluster_control::RegionGroup;
use kvproto::metapb::{PeerRole, Store, StoreState};
use kvproto::pdpb::StoreStats;
use pd_health::{Reach, RegionGroups, Report, StoreHealth, Survey, evaluate};
use pd_scheduler::RuleStatus;

use crate::commands::cluster::members::Members;
use crate::commands::regions::list;
use crate::commands::regions::region_table::ClusterState;
use crate::connect::pd_api::{PdApi, PeerInfo, RegionInfo, Role, StoreInfo};
use crate::flags::Target;

pub(super) fn judge(pd_api: &PdApi, target: &Target) -> anyhow::Result<Report> {
    let cluster = ClusterState::of(pd_api)?;

    // PD lists no regions before its first store has joined.
    let mut regions = Regions::default();
    if !cluster.stores.is_empty() {
        list::each(pd_api, |region| regions.add(region, &cluster))?;
    }

    let mut report = evaluate(&survey(cluster, regions, &pd_api.members(target)?));
    let note =
        "this PD cannot probe the servers: the verdict is from heartbeats that may be 20 s old";
    report.notes.push(note.to_owned());
    Ok(report)
}

#[derive(Default)]
struct Regions {
    led: RegionGroups,
    leaderless: RegionGroups,
}

impl Regions {
    fn add(&mut self, region: &RegionInfo, cluster: &ClusterState) {
        let members = region
            .peers
            .iter()
            .map(|peer| (peer.store_id, role_of(peer)));

        let mut placement = RegionGroup::of(members);
        placement.down = region
            .down_peers
            .iter()
            .map(|down| down.peer.store_id)
            .collect();
        placement.lagging = region
            .pending_peers
            .iter()
            .map(|peer| peer.store_id)
            .collect();

        if cluster.has_leader(region) {
            self.led.add(placement);
        } else {
            self.leaderless.add(placement);
        }
    }
}

fn role_of(peer: &PeerInfo) -> PeerRole {
    match peer.role() {
        Role::Voter => PeerRole::Voter,
        Role::Learner => PeerRole::Learner,
        Role::IncomingVoter => PeerRole::IncomingVoter,
        Role::DemotingVoter => PeerRole::DemotingVoter,
    }
}

fn survey(cluster: ClusterState, regions: Regions, members: &Members) -> Survey {
    let stores = cluster
        .stores
        .values()
        .map(|store| (store.id, health_of(store)));
    let rules = cluster.short_of_rules.map(|few_voters| RuleStatus {
        few_voters,
        ..RuleStatus::default()
    });

    let mut survey = Survey {
        stores: BTreeMap::from_iter(stores),
        members: members.health(),
        led: regions.led.finish(),
        leaderless: regions.leaderless.finish(),
        rules,
        ..Survey::default()
    };
    survey.settings.max_replicas = cluster.replicas_wanted;
    survey
}

fn health_of(info: &StoreInfo) -> StoreHealth {
    let mut store = Store::default();
    store.set_id(info.id);
    store.set_address(info.address.clone());
    if info.state_name == "Offline" {
        store.set_state(StoreState::Offline);
    }

    let mut stats = StoreStats::default();
    if let Some((available, capacity)) = info.space {
        stats.set_available(available);
        stats.set_capacity(capacity);
    }

    let reach = if info.is_unreachable() {
        Reach::Unreachable
    } else {
        Reach::Running
    };
    StoreHealth {
        store,
        stats,
        reach,
    }
}

#[cfg(test)]
mod tests {
    use pd_health::Verdict;
    use test_case::test_case;

    use super::*;
    use crate::commands::cluster::members::tests::members;
    use crate::commands::cluster::verdict;
    use crate::connect::pd_api::tests::{region, stores};
    use crate::text::output::Lines as _;

    /// Judges a cluster with two regions on the first three stores. It has one PD member for each
    /// letter, and the capital ones are reachable.
    fn judged(pd_members: &str, store_states: &[&str]) -> Report {
        let states: Vec<(u64, &str)> = (1..).zip(store_states.iter().copied()).collect();
        let cluster = ClusterState {
            stores: stores(&states),
            replicas_wanted: 3,
            short_of_rules: None,
        };

        let mut regions = Regions::default();
        regions.add(&region(), &cluster);
        regions.add(&region(), &cluster);

        evaluate(&survey(cluster, regions, &members(pd_members)))
    }

    #[test_case(&["Up", "Up", "Up"] => Verdict::Healthy; "no problems")]
    #[test_case(&["Up", "Up", "Up", "Down"] => Verdict::Degraded; "down store has no replicas")]
    #[test_case(&["Up", "Disconnected", "Up"] => Verdict::AtRisk; "two of three are left")]
    #[test_case(&["Down", "Up", "Up"] => Verdict::Down; "the leader is down")]
    #[test_case(&[] => Verdict::Down; "no stores")]
    fn verdict_follows_store_states(store_states: &[&str]) -> Verdict {
        judged("ABC", store_states).verdict
    }

    #[test_case("A" => Verdict::Healthy; "one member")]
    #[test_case("AB" => Verdict::AtRisk; "two of two")]
    #[test_case("ABc" => Verdict::AtRisk; "two of three")]
    #[test_case("ABCDe" => Verdict::Degraded; "four of five")]
    #[test_case("ABCde" => Verdict::AtRisk; "three of five")]
    fn verdict_includes_the_pd_quorum(pd_members: &str) -> Verdict {
        judged(pd_members, &["Up", "Up", "Up"]).verdict
    }

    #[test]
    fn report_lists_problems_and_next_steps() {
        let report = verdict::Report::from(judged("ABC", &["Up", "Down", "Up"]));

        let expected = "at risk: 3 servers, 2 regions
  2 regions would lose quorum if another server fails
  server 2 at s2:1 is unreachable
  a replica is down in 2 regions
next: restart server 2; if its data is lost: tikv-ctl decommission --destroyed 2
next: list the regions: tikv-ctl regions --unhealthy";
        assert_eq!(report.lines().join("\n"), expected);
        assert_eq!(report.exit_code(), 4);
    }
}
