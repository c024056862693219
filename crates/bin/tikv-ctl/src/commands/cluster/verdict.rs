//! `tikv-ctl status`: whether the cluster is available, whether it tolerates another server
//! failure, its problems and the next steps.
//!
//! PD probes the cluster and gives the verdict. For a PD that cannot, such as TiKV's, the same
//! rules judge the last heartbeats instead (`heartbeats`).

use std::collections::BTreeMap;
use std::fmt;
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

    if servers.values().any(|server| server.fence.is_some()) {
        let problem = "PD is fenced: the cluster is moving, or has returned to TiKV's PD";
        let next = format!("to complete or undo a move: {call} take-over, or hand-back");
        return Some(Report::down(vec![problem.to_owned()], vec![next]));
    }

    let is_waiting = |server: &PdSelf| server.cluster_id == 0 && server.displaced_cluster.is_none();
    if servers.len() < target.pd.len() || !servers.values().all(is_waiting) {
        return None;
    }

    let problem = "no leader: the PD servers are empty, and wait for a cluster";
    let next = vec![
        format!("to found a new cluster: {call} init"),
        format!("to replace TiKV's PD: {call} take-over"),
        format!("if they have lost their data, and the stores have not: {call} recover"),
    ];
    Some(Report::down(vec![problem.to_owned()], next))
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
        *step = step.replace("tikv-ctl", &target.call());
    }
    Ok(report)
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

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.verdict.name().replace('_', " "))?;
        if self.servers > 0 {
            let plural = |count| if count == 1 { "" } else { "s" };

            write!(
                f,
                ": {} server{}",
                self.servers,
                plural(self.servers as u64)
            )?;
            write!(f, ", {} region{}", self.regions, plural(self.regions))?;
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
