//! A measurement, its goal and its verdict.

use serde::{Deserialize, Serialize};

use crate::sample::Sample;
use crate::sequential::Estimate;

/// Follows the number of rounds at the start of a remark.
const ROUNDS: &str = " rounds";

/// The goal of a measurement.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Target {
    /// A lower bound, inclusive.
    AtLeast(f64),
    /// An upper bound, inclusive.
    AtMost(f64),
}

impl Target {
    fn is_met_by(self, value: f64) -> bool {
        match self {
            Target::AtLeast(goal) => value >= goal,
            Target::AtMost(goal) => value <= goal,
        }
    }

    /// Returns whether both ends of an interval lie on the same side of the goal.
    pub(crate) fn is_decided_by(self, (low, high): (f64, f64)) -> bool {
        self.is_met_by(low) == self.is_met_by(high)
    }
}

/// The verdict on a goal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The whole interval satisfies the goal.
    Met,
    /// The interval lies on the wrong side of the goal, or still contains it.
    Missed,
    /// The measurement has no goal and is shown for comparison.
    Shown,
    /// The measurement could not be taken.
    NotMeasured,
}

impl Verdict {
    /// Returns the label of the verdict in a report.
    pub fn word(self) -> &'static str {
        match self {
            Verdict::Met => "met",
            Verdict::Missed => "missed",
            Verdict::Shown => "",
            Verdict::NotMeasured => "not measured",
        }
    }
}

/// A line of the report.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Line {
    /// The scenario that produced the line.
    pub scenario: String,
    /// The label of the measurement.
    pub what: String,
    /// The result, unless it could not be measured.
    pub value: Option<f64>,
    /// The unit, or empty for a ratio.
    pub unit: String,
    /// The goal, if any.
    pub target: Option<Target>,
    /// The relative margin of `value`. If `remark` starts with a number of rounds, the confidence
    /// interval is `value / (1 + noise)` to `value * (1 + noise)`. Otherwise this is the spread
    /// between two runs of the same load (A/A), as a fraction of their mean.
    pub noise: Option<f64>,
    /// The number of rounds ("8 rounds"), if any, then details or the reason for a missing value.
    pub remark: String,
}

impl Line {
    pub(crate) fn new(scenario: &str, what: impl Into<String>) -> Line {
        Line {
            scenario: scenario.to_owned(),
            what: what.into(),
            value: None,
            unit: String::new(),
            target: None,
            noise: None,
            remark: String::new(),
        }
    }

    pub(crate) fn target(mut self, target: Target) -> Line {
        self.target = Some(target);
        self
    }

    pub(crate) fn value(mut self, value: f64, unit: &str) -> Line {
        self.value = Some(value);
        self.unit = unit.to_owned();
        self
    }

    pub(crate) fn estimate(self, estimate: Estimate, unit: &str) -> Line {
        let mut line = self.value(estimate.value, unit);
        line.noise = Some(estimate.margin);
        let details = std::mem::replace(&mut line.remark, format!("{}{ROUNDS}", estimate.rounds));
        line.remark(details)
    }

    /// Sets a ratio whose verdict depends on its estimate alone. The remark has the interval.
    pub(crate) fn judged_by(self, estimate: Estimate) -> Line {
        let (low, high) = estimate.interval();
        let remark = format!("{low:.2} to {high:.2} in {}{ROUNDS}", estimate.rounds);

        self.value(estimate.value, "").remark(remark)
    }

    /// Appends to the remark.
    pub(crate) fn remark(mut self, remark: impl Into<String>) -> Line {
        let remark = remark.into();
        if !self.remark.is_empty() && !remark.is_empty() {
            self.remark.push_str("; ");
        }
        self.remark.push_str(&remark);
        self
    }

    /// Returns the number of rounds behind the confidence interval, if the line has one.
    pub(crate) fn rounds(&self) -> Option<usize> {
        self.remark.split_once(ROUNDS)?.0.parse().ok()
    }

    /// Returns the remark without the number of rounds.
    pub(crate) fn details(&self) -> &str {
        match (self.rounds(), self.remark.split_once(ROUNDS)) {
            (Some(_), Some((_, details))) => details.trim_start_matches("; "),
            _ => &self.remark,
        }
    }

    /// Returns the estimate of a line that was measured in rounds.
    pub(crate) fn to_estimate(&self) -> Option<Estimate> {
        Some(Estimate {
            value: self.value?,
            margin: self.noise?,
            rounds: self.rounds()?,
        })
    }

    /// Returns the confidence interval, or for a line without rounds the value ± its A/A spread.
    pub(crate) fn interval(&self) -> Option<(f64, f64)> {
        if let Some(estimate) = self.to_estimate() {
            return Some(estimate.interval());
        }

        let value = self.value?;
        let spread = self.noise?;
        Some((value * (1.0 - spread), value * (1.0 + spread)))
    }

