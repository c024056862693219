//! `tikv-ctl status`: whether the cluster is available, whether it tolerates another server
//! failure, its problems and the next steps.
//!
//! PD probes the cluster and gives the verdict. For a PD that cannot, such as TiKV's, the same
//! rules judge the last heartbeats instead (`heartbeats`).

use std::collections::BTreeMap;
use std::time::Duration;

use pd_health::{Condition, Verdict};
use serde::{Deserialize, Serialize};

use crate::commands::cluster::heartbeats;
use crate::connect::pd_api::{NOT_FOUND, PdApi};
use crate::connect::pd_http::{PdEndpoints, addr_of};
use crate::connect::rejection::Cause;
use crate::connect::status::Request;
use crate::connect::survey::{self, PdSelf};
use crate::flags::Target;
use crate::text::output::Lines;

/// The first request may be redirected to a leader that has just begun to hang.
const FIRST_ATTEMPT_MAX: Duration = Duration::from_secs(4);

const LEADER_POLL: Duration = Duration::from_millis(150);
const LEADER_POLLS: usize = 12;

/// The output of `tikv-ctl status`: a [`pd_health::Report`], whose conditions may be those of a
/// later version.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Report {
    pub(crate) verdict: Verdict,
    servers: usize,
    regions: u64,
    /// The problems, most severe first.
    problems: Vec<String>,
    /// The recommended next steps.
    next: Vec<String>,
    /// Limits and activities that do not affect the verdict.
    notes: Vec<String>,
    /// The number of affected stores, members or regions, by the name of the condition.
    conditions: BTreeMap<String, u64>,
    pub(crate) unreachable_stores: Vec<u64>,
}

impl From<pd_health::Report> for Report {
    fn from(report: pd_health::Report) -> Report {
        let conditions = report.conditions.into_iter();

        Report {
            verdict: report.verdict,
            servers: report.servers,
            regions: report.regions,
            problems: report.problems,
            next: report.next,
            notes: report.notes,
            conditions: conditions
                .map(|(name, count)| (name.to_owned(), count))
                .collect(),
            unreachable_stores: report.unreachable_stores,
        }
    }
}

impl Report {
    /// Returns the exit code. 1 and 2 are reserved for errors, as in every command.
    pub(crate) fn exit_code(&self) -> u8 {
        match self.verdict {
            Verdict::Healthy => 0,
            Verdict::Degraded => 3,
            Verdict::AtRisk => 4,
            Verdict::Down => 5,
        }
    }

    /// Returns whether there are regions, and all have a leader and the replicas that `servers`
    /// servers can hold.
    pub(crate) fn is_replicated(&self, servers: usize) -> bool {
        let has_all_replicas =
            self.verdict < Verdict::AtRisk && !self.has(Condition::REPLICA_MISSING);

        self.is_available() && (servers < 3 || has_all_replicas)
    }

    /// Returns whether there are regions, and all have a leader.
    pub(crate) fn is_available(&self) -> bool {
        self.regions > 0 && !self.has(Condition::REGION_UNAVAILABLE)
    }

    /// Returns whether PD has checked the stores, and this one has responded.
    pub(crate) fn has_reached(&self, store_id: u64) -> bool {
        self.servers > 0 && !self.unreachable_stores.contains(&store_id)
    }

