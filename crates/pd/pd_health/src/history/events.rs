//! Turns the differences between two health checks into events. No IO.
//!
//! An event names no key, because it outlives a change of `security.redact-info-log`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Check, Job};
use crate::survey::{StoreHealth, StoreStatus, Survey};
use crate::verdict::member_name;
use crate::{Condition, MemberHealth, Verdict};

/// The conditions of single servers. Their events quote the problems, which name no key.
const SERVER_CONDITIONS: [Condition; 10] = [
    Condition::CERTIFICATE_EXPIRING,
    Condition::CLOCK_SKEW,
    Condition::GC_PAUSED,
    Condition::LOW_SPACE,
    Condition::MEMBER_UNHEALTHY,
    Condition::REPLICA_CORRUPT,
    Condition::REPLICA_STUCK,
    Condition::SETTINGS_DIFFER,
    Condition::SLOW_STORE,
    Condition::WRITES_LOST,
];

/// How an event bears on the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Severity {
    Info,
    Recovery,
    Warning,
    Failure,
}

/// A change that a check has noticed. It has happened since the check before.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Event {
    pub(super) unix_ms: u64,
    severity: Severity,
    text: String,
}

impl Event {
    pub(super) fn new_leader(unix_ms: u64, name: &str) -> Event {
        Event {
            unix_ms,
            severity: Severity::Warning,
            text: format!("{name} became the PD leader."),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct StoreFacts {
    address: String,
    /// See [`Survey::server_name`].
    #[serde(default)]
    name: Option<String>,
    status: StoreStatus,
    version: String,
    started_at: i64,
}

impl StoreFacts {
    fn of(health: &StoreHealth, survey: &Survey) -> StoreFacts {
        StoreFacts {
            name: survey.server_name(health.store.get_id()).map(str::to_owned),
            address: health.store.get_address().to_owned(),
            status: health.status(),
            version: health.release().to_owned(),
            started_at: health.store.get_start_timestamp(),
        }
    }

    /// Returns the subject of a sentence about the store.
    fn title(&self, store_id: u64) -> String {
        match &self.name {
            Some(name) => format!("{name} (store {store_id})"),
            None => format!("Store {store_id} at {}", self.address),
        }
    }
}

/// The findings of a check whose changes are events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct Facts {
    verdict: Option<Verdict>,
    /// By [`Condition::name`].
    conditions: BTreeSet<String>,
    /// For each of [`SERVER_CONDITIONS`] that holds, its problems when it began.
    details: BTreeMap<String, String>,
    stores: BTreeMap<u64, StoreFacts>,
    /// The names of PD's members.
    members: BTreeSet<String>,
    /// The names of the servers that embed members, by the names of those.
    member_servers: BTreeMap<String, String>,
    /// The titles of the jobs, by id.
    jobs: BTreeMap<String, String>,
}

type Changes = Vec<(Severity, String)>;

/// Returns the problems of each of [`SERVER_CONDITIONS`], with the short names of the servers.
fn details_of(check: &Check) -> BTreeMap<String, String> {
    let Check { survey, report } = check;
    let mut details = BTreeMap::new();

    for (condition, problem) in report.problem_conditions.iter().zip(&report.problems) {
        if SERVER_CONDITIONS.contains(condition) {
            let problem = with_short_names(problem, survey);

            details
                .entry(condition.name.to_owned())
                .and_modify(|earlier| *earlier = format!("{earlier}; {problem}"))
                .or_insert(problem);
        }
    }
    details
}

fn with_short_names(problem: &str, survey: &Survey) -> String {
    let mut text = problem.to_owned();

    for (store_id, health) in &survey.stores {
        text = text.replace(
            &health.name(),
            &StoreFacts::of(health, survey).title(*store_id),
        );
    }
    for member in &survey.members {
        let short = format!("PD member {}", survey.member_name(member));
        text = text.replace(&member_name(member), &short);
    }
    text
}

impl Facts {
    pub(super) fn of(check: &Check, jobs: &[Job]) -> Facts {
        let Check { survey, report } = check;

        let conditions = report.conditions.iter().filter(|(_, count)| **count > 0);
        let stores = survey.stores.iter();
        let members = survey.members.iter().map(|health| health.member.get_name());
        let with_server = |health: &MemberHealth| {
            let server = survey.member_name(health);
            (health.member.get_name().to_owned(), server.to_owned())
        };

        Facts {
            verdict: Some(report.verdict),
            conditions: conditions.map(|(name, _)| (*name).to_owned()).collect(),
            details: details_of(check),
            stores: stores
                .map(|(id, health)| (*id, StoreFacts::of(health, survey)))
                .collect(),
            members: members.map(str::to_owned).collect(),
            member_servers: survey.members.iter().map(with_server).collect(),
            jobs: BTreeMap::from_iter(jobs.iter().map(|job| (job.id.clone(), job.title.clone()))),
        }
    }

    /// Keeps the details of the conditions that go on, so that the end of one repeats its start.
    pub(super) fn with_first_details(mut self, before: &Facts) -> Facts {
        for (condition, text) in &mut self.details {
            if let Some(first) = before.details.get(condition) {
                text.clone_from(first);
            }
        }
        self
    }

    fn server_of<'a>(&'a self, member: &'a String) -> &'a String {
        self.member_servers.get(member).unwrap_or(member)
    }

    /// Returns the sentence for a condition that holds.
    fn describe(&self, condition: &Condition) -> String {
        match self.details.get(condition.name) {
            Some(details) => format!("{details}."),
            None => condition.summary.to_owned(),
        }
    }

    /// Returns the causes before their effects: servers, then conditions, then the verdict.
    pub(super) fn events_since(&self, before: &Facts, unix_ms: u64) -> Vec<Event> {
        let mut changes = Changes::new();
        self.compare_stores(before, &mut changes);
        self.compare_members(before, &mut changes);
        self.compare_jobs(before, &mut changes);
        self.compare_health(before, &mut changes);

        let event = |(severity, text)| Event {
            unix_ms,
            severity,
            text,
        };
        changes.into_iter().map(event).collect()
    }

    fn compare_stores(&self, before: &Facts, changes: &mut Changes) {
        for (id, store) in &self.stores {
            let name = store.title(*id);
            let earlier = before.stores.get(id);

            if earlier.is_none_or(|earlier| earlier.started_at != store.started_at) {
                let text = format!("{name} started, with version {}.", store.version);
                changes.push((Severity::Info, text));
            }

            let earlier_status = earlier.map_or(StoreStatus::Up, |earlier| earlier.status);
            if store.status != earlier_status {
                let (severity, news) = match store.status {
                    StoreStatus::Up => (Severity::Recovery, "is up"),
                    StoreStatus::Leaving => (Severity::Warning, "is being decommissioned"),
                    StoreStatus::Stopping => (Severity::Warning, "is stopping"),
                    StoreStatus::Unreachable => (Severity::Failure, "is unreachable"),
                    StoreStatus::Destroyed => (Severity::Failure, "was declared destroyed"),
                };
                changes.push((severity, format!("{name} {news}.")));
            }
        }

        for (id, store) in &before.stores {
            if !self.stores.contains_key(id) {
                let text = format!("{} left the cluster.", store.title(*id));
                changes.push((Severity::Info, text));
            }
        }
    }

    fn compare_members(&self, before: &Facts, changes: &mut Changes) {
        for name in self.members.difference(&before.members) {
            let name = self.server_of(name);
            changes.push((Severity::Info, format!("{name} became a PD member.")));
        }
        for name in before.members.difference(&self.members) {
            let name = before.server_of(name);
            changes.push((Severity::Info, format!("{name} is no longer a PD member.")));
        }
    }

    /// PD does not learn whether a job has succeeded.
    fn compare_jobs(&self, before: &Facts, changes: &mut Changes) {
        for (from, to, news) in [(self, before, "Ended"), (before, self, "Began")] {
            let new_jobs = to
                .jobs
                .iter()
                .filter(|(id, _)| !from.jobs.contains_key(*id));
            changes
                .extend(new_jobs.map(|(_, title)| (Severity::Info, format!("{news}: {title}."))));
        }
    }

    fn compare_health(&self, before: &Facts, changes: &mut Changes) {
        for condition in Condition::ALL {
            // The events of the stores say that, with their names.
            if *condition == Condition::STORE_UNREACHABLE {
                continue;
            }

            let holds_in = |facts: &Facts| facts.conditions.contains(condition.name);

            match (holds_in(before), holds_in(self)) {
                (false, true) => {
                    changes.push((severity_of(condition.verdict), self.describe(condition)));
                }
                (true, false) => {
                    let text = format!("Resolved: {}", before.describe(condition));
                    changes.push((Severity::Recovery, text));
                }
                _ => {}
            }
        }

        if let Some(verdict) = self.verdict.filter(|_| self.verdict != before.verdict) {
            let text = format!("The cluster is {}.", verdict.name().replace('_', " "));
            changes.push((severity_of(verdict), text));
        }
    }
}

fn severity_of(verdict: Verdict) -> Severity {
    match verdict {
        Verdict::Healthy => Severity::Recovery,
        Verdict::Degraded | Verdict::AtRisk => Severity::Warning,
        Verdict::Down => Severity::Failure,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::survey::Reach;
    use crate::verdict::evaluate;

    fn facts(status: StoreStatus, started_at: i64) -> Facts {
        let store = StoreFacts {
            address: "kv-1.kv-peers:20160".to_owned(),
            name: Some("kv-1".to_owned()),
            status,
            version: "8.5.5".to_owned(),
            started_at,
        };

        Facts {
            stores: BTreeMap::from([(1, store)]),
            ..Facts::default()
        }
    }

    fn texts(before: &Facts, after: &Facts) -> Vec<String> {
        let events = after.events_since(before, 0);
        events.into_iter().map(|event| event.text).collect()
    }

    #[test]
    fn outage_is_told_from_its_cause_to_the_verdict() {
        let healthy = facts(StoreStatus::Up, 100);
        assert_eq!(texts(&healthy, &healthy), [] as [&str; 0]);

        let mut failed = facts(StoreStatus::Unreachable, 100);
        failed.verdict = Some(Verdict::AtRisk);
        failed
            .conditions
            .insert(Condition::PD_AT_RISK.name.to_owned());

        let expected = [
            "kv-1 (store 1) is unreachable.",
            "PD loses its quorum if one server fails.",
            "The cluster is at risk.",
        ];
        assert_eq!(texts(&healthy, &failed), expected);
    }

    #[test]
    fn restart_between_two_checks_is_noticed() {
        let before = facts(StoreStatus::Up, 100);
        let after = facts(StoreStatus::Up, 105);

        let expected = ["kv-1 (store 1) started, with version 8.5.5."];
        assert_eq!(texts(&before, &after), expected);
    }

    /// Returns the facts of a cluster whose only store has this percentage of its disk free.
    fn facts_with_free_space(percent: u64) -> Facts {
        let mut health = StoreHealth {
            store: Default::default(),
            stats: Default::default(),
            reach: Reach::Running,
        };
        health.store.set_id(1);
        health.store.set_address("kv-1.kv-peers:20160".to_owned());
        health.stats.set_capacity(100);
        health.stats.set_available(percent);

        let survey = Survey {
            stores: [(1, health)].into(),
            ..Survey::default()
        };
        let report = evaluate(&survey);
        Facts::of(&Check { survey, report }, &[])
    }

    #[test]
    fn problem_of_a_server_names_it_at_both_ends() {
        let roomy = facts_with_free_space(50);
        let tight = facts_with_free_space(15);
        let tighter = facts_with_free_space(10).with_first_details(&tight);

        let problem = "kv-1 (store 1) has 15 % of its disk left.";
        assert_eq!(texts(&roomy, &tight)[0], problem);
        assert_eq!(tighter, tight);
        assert_eq!(texts(&tighter, &roomy)[0], format!("Resolved: {problem}"));
    }

    #[test]
    fn job_begins_and_ends() {
        let idle = Facts::default();
        let mut busy = Facts::default();
        busy.jobs.insert("id".to_owned(), "a backup".to_owned());

        assert_eq!(texts(&idle, &busy), ["Began: a backup."]);
        assert_eq!(texts(&busy, &idle), ["Ended: a backup."]);
    }
}
