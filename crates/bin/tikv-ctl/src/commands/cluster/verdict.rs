//! `tikv-ctl status`: whether the cluster is available, whether it tolerates another server
//! failure, its problems and the next steps.
//!
//! PD probes the cluster and gives the verdict. For a PD that cannot, such as an earlier version, a
//! pure function evaluates the last heartbeats instead.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use security::internal::REJECTION_WORDS;
use serde::{Deserialize, Serialize};

use crate::commands::cluster::members::Members;
use crate::commands::regions::list;
use crate::commands::regions::region_table::{ClusterState, Health};
use crate::connect::pd_api::{NOT_FOUND, PdApi, RegionInfo, StoreInfo};
use crate::connect::pd_http::{PdEndpoints, addr_of};
use crate::connect::status::Request;
use crate::connect::survey;
use crate::flags::Target;

/// Free disk space below this percentage is reported as a problem.
const SPACE_LEFT_MIN: u64 = 20;

/// The first request may be redirected to a leader that has just begun to hang.
const FIRST_ATTEMPT_MAX: Duration = Duration::from_secs(4);

const LEADER_POLL: Duration = Duration::from_millis(150);
const LEADER_POLLS: usize = 12;

/// The health of the cluster, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Verdict {
    /// There are no problems. Scripts match the JSON value, which is not the variant's name.
    #[serde(rename = "whole")]
    Healthy,
    /// All data is available, and stays so if any one more server fails.
    Degraded,
    /// All data is available, but one more server failure can make some unavailable.
    AtRisk,
    /// Some data is unavailable.
    Down,
}

impl Verdict {
    fn label(self) -> &'static str {
        match self {
            Verdict::Healthy => "healthy",
            Verdict::Degraded => "degraded",
            Verdict::AtRisk => "at risk",
            Verdict::Down => "down",
        }
    }

    /// Returns the exit code. 1 and 2 are reserved for errors, as in every command.
    pub(crate) fn exit_code(self) -> u8 {
        match self {
            Verdict::Healthy => 0,
            Verdict::Degraded => 3,
            Verdict::AtRisk => 4,
            Verdict::Down => 5,
        }
    }
}

/// The output of `tikv-ctl status`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Report {
    pub(crate) verdict: Verdict,
    servers: usize,
    regions: usize,
    /// The problems, most severe first.
    problems: Vec<String>,
    /// The recommended next steps.
    next: Vec<String>,
    /// Limits and activities that do not affect the verdict.
    notes: Vec<String>,
    /// The number of affected stores, members or regions, by the name of the condition.
    conditions: BTreeMap<String, u64>,
    pub(crate) unreachable_stores: Vec<u64>,
    /// Number of unhealthy regions, if the verdict is from heartbeats.
    #[serde(skip)]
    unhealthy: usize,
}

impl Report {
    /// Returns whether there are regions, and all have a leader and the replicas that `servers`
    /// servers can hold.
    pub(crate) fn is_replicated(&self, servers: usize) -> bool {
        let is_complete =
            servers < 3 || self.verdict < Verdict::AtRisk && !self.has("replica_missing");
        self.is_available() && self.unhealthy == 0 && is_complete
    }

    /// Returns whether there are regions, and all have a leader.
    pub(crate) fn is_available(&self) -> bool {
        self.regions > 0 && !self.has("region_unavailable")
    }

    pub(crate) fn has(&self, condition: &str) -> bool {
        self.conditions.contains_key(condition)
    }

    fn down(problems: Vec<String>, next: Vec<String>) -> Report {
        Report {
            verdict: Verdict::Down,
            servers: 0,
            regions: 0,
            problems,
            next,
            notes: Vec::new(),
            conditions: BTreeMap::new(),
            unreachable_stores: Vec::new(),
            unhealthy: 0,
        }
    }
}

/// Region counts by health.
#[derive(Default)]
struct Count {
    regions: usize,
    unhealthy: BTreeMap<&'static str, usize>,
    without_leader: usize,
    /// Regions that lose their quorum if one more voter fails.
    at_risk: usize,
}

