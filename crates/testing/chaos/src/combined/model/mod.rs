//! The model: which values a key can hold at each timestamp, given a [`History`].
//!
//! Operations run concurrently on the same keys, so a read can have several right results. For one
//! key and one read:
//!
//! 1. A version is *possible* if its write began before the read ended, may have committed at or
//!    below the read's timestamp, and no wipe has certainly removed it.
//! 2. A version is *certain* if its write was acknowledged in time, committed at or below that
//!    timestamp, and no wipe can have removed it.
//! 3. The read must return a possible version that no certain version hides.
//!
//! GC, compactions, splits, merges, snapshots and restarts do not appear: they must change nothing.
//!
//! The model relaxes these rules only where the manual withdraws a guarantee:
//!
//! - A wipe or a flashback removes locks, so a transaction beside it may commit in part.
//! - An unsafe recovery may lose the writes that the surviving replica had not received.
//! - A version that is ingested below a delete marker or a flashback may or may not stay hidden.
//! - A version that is ingested below a rollback or lock record may be hidden by that record.
//! - A range is undefined while it is being destroyed.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{bail, ensure};

use super::history::{
    Content, History, Interval, NEVER, Order, Outcome, Read, Time, Wipe, WipeKind, Write, WritePath,
};
use super::layout::{Key, Span, Value};

/// A store keeps expiry times in whole seconds, and API V2 derives them from a timestamp, which can
/// be 5 s ahead of the clock after a PD failover.
const TTL_TOLERANCE: Duration = Duration::from_secs(7);

/// The number of a key's last writes that the report of a violation lists.
const EXPLAINED_WRITES: usize = 12;

/// The right results of one read of one key. `None` is an absent key.
type Allowed = BTreeSet<Option<Value>>;

/// How strict a check was.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Precision {
    /// The number of values that reads have returned, including absent keys.
    pub(super) checked: u64,
    /// How many of them had exactly one right result.
    pub(super) exact: u64,
}

/// One write of one key.
struct Version<'a> {
    write: &'a Write,
    content: Content,
    outcome: Outcome,
    /// Its position among the key's versions: a commit timestamp, or a time for a raw write.
    position: RangeInclusive<u64>,
    /// From this time on, a wipe may have removed it.
    may_be_wiped_at: Time,
    /// From this time on, a wipe has removed it.
    is_wiped_at: Time,
    /// It may have been ingested after a newer version that does not hide it reliably.
    is_contested: bool,
    /// It may have been ingested below a rollback record, whose last-change pointer skips it.
    may_be_skipped: bool,
    /// For [`Content::CopyOf`], the values that it may have copied.
    copied: Allowed,
}

/// The versions and the wipes of one key.
#[derive(Default)]
struct KeyModel<'a> {
    versions: Vec<Version<'a>>,
    wipes: Vec<&'a Wipe>,
}

/// Checks every read of a history in which no operation is in flight any more.
pub(super) fn check(history: &History) -> anyhow::Result<Precision> {
    let models = build(history);
    let unwritten = KeyModel::default();

    for read in &history.broken_reads {
        let is_undefined = |key| {
            models
                .get(&key)
                .is_some_and(|model| model.is_undefined(read.interval))
        };
        ensure!(
            read.span.keys().any(is_undefined),
            "a value is missing during {:?}: {}",
            read.interval,
            read.description
        );
    }

    let flashbacks = flashbacks_of(history);
    for (write, description) in &history.anomalies {
        ensure!(is_disturbed(write, history, &flashbacks), "{description}");
    }

    check_versions_are_distinct(&models)?;
    let locked_reads = locked_reads(history);

    let mut precision = Precision::default();
    let mut violations = Vec::new();
    for read in history.reads.iter().chain(&locked_reads) {
        for (key, found) in read.span.keys().zip(&read.values) {
            let model = models.get(&key).unwrap_or(&unwritten);
            if model.is_undefined(read.interval) {
                continue;
            }

            let allowed = model.allowed(read.ts, read.interval);
            precision.checked += 1;
            precision.exact += u64::from(allowed.len() == 1);
            if !allowed.contains(found) {
                violations.push((key, read, *found, allowed));
            }
        }
    }

    let Some((key, read, found, allowed)) = violations.first() else {
        return Ok(precision);
    };
    let sources = BTreeSet::from_iter(violations.iter().map(|(_, read, ..)| &read.source));
    bail!(
        "{} values contradict the model, from {sources:?}\n\
         the first: {} returned {found:?} for {key} at timestamp {} during {:?}\n\
         right would be one of {allowed:?}\n{}",
        violations.len(),
        read.source,
        read.ts,
        read.interval,
        models.get(key).unwrap_or(&unwritten).explain(read, *found),
    )
}

