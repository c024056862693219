//! The source of a log at a past time, from one base and the log since then. It needs no cluster.

use txn_types::{KeyRange, RangeSet, TimeStamp};

use super::base_pairs::BasePairs;
use super::catalog::Base;
use super::fold::Folded;
use super::gaps::LogGap;
use super::stored::{StoredLog, describe_windows, show};
use crate::changes::Change;
use crate::outage::Storages;
use crate::stored::StoredBackup;
use crate::{Error, KeyKind, Monitor, Result};

/// A range at one time. The cuts of a list are in key order, and disjoint.
pub(crate) struct Cut {
    /// With the prefix of its keyspace in the source.
    pub(crate) range: KeyRange,
    pub(crate) ts: TimeStamp,
}

pub(crate) struct Past<'a> {
    pub(super) log: &'a StoredLog,
    pub(super) base: &'a Base,
    pub(crate) backup: StoredBackup,
    pub(super) storages: &'a Storages,
    pub(super) monitor: &'a Monitor,
}

impl StoredLog {
    /// Replaces the maximum timestamp by the last restorable one. So it does with a time that names
    /// the millisecond in which a window ends.
    pub(crate) fn resolve_time(&self, ts: TimeStamp) -> TimeStamp {
        let is_time_of_day = !ts.is_max() && ts.next().logical() == 0;

        let windows = self.windows(&self.all_gaps());
        if windows.iter().any(|window| window.contains(ts)) {
            return ts;
        }

        let mut ends = windows.iter().map(|window| window.to);
        let end =
            ends.rfind(|end| ts.is_max() || (is_time_of_day && end.physical() == ts.physical()));
        end.unwrap_or(if ts.is_max() { self.checkpoint } else { ts })
    }

    /// Runs `job` on the latest base before `ts`. If that is damaged, an earlier one may do.
    pub(crate) fn with_past<'a, T>(
        &'a self,
        storages: &'a Storages,
        monitor: &'a Monitor,
        ts: TimeStamp,
        mut job: impl FnMut(Past<'a>) -> Result<T>,
    ) -> Result<T> {
        let latest_first = self.catalog.bases.iter().rev();
        let mut first_damage = None;

        for base in latest_first.filter(|base| base.ended_at <= ts.into_inner()) {
            if let Some(damage) = &first_damage {
                monitor.warn(&format!("trying {}, because of: {damage}", base.path));
            }

            let past = Past::open(self, base, storages, monitor);
            match past
                .and_then(|past| past.with_keyspaces_at(ts))
                .and_then(&mut job)
            {
                Err(damage @ (Error::Damaged(_) | Error::Storage(_))) => {
                    first_damage.get_or_insert(damage);
                }
                // A gap that ends the window of this base also ends those of the earlier ones.
                Err(Error::Invalid(_)) if first_damage.is_some() => break,
                result => return result,
            }
        }

        Err(first_damage.unwrap_or_else(|| self.outside_windows(&self.all_gaps(), ts)))
    }

    fn outside_windows(&self, gaps: &[LogGap], ts: TimeStamp) -> Error {
        let available = describe_windows(&self.windows(gaps));

        let mut bases = self.catalog.bases.iter();
        let is_covered =
            bases.any(|base| base.ended_at <= ts.into_inner()) && ts <= self.checkpoint;
        if is_covered && let Err(damage) = self.require_whole() {
            return damage;
        }

        let gap = gaps.iter().rfind(|gap| gap.complete_until < ts);
        let cause = match gap.filter(|_| is_covered) {
            Some(gap) => format!(
                ", because keys from \"{}\" on were deleted or ingested as a range at {} (`restore --allow-gaps` gets all other keys)",
                gap.first_key.escape_ascii(),
                show(gap.ts)
            ),
            None => String::new(),
        };

        Error::Invalid(format!(
            "{} cannot restore {}{cause}: {available}",
            self.archive.name,
            show(ts)
        ))
    }
}

