//! A day of the cluster's history, for the dashboard: samples of its load, and events.
//!
//! The PD leader keeps the history in memory, and writes what is new to PD's metadata after each
//! periodic check. So the next leader has all but the last few seconds. The entries are not part of
//! PD's state: earlier versions ignore their keys, and one that does not parse is skipped.

mod events;
mod samples;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use pd_etcd::meta_store::MetaBatch;
use runtime::Instant;
use serde::Serialize;

pub use self::events::Event;
use self::events::Facts;
pub use self::samples::Sample;
use self::samples::Sampler;
use crate::Report;
use crate::survey::Survey;

/// All keys of the history begin with this.
pub const PREFIX: &[u8] = b"history/";
/// Followed by the time in big-endian milliseconds.
const SAMPLE_PREFIX: &[u8] = b"history/sample/";
/// Followed by the event's number, in big-endian order.
const EVENT_PREFIX: &[u8] = b"history/event/";
const FACTS_KEY: &[u8] = b"history/facts";

/// The age at which an entry is dropped.
pub const KEPT_MS: u64 = 24 * 60 * 60 * 1000;
/// Bounds the log of a condition that comes and goes all day.
const EVENTS_MAX: usize = 5000;

/// A view has at most this many samples, and of the events only the latest ones.
const VIEW_SAMPLES_MAX: u64 = 360;
const VIEW_EVENTS_MAX: usize = 200;

/// The result of one check.
pub struct Check {
    /// What it has found.
    pub survey: Survey,
    /// What follows from that.
    pub report: Report,
}

/// Work that has begun and not ended. A tool that was killed counts until its mark in PD expires.
#[derive(Clone, Debug, Serialize)]
pub struct Job {
    /// Tells it from other jobs.
    pub id: String,
    /// What it is, such as "a backup".
    pub title: String,
}

/// The history of a time range.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct View {
    /// Each sample stands for those of this many milliseconds.
    pub step_ms: u64,
    /// The oldest first.
    pub samples: Vec<Sample>,
    /// The latest first.
    pub events: Vec<Event>,
    /// The number of events in the range, including those that are left out.
    pub event_count: usize,
}

/// The samples and the events of the last day.
#[derive(Default)]
pub struct History {
    /// By time.
    samples: BTreeMap<u64, Sample>,
    /// By number. Times would not order them, because the clocks of PD's members differ.
    events: BTreeMap<u64, Event>,
    /// What the last check has found, also that of an earlier leader.
    facts: Option<Facts>,
    sampler: Sampler,
    /// When the last recorded check began. `None` before the first check of this leader.
    recorded_at: Option<Instant>,
    /// The writes that PD's metadata does not have yet.
    unsaved: MetaBatch,
}

fn key_of(prefix: &[u8], number: u64) -> Vec<u8> {
    [prefix, &number.to_be_bytes()].concat()
}

fn number_in(key: &[u8], prefix: &[u8]) -> Option<u64> {
    let bytes = key.strip_prefix(prefix)?.try_into().ok()?;
    Some(u64::from_be_bytes(bytes))
}

fn to_json(entry: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(entry).expect("the keys of all maps are strings or numbers")
}

impl History {
    /// Adds a stored entry.
    pub fn load(&mut self, key: &[u8], value: &[u8]) -> serde_json::Result<()> {
        if let Some(unix_ms) = number_in(key, SAMPLE_PREFIX) {
            self.samples.insert(unix_ms, serde_json::from_slice(value)?);
        } else if let Some(number) = number_in(key, EVENT_PREFIX) {
            self.events.insert(number, serde_json::from_slice(value)?);
        } else if key == FACTS_KEY {
            self.facts = Some(serde_json::from_slice(value)?);
        }
        Ok(())
    }

    /// Returns the writes that PD's metadata lacks.
    pub fn take_unsaved(&mut self) -> MetaBatch {
        std::mem::take(&mut self.unsaved)
    }

    /// Records a check that `leader` began at `began`.
    pub fn record(&mut self, began: Instant, check: &Check, jobs: &[Job], leader: &str) {
        let unix_ms = check.survey.unix_ms;

        let mut members = check.survey.members.iter();
        let leader = members
            .find(|health| health.member.get_name() == leader)
            .map_or(leader, |health| check.survey.member_name(health));

        // Checks run concurrently. An older one that ends late would undo the events of a newer.
        match self.recorded_at {
            Some(recorded_at) if began < recorded_at => return,
            Some(_) => {}
            None => self.add_event(Event::new_leader(unix_ms, leader)),
        }
        self.recorded_at = Some(began);

        self.record_facts(unix_ms, Facts::of(check, jobs));

        if let Some(sample) = self.sampler.sample(began, &check.survey) {
            self.add_sample(sample);
        }
        self.expire(unix_ms);
    }

