//! The steps of a run, in their order, and the least time that each takes.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::flags::Settings;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Step {
    Fill,
    /// Measures the peak rate only to set the load during the upgrade.
    FirstPeak,
    Upgrade,
    StartLog,
    /// Lasts two intervals of GC. A shorter step would mostly measure whether a pass is running.
    Peak,
    /// With the default settings, GC has removed versions before the warm-up ends.
    WarmUp,
    FirstQuiet,
    Backup,
    Overload,
    AfterOverload,
    /// Shows memory that creeps, because the plan restarts no server after the first quiet step.
    MiddleQuiet,
    Kills,
    Replacement,
    AfterReplacement,
    /// Comes before the compaction and the deletion, which would improve its figures.
    LastQuiet,
    Compaction,
    Deletion,
    Reclaim,
    LastCompaction,
    Verification,
    StopLog,
    LogCheck,
}

/// How a step loads the cluster.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Demand {
    None,
    Saturating,
    TimesPeak(f64),
}

/// Each step with its minutes in a run of four hours. One with work to do lasts until that is done.
const STEPS: [(Step, f64); 22] = [
    (Step::Fill, 0.0),
    (Step::FirstPeak, 1.0),
    (Step::Upgrade, 5.0),
    (Step::StartLog, 0.0),
    (Step::Peak, 10.0),
    (Step::WarmUp, 16.0),
    (Step::FirstQuiet, 30.0),
    (Step::Backup, 15.0),
    (Step::Overload, 10.0),
    (Step::AfterOverload, 10.0),
    (Step::MiddleQuiet, 30.0),
    (Step::Kills, 5.0),
    (Step::Replacement, 20.0),
    (Step::AfterReplacement, 28.0),
    (Step::LastQuiet, 30.0),
    (Step::Compaction, 0.5),
    (Step::Deletion, 0.0),
    (Step::Reclaim, 30.0),
    (Step::LastCompaction, 0.5),
    (Step::Verification, 0.0),
    (Step::StopLog, 0.0),
    (Step::LogCheck, 0.0),
];

/// Returns the steps that apply to the cluster. Those with load last `settings.length` together.
pub(crate) fn steps(settings: &Settings) -> Vec<(Step, Duration)> {
    let applies = |(step, _): &(Step, f64)| match step {
        Step::FirstPeak | Step::Upgrade | Step::Kills | Step::Replacement => {
            settings.has_own_servers()
        }
        Step::StopLog | Step::LogCheck => settings.has_log(),
        _ => true,
    };
    let steps = Vec::from_iter(STEPS.into_iter().filter(applies));

    let has_load = |(step, _): &&(Step, f64)| step.demand() != Demand::None;
    let loaded_steps = steps.iter().filter(has_load);
    let loaded_minutes: f64 = loaded_steps.map(|(_, minutes)| minutes).sum();

    let scale = |(step, minutes)| (step, settings.length.0.mul_f64(minutes / loaded_minutes));
    steps.into_iter().map(scale).collect()
}

/// Returns the time from the start of the peak step to the end of the middle quiet step.
pub(crate) fn time_without_restart(settings: &Settings) -> Duration {
    let stretch = Step::Peak..=Step::MiddleQuiet;

    let steps = steps(settings).into_iter();
    let within = steps.filter(|(step, _)| stretch.contains(step));
    within.map(|(_, length)| length).sum()
}

impl Step {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Step::Fill => "fill",
            Step::FirstPeak | Step::Peak => "peak",
            Step::Upgrade => "upgrade",
            Step::StartLog => "log start",
            Step::WarmUp => "warm-up",
            Step::FirstQuiet => "first quiet",
            Step::Kills => "kills",
            Step::Replacement => "replacement",
            Step::AfterReplacement | Step::AfterOverload => "steady",
            Step::Backup => "backup",
            Step::Overload => "overload",
            Step::MiddleQuiet => "middle quiet",
            Step::LastQuiet => "last quiet",
            Step::Compaction | Step::LastCompaction => "compaction",
            Step::Deletion => "deletion",
            Step::Reclaim => "reclaim",
            Step::Verification => "verification",
            Step::StopLog => "log stop",
            Step::LogCheck => "log check",
        }
    }

    pub(crate) fn demand(self) -> Demand {
        match self {
            Step::Fill | Step::StartLog | Step::Verification | Step::StopLog | Step::LogCheck => {
                Demand::None
            }
            // Stores compact one after another. Under load, the first would have new garbage by the
            // time that the last is done, and the report would take that for data.
            Step::Compaction | Step::LastCompaction => Demand::None,
            Step::FirstPeak | Step::Peak => Demand::Saturating,
            Step::Overload => Demand::TimesPeak(2.0),
            _ => Demand::TimesPeak(0.5),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_run_has_four_hours_of_load_and_two_without_a_restart() {
        let steps = steps(&Settings::of(&[]));
        let minutes_between = |first: Step, last: Step| {
            let between = steps
                .iter()
                .filter(|(step, _)| first < *step && *step < last);
            let loaded = between.filter(|(step, _)| step.demand() != Demand::None);

            loaded.map(|(_, length)| length.as_secs_f64()).sum::<f64>() / 60.0
        };

        assert!(steps.is_sorted_by_key(|(step, _)| *step));
        assert!(minutes_between(Step::Fill, Step::Verification) > 239.99);
        assert!(minutes_between(Step::Upgrade, Step::Kills) > 120.0);
    }

    #[test]
    fn given_cluster_gets_no_fault() {
        let steps = steps(&Settings::of(&["--pd", "a:1"]));

        for fault in [Step::Upgrade, Step::Kills, Step::Replacement] {
            assert!(steps.iter().all(|(step, _)| *step != fault));
        }
    }
}