    /// Returns whether the goal is missed only because the interval still contains it.
    pub fn is_inconclusive(&self) -> bool {
        let both = self.target.zip(self.interval());
        both.is_some_and(|(target, interval)| !target.is_decided_by(interval))
    }

    /// Returns the verdict. A goal is met only if the whole interval satisfies it.
    pub fn verdict(&self) -> Verdict {
        match (self.value, self.target) {
            (None, _) => Verdict::NotMeasured,
            (Some(_), None) => Verdict::Shown,
            (Some(value), Some(target)) if target.is_met_by(value) && !self.is_inconclusive() => {
                Verdict::Met
            }
            (Some(_), Some(_)) => Verdict::Missed,
        }
    }

    /// Returns the result relative to the goal. 1 is exactly the goal, and higher is better for
    /// both lower and upper bounds.
    pub(crate) fn attainment(&self) -> Option<f64> {
        let value = self.value?;
        let share = match self.target? {
            Target::AtLeast(goal) => value / goal,
            Target::AtMost(goal) => goal / value,
        };
        share.is_finite().then_some(share)
    }
}

/// One run of a load.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Run {
    /// The name of the scenario.
    pub scenario: String,
    /// The name of the load.
    pub load: String,
    /// The side and the round (A1, B1, B2, A2, ...), or another label such as `open`.
    pub place: String,
    /// The result of the run.
    pub sample: Sample,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(value: f64, target: Target, noise: f64) -> Line {
        Line {
            value: Some(value),
            noise: Some(noise),
            ..Line::new("x", "y").target(target)
        }
    }

    #[test]
    fn goals_are_lower_or_upper_bounds() {
        assert_eq!(line(0.8, Target::AtLeast(0.7), 0.0).verdict(), Verdict::Met);
        assert_eq!(
            line(0.6, Target::AtLeast(0.7), 0.0).verdict(),
            Verdict::Missed
        );
        assert_eq!(line(0.6, Target::AtMost(0.7), 0.0).verdict(), Verdict::Met);
        assert_eq!(
            line(0.8, Target::AtMost(0.7), 0.0).verdict(),
            Verdict::Missed
        );
        assert_eq!(line(0.7, Target::AtLeast(0.7), 0.0).verdict(), Verdict::Met);
    }

    #[test]
    fn goal_within_the_spread_of_an_old_report_is_missed() {
        for (value, goal, noise) in [(0.72, 0.7, 0.1), (3.26, 4.0, 0.256)] {
            let line = line(value, Target::AtLeast(goal), noise);
            assert_eq!(line.verdict(), Verdict::Missed);
            assert!(line.is_inconclusive());
            assert_eq!(line.rounds(), None);
        }
        assert_eq!(line(0.9, Target::AtLeast(0.7), 0.1).verdict(), Verdict::Met);
    }

    #[test]
    fn goal_is_met_only_by_the_whole_interval() {
        let estimate = Estimate {
            value: 4.0,
            margin: 1.0,
            rounds: 12,
        };
        let line = Line::new("x", "y")
            .remark("before")
            .estimate(estimate, "")
            .remark("after");
        assert_eq!(line.remark, "12 rounds; before; after");
        assert_eq!(line.rounds(), Some(12));
        assert_eq!(line.interval(), Some((2.0, 8.0)));
        for (target, verdict, inconclusive) in [
            (Target::AtLeast(2.0), Verdict::Met, false),
            (Target::AtLeast(3.0), Verdict::Missed, true),
            (Target::AtLeast(9.0), Verdict::Missed, false),
            (Target::AtMost(8.0), Verdict::Met, false),
            (Target::AtMost(7.0), Verdict::Missed, true),
            (Target::AtMost(1.0), Verdict::Missed, false),
        ] {
            let line = line.clone().target(target);
            assert_eq!(line.verdict(), verdict, "{target:?}");
            assert_eq!(line.is_inconclusive(), inconclusive, "{target:?}");
        }
    }

    #[test]
    fn line_without_value_or_goal_has_no_verdict() {
        let empty = Line::new("x", "y").target(Target::AtLeast(1.0));
        assert_eq!(empty.verdict(), Verdict::NotMeasured);
        assert_eq!(empty.attainment(), None);
        assert_eq!(
            Line::new("x", "y").value(1.0, "s").verdict(),
            Verdict::Shown
        );
    }

    #[test]
    fn attainment_is_above_one_when_the_goal_is_met() {
        assert_eq!(line(8.0, Target::AtLeast(4.0), 0.0).attainment(), Some(2.0));
        assert_eq!(
            line(20.0, Target::AtMost(80.0), 0.0).attainment(),
            Some(4.0)
        );
        assert_eq!(line(0.0, Target::AtMost(80.0), 0.0).attainment(), None);
    }
}