    fn record_facts(&mut self, unix_ms: u64, facts: Facts) {
        let before = self.facts.take().unwrap_or_default();
        let facts = facts.with_first_details(&before);

        for event in facts.events_since(&before, unix_ms) {
            self.add_event(event);
        }
        if facts != before {
            self.unsaved.put(FACTS_KEY.to_vec(), to_json(&facts));
        }
        self.facts = Some(facts);
    }

    fn add_sample(&mut self, sample: Sample) {
        let key = key_of(SAMPLE_PREFIX, sample.unix_ms);

        self.unsaved.put(key, to_json(&sample));
        self.samples.insert(sample.unix_ms, sample);
    }

    fn add_event(&mut self, event: Event) {
        let last_number = self.events.keys().next_back();
        let number = last_number.map_or(0, |number| number + 1);

        self.unsaved
            .put(key_of(EVENT_PREFIX, number), to_json(&event));
        self.events.insert(number, event);
    }

    /// Also drops the entries from a clock that was more than a day ahead.
    fn expire(&mut self, now_ms: u64) {
        let is_expired = |unix_ms: u64| unix_ms.abs_diff(now_ms) > KEPT_MS;

        let oldest = self
            .samples
            .keys()
            .copied()
            .take_while(|at| is_expired(*at));
        let newest = self
            .samples
            .keys()
            .rev()
            .copied()
            .take_while(|at| is_expired(*at));
        for unix_ms in Vec::from_iter(oldest.chain(newest)) {
            self.samples.remove(&unix_ms);
            self.unsaved.delete(key_of(SAMPLE_PREFIX, unix_ms));
        }

        while let Some((&number, event)) = self.events.first_key_value()
            && (is_expired(event.unix_ms) || self.events.len() > EVENTS_MAX)
        {
            self.events.remove(&number);
            self.unsaved.delete(key_of(EVENT_PREFIX, number));
        }
    }

    /// Returns the last sample.
    pub fn latest_sample(&self) -> Option<Sample> {
        self.samples.values().next_back().cloned()
    }

    /// Returns the history between two times, in milliseconds since the Unix epoch.
    pub fn view(&self, range_ms: RangeInclusive<u64>) -> View {
        let step_ms = (range_ms.end() - range_ms.start())
            .div_ceil(VIEW_SAMPLES_MAX)
            .max(1);

        // The steps are multiples of their length, so that a plot keeps its shape as it moves on.
        let samples = Vec::from_iter(
            self.samples
                .range(range_ms.clone())
                .map(|(_, sample)| sample),
        );
        let steps =
            samples.chunk_by(|left, right| left.unix_ms / step_ms == right.unix_ms / step_ms);

        let events = self.events.values().rev();
        let events = events.filter(|event| range_ms.contains(&event.unix_ms));

        View {
            step_ms,
            samples: steps.map(Sample::merge).collect(),
            event_count: events.clone().count(),
            events: events.take(VIEW_EVENTS_MAX).cloned().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 60 * 60 * 1000;

    fn sample(unix_ms: u64, stores_up: u64) -> Sample {
        Sample {
            unix_ms,
            stores_up,
            ..Sample::default()
        }
    }

    #[test]
    fn view_of_a_day_is_small_and_keeps_a_short_outage() {
        let mut history = History::default();
        for unix_ms in (0..KEPT_MS).step_by(10_000) {
            let stores_up = if unix_ms == 5 * HOUR_MS + 10_000 {
                2
            } else {
                3
            };
            history.add_sample(sample(unix_ms, stores_up));
        }

        let view = history.view(0..=KEPT_MS);

        assert_eq!(view.samples.len() as u64, VIEW_SAMPLES_MAX);
        let outages = view.samples.iter().filter(|sample| sample.stores_up == 2);
        assert_eq!(outages.count(), 1);
    }

    #[test]
    fn entries_expire_after_a_day_and_from_a_wrong_clock() {
        let now_ms = 100 * HOUR_MS;
        let mut history = History::default();
        for hour in [75, 77, 200] {
            history.add_sample(sample(hour * HOUR_MS, 3));
            history.add_event(Event::new_leader(hour * HOUR_MS, "a"));
        }
        history.take_unsaved();

        history.expire(now_ms);

        assert_eq!(Vec::from_iter(history.samples.keys()), [&(77 * HOUR_MS)]);
        assert_eq!(history.view(0..=now_ms).event_count, 1);

        let deletions = history.take_unsaved();
        assert!(deletions.entries().all(|(_, value)| value.is_none()));
        assert_eq!(deletions.entries().count(), 3);
    }
}