/// Two transactions must not commit one key at one timestamp. The reads would not show that,
/// because either value counts as right.
fn check_versions_are_distinct(models: &BTreeMap<Key, KeyModel<'_>>) -> anyhow::Result<()> {
    for (key, model) in models {
        let mut timestamps = BTreeSet::new();

        for version in &model.versions {
            let commit_ts = version.position.start();
            let has_known_commit = version.write.path == WritePath::Transaction
                && version.outcome == Outcome::Applied
                && commit_ts == version.position.end();

            if has_known_commit && !timestamps.insert(commit_ts) {
                bail!("two transactions have committed {key} at {commit_ts}");
            }
        }
    }
    Ok(())
}

fn flashbacks_of(history: &History) -> Vec<&Write> {
    let is_flashback = |write: &&Write| write.path == WritePath::Flashback;
    history.writes.iter().filter(is_flashback).collect()
}

/// Returns a read for each key that a committed transaction has only locked: just below the commit,
/// the key must still have the value that the transaction has seen.
fn locked_reads(history: &History) -> Vec<Read> {
    let flashbacks = flashbacks_of(history);
    let mut reads = Vec::new();

    for write in &history.writes {
        for (key, content) in &write.contents {
            if let Content::Lock(value) = content
                && let Order::CommitTs(commit_ts) = &write.order
                && write.outcome == Outcome::Applied
                && !is_disturbed(write, history, &flashbacks)
            {
                reads.push(Read {
                    source: "a key that a transaction has locked".to_owned(),
                    span: Span::of(*key),
                    ts: commit_ts.start() - 1,
                    interval: write.interval,
                    values: vec![*value],
                });
            }
        }
    }
    reads
}

fn build(history: &History) -> BTreeMap<Key, KeyModel<'_>> {
    let mut models = BTreeMap::<Key, KeyModel<'_>>::new();
    for wipe in &history.wipes {
        for key in wipe.span.keys() {
            models.entry(key).or_default().wipes.push(wipe);
        }
    }

    let flashbacks = flashbacks_of(history);
    for write in &history.writes {
        let outcome = match is_disturbed(write, history, &flashbacks) {
            true => Outcome::Undetermined,
            false => write.outcome,
        };
        for (key, content) in &write.contents {
            models
                .entry(*key)
                .or_default()
                .add(write, *content, outcome);
        }
    }

    for model in models.values_mut() {
        if let Some(period) = history.abandoned {
            model.mark_abandoned(period);
        }
        model.mark_skipped();
        model.mark_contested();
        model.resolve_copies();
    }
    models
}

/// Returns whether the acknowledged outcome of a write may not hold for all of its keys.
fn is_disturbed(write: &Write, history: &History, flashbacks: &[&Write]) -> bool {
    let is_concurrent = |interval: Interval| interval.overlaps(write.interval);
    if history.recoveries.iter().copied().any(is_concurrent) {
        return true;
    }
    if write.path != WritePath::Transaction {
        return false;
    }

    let keys = || write.contents.iter().map(|(key, _)| *key);
    let wipes_a_key =
        |wipe: &Wipe| is_concurrent(wipe.interval) && keys().any(|key| wipe.span.contains(key));
    let unlocks_a_key = |flashback: &&Write| {
        let covers = |key| flashback.contents.iter().any(|(other, _)| *other == key);
        is_concurrent(flashback.interval) && keys().any(covers)
    };
    history.wipes.iter().any(wipes_a_key) || flashbacks.iter().any(unlocks_a_key)
}

