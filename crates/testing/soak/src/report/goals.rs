//! The goals of a run, and the figures that its state gives for them.

use crate::load::Problem;
use crate::monitor::Summary;
use crate::plan::{self, Step};
use crate::state::State;

/// How much a figure may grow from the first quiet step to a later one.
const DRIFT_MAX: f64 = 1.25;
const WRITE_PAUSE_SECONDS_MAX: f64 = 2.0;
const OVERLOAD_THROUGHPUT_MIN: f64 = 0.8;
const SPACE_AMPLIFICATION_MAX: f64 = 1.5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Met,
    Missed,
    /// The run has had a [`Problem`].
    Failed,
    Unfinished,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Bound {
    Zero,
    AtMost(f64),
    AtLeast(f64),
}

#[derive(Debug)]
pub(super) struct Goal {
    pub(super) name: &'static str,
    /// `None` until its steps have ended.
    pub(super) figure: Option<f64>,
    pub(super) bound: Bound,
}

impl Goal {
    /// A ratio of two zeros meets no bound.
    pub(super) fn is_met(&self) -> bool {
        self.figure.is_some_and(|figure| match self.bound {
            Bound::Zero => figure == 0.0,
            Bound::AtMost(bound) => figure <= bound,
            Bound::AtLeast(bound) => figure >= bound,
        })
    }
}

pub(super) fn verdict(state: &State) -> Verdict {
    if !state.problems.is_empty() {
        Verdict::Failed
    } else if state.finished.len() < plan::steps(&state.settings).len() {
        Verdict::Unfinished
    } else if goals(state).iter().all(Goal::is_met) {
        Verdict::Met
    } else {
        Verdict::Missed
    }
}

pub(super) fn goals(state: &State) -> Vec<Goal> {
    let figure_of = |step, figure: fn(&Summary) -> f64| state.summary(step).map(figure);
    let ratio = |dividend: Option<f64>, divisor: Option<f64>| Some(dividend? / divisor?);

    let never = |name, problem| Goal {
        name,
        figure: Some(state.problems.count(problem) as f64),
        bound: Bound::Zero,
    };
    let drift = |name, later_step, figure: fn(&Summary) -> f64| Goal {
        name,
        figure: ratio(
            figure_of(later_step, figure),
            figure_of(Step::FirstQuiet, figure),
        ),
        bound: Bound::AtMost(DRIFT_MAX),
    };
    let space = |name, bytes, compaction| Goal {
        name,
        figure: ratio(bytes, figure_of(compaction, |step| step.last_data_bytes)),
        bound: Bound::AtMost(SPACE_AMPLIFICATION_MAX),
    };

    let memory = |step: &Summary| step.memory_bytes;
    let cpu = Summary::cpu_us_per_operation;
    let p99 = |step: &Summary| step.p99_ms;

    vec![
        never("wrong or lost values", Problem::WrongValue),
        never("kills for lack of memory", Problem::OutOfMemory),
        never("other exits of a server", Problem::Exit),
        never("failures of the watch", Problem::Watch),
        drift("memory, middle quiet ÷ first", Step::MiddleQuiet, memory),
        drift("memory, last quiet ÷ first", Step::LastQuiet, memory),
        drift("CPU/op, middle quiet ÷ first", Step::MiddleQuiet, cpu),
        drift("CPU/op, last quiet ÷ first", Step::LastQuiet, cpu),
        drift("p99, middle quiet ÷ first", Step::MiddleQuiet, p99),
        drift("p99, last quiet ÷ first", Step::LastQuiet, p99),
        Goal {
            name: "longest time without a successful write, s",
            figure: state.peak_rate().map(|_| state.totals.write_pause_seconds),
            bound: Bound::AtMost(WRITE_PAUSE_SECONDS_MAX),
        },
        Goal {
            name: "successful operations at twice the peak rate ÷ the peak",
            figure: ratio(figure_of(Step::Overload, Summary::rate), state.peak_rate()),
            bound: Bound::AtLeast(OVERLOAD_THROUGHPUT_MIN),
        },
        space(
            "data files in the last quiet step ÷ after a full compaction",
            figure_of(Step::LastQuiet, |step| step.mean_data_bytes),
            Step::Compaction,
        ),
        space(
            "data files after the deletion and its wait ÷ after a full compaction",
            figure_of(Step::Reclaim, |step| step.last_data_bytes),
            Step::LastCompaction,
        ),
    ]
}

#[cfg(test)]
mod tests {
    use test_case::test_case;

    use super::*;
    use crate::flags::Settings;

    /// Returns a finished run whose steps all have the same result.
    fn steady_run() -> State {
        let summary = Summary {
            seconds: 10.0,
            succeeded: 100,
            p99_ms: 10.0,
            cpu_seconds: 10.0,
            memory_bytes: 10.0,
            mean_data_bytes: 10.0,
            last_data_bytes: 10.0,
            ..Summary::default()
        };

        let mut state = State::new(Settings::of(&[]));
        for (step, _) in plan::steps(&state.settings) {
            state.finished.push((step, summary.clone()));
        }
        state
    }

    #[test_case(Step::MiddleQuiet, |step| step.memory_bytes = 13.0, "memory, middle")]
    #[test_case(Step::MiddleQuiet, |step| step.cpu_seconds = 13.0, "CPU/op, middle")]
    #[test_case(Step::MiddleQuiet, |step| step.p99_ms = 13.0, "p99, middle")]
    #[test_case(Step::LastQuiet, |step| step.memory_bytes = 13.0, "memory, last")]
    #[test_case(Step::LastQuiet, |step| step.cpu_seconds = 13.0, "CPU/op, last")]
    #[test_case(Step::LastQuiet, |step| step.p99_ms = 13.0, "p99, last")]
    #[test_case(Step::Overload, |step| step.succeeded = 79, "successful")]
    #[test_case(Step::LastQuiet, |step| step.mean_data_bytes = 16.0, "data files in")]
    #[test_case(Step::Reclaim, |step| step.last_data_bytes = 16.0, "data files after")]
    fn worse_step_misses_its_goal(worse: Step, change: fn(&mut Summary), name: &str) {
        let mut state = steady_run();
        let mut finished = state.finished.iter_mut();
        let (_, summary) = finished.find(|(step, _)| *step == worse).unwrap();
        change(summary);

        let missed = Vec::from_iter(goals(&state).into_iter().filter(|goal| !goal.is_met()));
        assert!(matches!(&missed[..], [goal] if goal.name.starts_with(name)));
        assert_eq!(verdict(&state), Verdict::Missed);
    }

    #[test]
    fn only_a_finished_run_without_problems_meets_its_goals() {
        let mut state = steady_run();
        assert_eq!(verdict(&state), Verdict::Met);

        state.totals.write_pause_seconds = 2.1;
        assert_eq!(verdict(&state), Verdict::Missed);

        state.finished.pop();
        assert_eq!(verdict(&state), Verdict::Unfinished);

        state.problems.add(Problem::OutOfMemory, String::new());
        assert_eq!(verdict(&state), Verdict::Failed);
    }
}
