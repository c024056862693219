//! What the seeds of a campaign have covered.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use super::damage::Damage;
use super::model::Precision;
use super::operations::Operation;
use super::overlaps::{Activity, KeyRange, Overlaps};
use super::writers;
use crate::faults::Fault;

/// The coverage of one seed that has passed.
pub(super) struct SeedReport {
    pub(super) activities: Vec<Activity>,
    pub(super) served: BTreeSet<&'static str>,
    pub(super) faults: BTreeMap<Fault, u64>,
    pub(super) damages: BTreeMap<Damage, u64>,
    pub(super) precision: Precision,
    /// The time from the last fault until every replica served reads in a healthy cluster.
    pub(super) catch_up: Duration,
    pub(super) length: Duration,
}

/// The result of a campaign of the combined test.
#[derive(Debug, Default)]
pub struct CombinedReport {
    /// The violation that each failed seed has found.
    pub(super) failures: BTreeMap<u64, String>,
    passed: u64,
    length: Duration,
    catch_up_max: Duration,
    precision: Precision,
    operations: BTreeMap<Operation, u64>,
    /// By the name of the fault.
    faults: BTreeMap<String, u64>,
    served: BTreeSet<&'static str>,
    overlaps: Overlaps,
}

impl CombinedReport {
    pub(super) fn add(&mut self, seed: SeedReport) {
        self.passed += 1;
        self.length += seed.length;
        self.catch_up_max = self.catch_up_max.max(seed.catch_up);
        self.precision.checked += seed.precision.checked;
        self.precision.exact += seed.precision.exact;
        self.served.extend(seed.served);

        let faults = seed
            .faults
            .iter()
            .map(|(fault, count)| (format!("{fault:?}"), count));
        let damages = seed
            .damages
            .iter()
            .map(|(fault, count)| (format!("{fault:?}"), count));
        for (name, count) in faults.chain(damages) {
            *self.faults.entry(name).or_default() += count;
        }

        let is_by_table = |activity: &&Activity| matches!(activity.range, KeyRange::Tables(_));
        for activity in seed.activities.iter().filter(is_by_table) {
            *self.operations.entry(activity.operation).or_default() += 1;
        }
        self.overlaps.add(seed.activities);
    }

    /// Returns whether no seed has found a violation.
    pub fn has_passed(&self) -> bool {
        self.failures.is_empty()
    }

    /// Returns the number of checked values for which the model allowed exactly one result.
    pub fn exact_checks(&self) -> u64 {
        self.precision.exact
    }

    /// Returns the number of pairs of operations that ran on one range at the same time.
    pub fn overlapped_pairs(&self) -> usize {
        self.overlaps.len()
    }
}

impl fmt::Display for CombinedReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.overlaps)?;

        let has_run = |operation| self.operations.contains_key(&operation);
        writeln!(f, "operations, once for each table: {:?}", self.operations)?;
        writeln!(f, "faults: {:?}", self.faults)?;
        writeln!(
            f,
            "writers not exercised: {:?}",
            writers::unexercised(&self.served, has_run)
        )?;

        let Precision { checked, exact } = self.precision;
        writeln!(
            f,
            "{checked} values were checked, {exact} of them with one right result"
        )?;
        writeln!(
            f,
            "all replicas caught up within {:.1} s",
            self.catch_up_max.as_secs_f64()
        )?;

        for (seed, violation) in &self.failures {
            let summary = violation.lines().next().unwrap_or_default();
            writeln!(f, "FAILED seed {seed}: {summary}")?;
        }
        write!(
            f,
            "{} seeds passed in {:.1} min of run time, {} failed",
            self.passed,
            self.length.as_secs_f64() / 60.0,
            self.failures.len()
        )
    }
}