impl Count {
    fn add(&mut self, region: &RegionInfo, cluster: &ClusterState) {
        self.regions += 1;
        let health = cluster.health(region);
        if health == Health::Ok {
            return;
        }
        *self.unhealthy.entry(health.word()).or_default() += 1;
        let (voters, alive) = cluster.voters(region);
        if health == Health::NoLeader {
            self.without_leader += 1;
        } else if alive <= voters / 2 + 1 {
            self.at_risk += 1;
        }
    }
}

/// Checks the health of the cluster.
pub(crate) fn fetch(target: &Target) -> Report {
    ask(target).unwrap_or_else(|error| without_pd(&error, target))
}

/// Like [`fetch`], but fails if the caller lacks the role: that says nothing about the cluster.
pub(crate) fn fetch_if_permitted(target: &Target) -> anyhow::Result<Report> {
    match ask(target) {
        Err(error) if format!("{error:#}").contains(REJECTION_WORDS) => Err(error),
        Err(error) => Ok(without_pd(&error, target)),
        Ok(report) => Ok(report),
    }
}

fn without_pd(error: &anyhow::Error, target: &Target) -> Report {
    let problems = vec![
        logger::with_causes(&**error),
        "clients cannot get timestamps without PD".to_owned(),
    ];
    let next = vec![
        "start the unreachable PD member, or pass another one with --pd".to_owned(),
        format!(
            "if most PD members are lost for good: {} recover",
            target.call()
        ),
    ];
    Report::down(problems, next)
}

fn ask(target: &Target) -> anyhow::Result<Report> {
    const PATH: &str = "/pd/api/v1/cluster/health";
    let servers = survey::pd_servers(target, &target.pd, survey::GRACE)?;
    let known = servers.iter().filter(|(_, it)| it.cluster_id != 0);
    let clusters: BTreeMap<_, _> = known.map(|(addr, it)| (it.cluster_id, addr)).collect();
    if clusters.len() > 1 {
        let each: Vec<_> = clusters
            .iter()
            .map(|(id, addr)| format!("cluster {id} at {addr}"))
            .collect();
        let problem = format!(
            "the PD addresses belong to different clusters: {}",
            each.join(", ")
        );
        let next = "check --pd; if a server has founded a cluster on an empty disk, stop it, and start it on a new data directory with --join and the address of another server";
        return Ok(Report::down(vec![problem], vec![next.to_owned()]));
    }
    let has_leader = servers.values().any(|it| it.has_leader);
    let is_preferred = |url: &String| {
        servers
            .get(addr_of(url))
            .is_some_and(|it| it.has_leader == has_leader)
    };
    let mut quick = target.clone();
    quick.timeout.0 = quick.timeout.0.min(FIRST_ATTEMPT_MAX);
    quick.pd.retain(is_preferred);
    if has_leader && servers.len() < target.pd.len() {
        wait_for_leader(&quick)?;
    }
    let response = match PdEndpoints::starting_at(&quick, is_preferred)?.send(&Request::Get, PATH) {
        Ok(response) => response,
        Err(error) if !has_leader && !servers.is_empty() => return Err(error),
        Err(_) => PdEndpoints::starting_at(target, is_preferred)?.send(&Request::Get, PATH)?,
    };
    match response {
        Ok(text) => {
            let mut report: Report = serde_json::from_str(&text)?;
            report
                .next
                .iter_mut()
                .for_each(|step| *step = step.replace("tikv-ctl", &target.call()));
            Ok(report)
        }
        Err(rejection) if rejection.code == NOT_FOUND => {
            fetch_and_evaluate(&PdApi::connect(target)?, target)
        }
        Err(rejection) => anyhow::bail!("PD cannot check the cluster: {rejection}"),
    }
}

/// Waits for a PD leader that responds. If the leader is the server that has just begun to hang,
/// the others redirect to it until they have elected another.
fn wait_for_leader(target: &Target) -> anyhow::Result<()> {
    let mut quick = target.clone();
    quick.timeout.0 = LEADER_POLL;
    quick.pd.truncate(1);
    let pd = PdEndpoints::new(&quick)?;
    (0..LEADER_POLLS).find(|_| pd.send(&Request::Get, "/pd/api/v1/leader").is_ok());
    Ok(())
}