    pub(crate) fn has(&self, condition: Condition) -> bool {
        self.conditions.contains_key(condition.name)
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
        Err(error) if Cause::of(&error) == Cause::PermissionDenied => Err(error),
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

/// Returns the report on servers that serve no cluster by intent: they are all empty, or fenced.
fn without_cluster(servers: &BTreeMap<String, PdSelf>, target: &Target) -> Option<Report> {
    if !servers.values().all(PdSelf::is_own_kind) {
        return None;
    }
    let call = target.call();

    if let Some(token) = servers.values().find_map(|server| server.fence) {
        let problem = "PD is fenced: the cluster is moving, or has returned to TiKV's PD";
        let next = steps_for_fence(token, target);
        return Some(Report::down(vec![problem.to_owned()], next));
    }

    let is_waiting = |server: &PdSelf| server.cluster_id == 0;
    if servers.len() < target.pd.len() || !servers.values().all(is_waiting) {
        return None;
    }

    let problem = "no leader: the PD servers are empty, and wait for a cluster";
    let mut problems = vec![problem.to_owned()];

    // The steps that lose nothing come first.
    let mut next = vec![
        "if their disks are not mounted: mount them, and restart the servers".to_owned(),
        format!("if they have lost their data, and the stores have not: {call} recover"),
        format!("to replace TiKV's PD: {call} take-over"),
    ];

    match servers.values().find_map(|server| server.displaced_cluster) {
        Some(cluster_id) => problems.push(format!(
            "servers of cluster {cluster_id} look for their PD at these addresses"
        )),
        None => next.push(format!(
            "only if they have never had a cluster, found one: {call} init"
        )),
    }

    Some(Report::down(problems, next))
}

/// Returns the ways to end a fence of PD, the safe one first.
pub(crate) fn steps_for_fence(token: u64, target: &Target) -> Vec<String> {
    let call = target.call();

    vec![
        format!("to complete or undo a move: {call} take-over, or hand-back"),
        format!(
            "only if no other PD has the cluster, lift the fence: send \
             DELETE /pd/api/v1/admin/fence/{token} to each PD member until one accepts it"
        ),
    ]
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
    let has_leader = servers.values().any(|server| server.has_leader);
    if !has_leader && let Some(report) = without_cluster(&servers, target) {
        return Ok(report);
    }

    let is_preferred = |url: &String| {
        servers
            .get(addr_of(url))
            .is_some_and(|server| server.has_leader == has_leader)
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

    let mut report: Report = match response {
        Ok(text) => serde_json::from_str(&text)?,
        Err(rejection) if rejection.code == NOT_FOUND => {
            heartbeats::judge(&PdApi::connect(target)?, target)?.into()
        }
        Err(rejection) => return Err(rejection.into_error("PD cannot check the cluster")),
    };

    for step in &mut report.next {
        *step = with_call(step, &target.call());
    }
    Ok(report)
}

/// Makes the `tikv-ctl` command of a step reach the same cluster, by putting `call` in its place.
///
/// Only the first program of a step is one. A later `tikv-ctl` is part of a name, such as that of a
/// GC barrier, and the quotes in `call` would end the quotes around that name.
fn with_call(step: &str, call: &str) -> String {
    const OTHER_PROGRAMS: [&str; 2] = ["pd-ctl ", "etcdctl "];

    match step.split_once("tikv-ctl ") {
        Some((before, arguments)) if !OTHER_PROGRAMS.iter().any(|name| before.contains(name)) => {
            format!("{before}{call} {arguments}")
        }
        _ => step.to_owned(),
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

impl Lines for Report {
    fn lines(&self) -> Vec<String> {
        let mut title = self.verdict.name().replace('_', " ");
        if self.servers > 0 {
            let plural = |count| if count == 1 { "" } else { "s" };

            title += &format!(": {} server{}", self.servers, plural(self.servers as u64));
            title += &format!(", {} region{}", self.regions, plural(self.regions));
        }

        let mut lines = vec![title];
        lines.extend(self.problems.iter().map(|problem| format!("  {problem}")));
        lines.extend(self.notes.iter().map(|note| format!("note: {note}")));
        lines.extend(self.next.iter().map(|step| format!("next: {step}")));
        lines
    }
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;
    use crate::connect::pd_http::tests::{response, serve, target};

    #[test_case("run: tikv-ctl drain 1", "run: CALL drain 1"; "command")]
    #[test_case("tikv-ctl members remove 'tikv-ctl a'", "CALL members remove 'tikv-ctl a'"; "name of a member")]
    #[test_case("pd-ctl delete 'tikv-ctl $(a)'", "pd-ctl delete 'tikv-ctl $(a)'"; "name of a barrier")]
    fn only_the_program_of_a_step_gets_the_flags(step: &str, expected: &str) {
        assert_eq!(with_call(step, "CALL"), expected);
    }

    #[test]
    fn status_of_an_empty_pd_advises_init_last() {
        let empty = r#"{ "cluster-id": 0, "member-id": 0 }"#;
        let pd = serve(1, move |_| response(200, "", empty));

        let advice = fetch(&target(&[&pd])).next;

        assert!(advice.first().unwrap().contains("mount"), "{advice:?}");
        assert!(advice.last().unwrap().ends_with(" init"), "{advice:?}");
    }

    #[test]
    fn status_of_a_fenced_pd_says_how_to_lift_the_fence() {
        let fenced = r#"{ "cluster-id": 1, "member-id": 2, "fence": 77 }"#;
        let pd = serve(1, move |_| response(200, "", fenced));

        let report = fetch(&target(&[&pd]));

        let advice = report.next.join("\n");
        assert!(
            advice.contains("DELETE /pd/api/v1/admin/fence/77"),
            "{advice}"
        );
    }
}