impl<'a> KeyModel<'a> {
    fn add(&mut self, write: &'a Write, content: Content, outcome: Outcome) {
        // Like a rejected write, a lock leaves only a record without a value.
        let outcome = match content {
            Content::Lock(_) => Outcome::Rejected,
            _ => outcome,
        };

        let Interval { began, ended } = write.interval;
        let position = match &write.order {
            Order::CommitTs(range) => range.clone(),
            Order::RealTime => position_of(began)..=position_of(ended),
        };

        let wipes = || self.wipes.iter().map(|wipe| wipe.interval);
        let not_before = wipes().filter(|wipe| wipe.ended >= began);
        let after = wipes().filter(|wipe| wipe.began > ended);
        let may_be_wiped_at = not_before.map(|wipe| wipe.began).min();
        let is_wiped_at = after.map(|wipe| wipe.ended).min();

        self.versions.push(Version {
            write,
            content,
            outcome,
            position,
            may_be_wiped_at: may_be_wiped_at.unwrap_or(NEVER),
            is_wiped_at: is_wiped_at.unwrap_or(NEVER),
            is_contested: false,
            may_be_skipped: false,
            copied: Allowed::new(),
        });
    }

    /// Removes the versions of an abandoned history at its end.
    fn mark_abandoned(&mut self, period: Interval) {
        for version in &mut self.versions {
            let Interval { began, ended } = version.write.interval;

            if period.began < began && ended < period.ended {
                version.is_wiped_at = version.is_wiped_at.min(period.ended);
            }
        }
    }

    /// Marks the ingested versions that may have arrived below a delete marker, an expired value or
    /// a flashback. GC can collect the first two before the ingest is applied, and a flashback
    /// writes nothing for a key that it finds unchanged.
    fn mark_contested(&mut self) {
        for index in 0..self.versions.len() {
            let ingested = &self.versions[index];
            if ingested.write.path != WritePath::Ingest {
                continue;
            }

            let arrival = ingested.write.interval;
            let contests = |other: &Version<'_>| {
                !matches!(other.content, Content::Put(_))
                    && !std::ptr::eq(other, ingested)
                    && other.position.end() > ingested.position.start()
                    && other.write.interval.began <= arrival.ended
                    && other.is_wiped_at > arrival.began
            };
            self.versions[index].is_contested = self.versions.iter().any(contests);
        }
    }

    /// Marks the ingested versions that may have arrived below a rollback record, and then drops
    /// the rejected writes.
    fn mark_skipped(&mut self) {
        for index in 0..self.versions.len() {
            let ingested = &self.versions[index];
            let arrival = ingested.write.interval;
            let is_rollback_above = |other: &Version<'_>| {
                other.write.path == WritePath::Transaction
                    && other.outcome != Outcome::Applied
                    && other.position.end() > ingested.position.start()
                    && other.write.interval.began <= arrival.ended
                    && other.is_wiped_at > arrival.began
            };

            let is_ingested = ingested.write.path == WritePath::Ingest;
            self.versions[index].may_be_skipped =
                is_ingested && self.versions.iter().any(is_rollback_above);
        }
        self.versions
            .retain(|version| version.outcome != Outcome::Rejected);
    }

    /// Computes the values of the flashbacks and restores. One may copy what another has written,
    /// so this repeats until no set of values grows.
    fn resolve_copies(&mut self) {
        let mut has_grown = true;
        while std::mem::take(&mut has_grown) {
            for index in 0..self.versions.len() {
                let Content::CopyOf { ts, read } = self.versions[index].content else {
                    continue;
                };

                let mut copied = self.allowed(ts, read);
                if self.is_undefined(read) {
                    copied.insert(None);
                    copied.extend(self.versions.iter().filter_map(Version::value).map(Some));
                }

                // A key that is found unchanged is not written, and so keeps its TTL.
                let keeps_ttl = |version: &Version<'_>| {
                    matches!(version.content, Content::Until(..))
                        && copied.contains(&version.value())
                };
                if self.versions.iter().any(keeps_ttl) {
                    copied.insert(None);
                }

                has_grown |= copied.len() > self.versions[index].copied.len();
                self.versions[index].copied = copied;
            }
        }
    }

    fn is_undefined(&self, read: Interval) -> bool {
        let is_destroying =
            |wipe: &&Wipe| wipe.kind == WipeKind::Destruction && wipe.interval.overlaps(read);
        self.wipes.iter().any(is_destroying)
    }

    fn allowed(&self, ts: u64, read: Interval) -> Allowed {
        let is_certain = |version: &&Version<'_>| version.is_certain(ts, read);
        let certain = Vec::from_iter(self.versions.iter().filter(is_certain));
        let newest = certain.iter().map(|version| version.position.start()).max();

        let mut allowed = Allowed::new();
        if certain.is_empty() {
            allowed.insert(None);
        }

        for version in &self.versions {
            let is_below = |newer: &u64| newer > version.position.end();
            let arrived_later = |newer: &&Version<'_>| {
                is_below(newer.position.start())
                    && newer.write.interval.began > version.write.interval.ended
                    && !matches!(newer.write.path, WritePath::Flashback | WritePath::Undo)
            };
            let is_hidden = match version.is_contested {
                true => certain.iter().any(arrived_later),
                false => newest.is_some_and(is_below),
            };

            if !is_hidden && version.is_possible(ts, read) {
                version.add_results(ts, read, &mut allowed);
            }
        }
        allowed
    }

    /// Lists what happened to the key before a wrong read, and the write of the value it found.
    fn explain(&self, read: &Read, found: Option<Value>) -> String {
        let is_earlier =
            |version: &&Version<'_>| version.write.interval.began < read.interval.ended;
        let mut versions = Vec::from_iter(self.versions.iter().filter(is_earlier));
        versions.sort_by_key(|version| version.write.interval.began);
        let first_recent = versions.len().saturating_sub(EXPLAINED_WRITES);

        let mut text = String::new();
        for (index, version) in versions.iter().enumerate() {
            if index >= first_recent || (found.is_some() && version.value() == found) {
                let write = version.write;
                let _ = writeln!(
                    text,
                    "  {:?} {:?} {:?} {:?} {:?}",
                    write.interval, write.operation, version.outcome, write.order, version.content
                );
            }
        }
        for wipe in &self.wipes {
            let _ = writeln!(text, "  {:?} {:?}", wipe.interval, wipe.kind);
        }
        text
    }
}

