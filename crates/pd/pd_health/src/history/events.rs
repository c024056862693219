//! Turns the differences between two health checks into events. No IO.
//!
//! An event names no key, because it outlives a change of `security.redact-info-log`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Check, Job};
use crate::survey::{StoreHealth, StoreStatus};
use crate::{Condition, Verdict};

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
    status: StoreStatus,
    version: String,
    started_at: i64,
}

impl StoreFacts {
    fn of(health: &StoreHealth) -> StoreFacts {
        StoreFacts {
            address: health.store.get_address().to_owned(),
            status: health.status(),
            version: health.store.get_version().to_owned(),
            started_at: health.store.get_start_timestamp(),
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
    stores: BTreeMap<u64, StoreFacts>,
    /// The names of PD's members.
    members: BTreeSet<String>,
    /// The titles of the jobs, by id.
    jobs: BTreeMap<String, String>,
}

type Changes = Vec<(Severity, String)>;

impl Facts {
    pub(super) fn of(check: &Check, jobs: &[Job]) -> Facts {
        let Check { survey, report } = check;

        let conditions = report.conditions.iter().filter(|(_, count)| **count > 0);
        let stores = survey.stores.iter();
        let members = survey.members.iter().map(|health| health.member.get_name());

        Facts {
            verdict: Some(report.verdict),
            conditions: conditions.map(|(name, _)| (*name).to_owned()).collect(),
            stores: stores
                .map(|(id, health)| (*id, StoreFacts::of(health)))
                .collect(),
            members: members.map(str::to_owned).collect(),
            jobs: BTreeMap::from_iter(jobs.iter().map(|job| (job.id.clone(), job.title.clone()))),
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
            let name = format!("Store {id} at {}", store.address);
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
                let text = format!("Store {id} at {} left the cluster.", store.address);
                changes.push((Severity::Info, text));
            }
        }
    }

    fn compare_members(&self, before: &Facts, changes: &mut Changes) {
        for name in self.members.difference(&before.members) {
            changes.push((Severity::Info, format!("{name} became a PD member.")));
        }
        for name in before.members.difference(&self.members) {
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
            let holds_in = |facts: &Facts| facts.conditions.contains(condition.name);
            let summary = condition.summary;

            match (holds_in(before), holds_in(self)) {
                (false, true) => changes.push((severity_of(condition.verdict), summary.to_owned())),
                (true, false) => changes.push((Severity::Recovery, format!("Resolved: {summary}"))),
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

    fn facts(status: StoreStatus, started_at: i64) -> Facts {
        let store = StoreFacts {
            address: "kv-1:20160".to_owned(),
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
            "Store 1 at kv-1:20160 is unreachable.",
            "PD loses its quorum if one server fails.",
            "The cluster is at risk.",
        ];
        assert_eq!(texts(&healthy, &failed), expected);
    }

    #[test]
    fn restart_between_two_checks_is_noticed() {
        let before = facts(StoreStatus::Up, 100);
        let after = facts(StoreStatus::Up, 105);

        let expected = ["Store 1 at kv-1:20160 started, with version 8.5.5."];
        assert_eq!(texts(&before, &after), expected);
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