impl<'a> Past<'a> {
    pub(super) fn open(
        log: &'a StoredLog,
        base: &'a Base,
        storages: &'a Storages,
        monitor: &'a Monitor,
    ) -> Result<Past<'a>> {
        Ok(Past {
            backup: StoredBackup::open(storages, &log.location.child(&base.path))?,
            log,
            base,
            storages,
            monitor,
        })
    }

    /// Adds the keyspaces that are newer than the base to its manifest.
    fn with_keyspaces_at(mut self, ts: TimeStamp) -> Result<Past<'a>> {
        let known = &mut self.backup.manifest.keyspaces;

        for keyspace in self.log.keyspaces_at(ts)? {
            if known.iter().all(|other| other.id != keyspace.id) {
                known.push(keyspace);
            }
        }
        known.sort_by_key(|keyspace| keyspace.id);
        Ok(self)
    }

    /// Returns the cuts for `keys` at `ts`, unless the log cannot restore that. A gap in other keys
    /// does not stand in the way.
    pub(crate) fn cuts(&self, keys: &RangeSet, ts: TimeStamp) -> Result<Vec<Cut>> {
        self.cuts_between(&self.gaps_in(keys), keys, ts)
    }

    /// Returns the same cuts, but only warns of the gaps that stand in the way.
    pub(crate) fn cuts_despite_gaps(&self, keys: &RangeSet, ts: TimeStamp) -> Result<Vec<Cut>> {
        let cuts = self.cuts_between(&[], keys, ts)?;

        for gap in self.gaps_in(keys) {
            if !self.reaches(ts, std::slice::from_ref(&gap)) {
                self.monitor.warn(&format!(
                    "the keys from \"{}\" to \"{}\" may lack their changes since {}",
                    gap.keys.start.escape_ascii(),
                    gap.keys.end.escape_ascii(),
                    show(gap.complete_until)
                ));
            }
        }
        Ok(cuts)
    }

    fn gaps_in(&self, keys: &RangeSet) -> Vec<LogGap> {
        let encoded = Vec::from_iter(keys.ranges().iter().map(KeyRange::encoded));
        self.log.gaps.unbridged_in(&encoded)
    }

    fn reaches(&self, ts: TimeStamp, gaps: &[LogGap]) -> bool {
        let windows = self.log.windows_of(self.base, gaps);
        windows.iter().any(|window| window.contains(ts))
    }

    fn cuts_between(&self, gaps: &[LogGap], keys: &RangeSet, ts: TimeStamp) -> Result<Vec<Cut>> {
        if !self.reaches(ts, gaps) {
            return Err(self.log.outside_windows(gaps, ts));
        }

        let ranges = keys.ranges().iter().cloned();
        Ok(ranges.map(|range| Cut { range, ts }).collect())
    }

    /// Passes the pairs of one kind to `visit` in key order. `folded` is the fold of `cuts`.
    pub(crate) fn for_each_pair(
        &self,
        cuts: &[Cut],
        folded: &Folded,
        kind: KeyKind,
        mut visit: impl FnMut(Change) -> Result<()>,
    ) -> Result<()> {
        let keys: RangeSet = cuts.iter().map(|cut| cut.range.clone()).collect();
        let mut of_base = BasePairs::new(&self.backup, kind, &keys, self.monitor);
        let mut next_of_base = of_base.next_pair()?;

        folded.for_each(|change| {
            if change.kind != kind {
                return Ok(());
            }

            while let Some(pair) = next_of_base.take_if(|pair| pair.key <= change.key) {
                next_of_base = of_base.next_pair()?;
                if pair.key < change.key {
                    visit(pair)?;
                }
            }

            match change.value {
                Some(_) => visit(change),
                None => Ok(()),
            }
        })?;

        while let Some(pair) = next_of_base {
            visit(pair)?;
            next_of_base = of_base.next_pair()?;
        }
        Ok(())
    }
}