fn fetch_and_evaluate(pd_api: &PdApi, target: &Target) -> anyhow::Result<Report> {
    let cluster = ClusterState::of(pd_api)?;
    let mut count = Count::default();
    if !cluster.stores.is_empty() {
        list::each(pd_api, |region| count.add(region, &cluster))?;
    }
    let pd_members = pd_api.members(target)?;
    let mut report = evaluate(&cluster, &count, &pd_members, &target.call());
    let note =
        "this PD cannot probe the servers: the verdict is from heartbeats that may be 20 s old";
    report.notes.push(note.to_owned());
    Ok(report)
}

fn evaluate(cluster: &ClusterState, count: &Count, pd_members: &Members, call: &str) -> Report {
    let (mut problems, mut next) = (Vec::new(), Vec::new());
    let name = |id: u64, store: &StoreInfo| format!("server {id} at {}", store.address);
    let stores = || cluster.stores.iter();
    let unreachable: Vec<_> = stores()
        .filter(|(_, store)| store.is_unreachable())
        .collect();
    if stores().next().is_none() {
        problems.push("no server has joined yet".to_owned());
        next.push("start one: tikv-server --pd-endpoints with the address of this PD".to_owned());
    }
    if count.without_leader > 0 {
        problems.push(format!(
            "no leader in {}: the keys there cannot be read or written",
            regions_of(count.without_leader)
        ));
    }
    if count.at_risk > 0 {
        problems.push(format!(
            "{} would lose quorum if another server fails",
            regions_of(count.at_risk)
        ));
    }
    if pd_members.are_at_risk() {
        problems.push("PD would lose quorum if another member fails".to_owned());
    }
    let unreachable_members = pd_members.unreachable();
    let names = unreachable.iter().map(|(id, store)| name(**id, store));
    let names = names.chain(unreachable_members.iter().cloned());
    problems.extend(names.map(|name| format!("{name} is unreachable")));
    let unhealthy = count.unhealthy.iter().map(|(health, count)| {
        format!(
            "{} {} {health}",
            regions_of(*count),
            if *count == 1 { "is" } else { "are" }
        )
    });
    problems.extend(unhealthy);
    let low_on_space = stores().filter_map(|(id, store)| Some((*id, store, store.space_left()?)));
    let low_on_space: Vec<_> = low_on_space
        .filter(|(_, _, left)| *left < SPACE_LEFT_MIN)
        .collect();
    for (id, store, left) in &low_on_space {
        problems.push(format!(
            "{} has {left} % of its disk left",
            name(*id, store)
        ));
    }

    if !unreachable.is_empty() {
        next.push(
            "restart the server, or wait: PD replaces its replicas after max-store-down-time"
                .to_owned(),
        );
    } else if !count.unhealthy.is_empty() {
        next.push(
            "wait: PD is repairing the replicas, provided that there are enough servers".to_owned(),
        );
    }
    if !unreachable_members.is_empty() {
        next.push(format!(
            "restart the PD member; if it is permanently lost: {call} members remove NAME"
        ));
    }
    if !count.unhealthy.is_empty() {
        next.push(format!("list the regions: {call} regions --unhealthy"));
    }
    if !low_on_space.is_empty() {
        next.push("free disk space on that server, or add a server".to_owned());
    }
    let verdict = match () {
        () if count.without_leader > 0 || cluster.stores.is_empty() => Verdict::Down,
        () if count.at_risk > 0 || pd_members.are_at_risk() => Verdict::AtRisk,
        () if !problems.is_empty() => Verdict::Degraded,
        () => Verdict::Healthy,
    };
    Report {
        verdict,
        servers: cluster.stores.len(),
        regions: count.regions,
        problems,
        next,
        notes: Vec::new(),
        conditions: BTreeMap::new(),
        unreachable_stores: unreachable.iter().map(|(id, _)| **id).collect(),
        unhealthy: count.unhealthy.values().sum(),
    }
}