impl Version<'_> {
    fn value(&self) -> Option<Value> {
        match self.content {
            Content::Put(value) | Content::Expiring(value, _) | Content::Until(value, _) => {
                Some(value)
            }
            Content::Delete | Content::Lock(_) | Content::CopyOf { .. } => None,
        }
    }

    fn is_possible(&self, ts: u64, read: Interval) -> bool {
        *self.position.start() <= ts
            && self.write.interval.began <= read.ended
            && self.is_wiped_at >= read.began
    }

    fn is_certain(&self, ts: u64, read: Interval) -> bool {
        // A read waits for the lock of a transaction that may commit below its timestamp.
        let has_arrived =
            self.write.path == WritePath::Transaction || self.write.interval.ended < read.began;

        self.outcome == Outcome::Applied
            && !self.may_be_skipped
            && has_arrived
            && *self.position.end() <= ts
            && self.may_be_wiped_at > read.ended
    }

    fn add_results(&self, ts: u64, read: Interval, allowed: &mut Allowed) {
        // GC may have removed the older version that the pointer leads to.
        if self.may_be_skipped {
            allowed.insert(None);
        }

        match self.content {
            Content::Put(value) => allowed.extend([Some(value)]),
            Content::Until(value, deadline_ts) => {
                allowed.insert(Some(value));
                allowed.extend((ts >= deadline_ts).then_some(None));
            }
            Content::Delete => allowed.extend([None]),
            Content::Lock(_) => unreachable!("a lock is no version"),
            Content::CopyOf { .. } => allowed.extend(&self.copied),
            Content::Expiring(value, ttl) => {
                let Interval { began, ended } = self.write.interval;
                if read.began <= ended.saturating_add(ttl + TTL_TOLERANCE) {
                    allowed.insert(Some(value));
                }
                if read.ended + TTL_TOLERANCE >= began + ttl {
                    allowed.insert(None);
                }
            }
        }
    }
}

fn position_of(time: Time) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}