fn regions_of(count: usize) -> String {
    match count {
        1 => "1 region".to_owned(),
        _ => format!("{count} regions"),
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.verdict.label())?;
        if self.servers > 0 {
            let plural = if self.servers == 1 { "" } else { "s" };
            let regions = regions_of(self.regions);
            write!(f, ": {} server{plural}, {regions}", self.servers)?;
        }
        for problem in &self.problems {
            write!(f, "\n  {problem}")?;
        }
        for note in &self.notes {
            write!(f, "\nnote: {note}")?;
        }
        for step in &self.next {
            write!(f, "\nnext: {step}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use test_case::test_case;

    use super::*;
    use crate::commands::cluster::members::tests::members;
    use crate::connect::pd_api::tests::{region, region_with, stores};

    fn evaluated(states: &[(u64, &str)], regions: &[RegionInfo]) -> Report {
        evaluated_with("ABC", states, regions)
    }

    /// Evaluates a cluster with one PD member per letter. Capital letters are reachable.
    fn evaluated_with(pd_members: &str, states: &[(u64, &str)], regions: &[RegionInfo]) -> Report {
        let cluster = ClusterState {
            stores: stores(states),
            replicas_wanted: 3,
            short_of_rules: None,
        };
        let mut count = Count::default();
        regions
            .iter()
            .for_each(|region| count.add(region, &cluster));
        evaluate(&cluster, &count, &members(pd_members), "tikv-ctl")
    }

    const UP: [(u64, &str); 3] = [(1, "Up"), (2, "Up"), (3, "Up")];

    #[test_case(&UP, &[region()], Verdict::Healthy; "no problems")]
    #[test_case(&[(1, "Up"), (2, "Up"), (3, "Up"), (4, "Down")], &[region()], Verdict::Degraded; "down store has no replicas")]
    #[test_case(&[(1, "Up"), (2, "Disconnected"), (3, "Up")], &[region()], Verdict::AtRisk; "two of three are left")]
    #[test_case(&[(1, "Down"), (2, "Up"), (3, "Up")], &[region()], Verdict::Down; "the leader is down")]
    #[test_case(&[], &[], Verdict::Down; "no stores")]
    fn verdict_follows_store_states(
        states: &[(u64, &str)],
        regions: &[RegionInfo],
        verdict: Verdict,
    ) {
        assert_eq!(evaluated(states, regions).verdict, verdict);
    }

    #[test]
    fn single_server_is_healthy() {
        let peers = json!([{ "id": 11, "store_id": 1, "role_name": "Voter" }]);
        let alone =
            region_with(json!({ "id": 7, "start_key": "61", "end_key": "63", "peers": peers }));
        let report = evaluated_with("A", &[(1, "Up")], &[alone]);
        assert_eq!(report.verdict, Verdict::Healthy);
        assert_eq!(report.to_string(), "healthy: 1 server, 1 region");
    }

    #[test_case("AB", Verdict::Healthy; "two of two")]
    #[test_case("ABc", Verdict::AtRisk; "two of three")]
    #[test_case("ABCDe", Verdict::Degraded; "four of five")]
    #[test_case("ABCde", Verdict::AtRisk; "three of five")]
    fn verdict_includes_the_pd_quorum(pd_members: &str, verdict: Verdict) {
        assert_eq!(
            evaluated_with(pd_members, &UP, &[region()]).verdict,
            verdict
        );
    }

    #[test]
    fn unreachable_pd_member_is_named() {
        let expected = "at risk: 3 servers, 1 region
  PD would lose quorum if another member fails
  PD member c at http://c:1 is unreachable
next: restart the PD member; if it is permanently lost: tikv-ctl members remove NAME";
        assert_eq!(
            evaluated_with("ABc", &UP, &[region()]).to_string(),
            expected
        );
    }

    #[test]
    fn report_lists_problems_and_next_steps() {
        let report = evaluated(&[(1, "Up"), (2, "Down"), (3, "Up")], &[region(), region()]);
        let expected = "at risk: 3 servers, 2 regions
  2 regions would lose quorum if another server fails
  server 2 at s2:1 is unreachable
  2 regions are peer-down
next: restart the server, or wait: PD replaces its replicas after max-store-down-time
next: list the regions: tikv-ctl regions --unhealthy";
        assert_eq!(report.to_string(), expected);
        assert_eq!(report.verdict.exit_code(), 4);
    }
}
