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
/// A quiet step that serves less has a lighter load, and its p99 omits what was not sent.
const SERVED_SHARE_MIN: f64 = 0.99;
/// The data after the last compaction ÷ after the first, up to which GC has evidently removed the
/// deleted half. It is well above 0.5, because both sizes include the versions that GC still keeps.
const DATA_LEFT_MAX: f64 = 0.85;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Met,
    /// A goal is missed, or has no figure.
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

/// Why a goal has no figure. Such a goal is not met.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unmeasured {
    StepPending,
    MetricsMissing,
    ProgramKilled,
    ServersRestarted,
    LoadUnserved,
    DeletionUncollected,
}

impl Unmeasured {
    pub(super) fn text(self) -> &'static str {
        match self {
            Unmeasured::StepPending => "not measured yet",
            Unmeasured::MetricsMissing => "**not measured**: a server has sent no metrics",
            Unmeasured::ProgramKilled => "**not verified**: the program was killed",
            Unmeasured::ServersRestarted => "**not measured**: a server has restarted in between",
            Unmeasured::LoadUnserved => "**not measured**: too many operations were not served",
            Unmeasured::DeletionUncollected => {
                "**not measured**: GC has not freed the deleted rows"
            }
        }
    }
}

type Figure = Result<f64, Unmeasured>;

/// Selects a figure that a step has only if the servers have sent their metrics.
type Selector = fn(&Summary) -> Option<f64>;

#[derive(Debug)]
pub(super) struct Goal {
    pub(super) name: &'static str,
    pub(super) figure: Figure,
    pub(super) bound: Bound,
}

impl Goal {
    /// A ratio of two zeros meets no bound.
    pub(super) fn is_met(&self) -> bool {
        self.figure.is_ok_and(|figure| match self.bound {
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
    let mut goals = problem_goals(state);

    goals.push(restart_goal(state));
    goals.extend(drift_goals(state));
    goals.extend(availability_goals(state));
    goals.extend(space_goals(state));
    goals
}

fn problem_goals(state: &State) -> Vec<Goal> {
    let count = |problem| Ok(state.problems.count(problem) as f64);
    let never = |name, figure| Goal {
        name,
        figure,
        bound: Bound::Zero,
    };

    let wrong_values = if state.was_killed && state.problems.count(Problem::WrongValue) == 0 {
        Err(Unmeasured::ProgramKilled)
    } else {
        count(Problem::WrongValue)
    };
    let mut goals = vec![never("wrong or lost values", wrong_values)];

    // Only the run's own cgroups tell why a server has exited.
    let settings = &state.settings;
    if settings.has_own_servers() && settings.own.memory.bytes() > 0 {
        goals.push(never(
            "kills for lack of memory",
            count(Problem::OutOfMemory),
        ));
        goals.push(never("other exits of a server", count(Problem::Exit)));
    } else {
        goals.push(never("exits of a server", count(Problem::Exit)));
    }

    goals.push(never("failures of the watch", count(Problem::Watch)));

    if settings.has_log() {
        // The count means nothing until the log has been checked.
        let defects = summary(state, Step::LogCheck).and(count(Problem::LogDefect));
        goals.push(never("defects of the log backup", defects));
    }

    goals
}

fn restart_goal(state: &State) -> Goal {
    let planned = plan::time_without_restart(&state.settings);
    let minutes = state.totals.seconds_without_restart / 60.0;

    Goal {
        name: "longest load without a restart, min",
        figure: summary(state, Step::MiddleQuiet).map(|_| minutes),
        bound: Bound::AtLeast(planned.as_secs_f64() / 60.0),
    }
}

fn drift_goals(state: &State) -> [Goal; 6] {
    let goal = |name, later_step, selector: Selector| Goal {
        name,
        figure: drift(state, later_step, selector),
        bound: Bound::AtMost(DRIFT_MAX),
    };

    let memory: Selector = |step| step.memory_bytes;
    let cpu: Selector = |step| step.cpu_us_per_operation;
    let p99: Selector = |step| Some(step.p99_ms);

    [
        goal("memory, middle quiet ÷ first", Step::MiddleQuiet, memory),
        goal("memory, last quiet ÷ first", Step::LastQuiet, memory),
        goal("CPU/op, middle quiet ÷ first", Step::MiddleQuiet, cpu),
        goal("CPU/op, last quiet ÷ first", Step::LastQuiet, cpu),
        goal("p99, middle quiet ÷ first", Step::MiddleQuiet, p99),
        goal("p99, last quiet ÷ first", Step::LastQuiet, p99),
    ]
}

/// Returns a figure of a later quiet step ÷ that of the first.
fn drift(state: &State, later_step: Step, selector: Selector) -> Figure {
    let first = summary(state, Step::FirstQuiet)?;
    let later = summary(state, later_step)?;

    // A restart frees the memory that has crept. Before the last quiet step, the plan has kills.
    if later_step == Step::MiddleQuiet && later.restarts != first.restarts {
        return Err(Unmeasured::ServersRestarted);
    }
    if first.served_share().min(later.served_share()) < SERVED_SHARE_MIN {
        return Err(Unmeasured::LoadUnserved);
    }

    Ok(figure_of(state, later_step, selector)? / figure_of(state, Step::FirstQuiet, selector)?)
}

fn availability_goals(state: &State) -> [Goal; 2] {
    let peak_rate = state.peak_rate().ok_or(Unmeasured::StepPending);
    let overload = summary(state, Step::Overload);

    [
        Goal {
            name: "longest time without a successful write, s",
            figure: peak_rate.map(|_| state.totals.write_pause_seconds),
            bound: Bound::AtMost(WRITE_PAUSE_SECONDS_MAX),
        },
        Goal {
            name: "successful operations at twice the peak rate ÷ the peak",
            figure: overload.and_then(|step| Ok(step.rate() / peak_rate?)),
            bound: Bound::AtLeast(OVERLOAD_THROUGHPUT_MIN),
        },
    ]
}

fn space_goals(state: &State) -> [Goal; 2] {
    [
        Goal {
            name: "data files in the last quiet step ÷ after a full compaction",
            figure: amplification_under_load(state),
            bound: Bound::AtMost(SPACE_AMPLIFICATION_MAX),
        },
        Goal {
            name: "data files after the deletion and its wait ÷ after a full compaction",
            figure: amplification_after_deletion(state),
            bound: Bound::AtMost(SPACE_AMPLIFICATION_MAX),
        },
    ]
}

fn amplification_under_load(state: &State) -> Figure {
    let loaded = figure_of(state, Step::LastQuiet, |step| step.mean_data_bytes)?;

    Ok(loaded / data_bytes_after(state, Step::Compaction)?)
}

fn amplification_after_deletion(state: &State) -> Figure {
    let compacted_before = data_bytes_after(state, Step::Compaction)?;
    let compacted_after = data_bytes_after(state, Step::LastCompaction)?;

    // Until GC has passed the deletion, a full compaction frees nothing either: the ratio is 1.
    if compacted_after > DATA_LEFT_MAX * compacted_before {
        return Err(Unmeasured::DeletionUncollected);
    }

    Ok(data_bytes_after(state, Step::Reclaim)? / compacted_after)
}

fn data_bytes_after(state: &State, step: Step) -> Figure {
    figure_of(state, step, |step| step.last_data_bytes)
}

fn figure_of(state: &State, step: Step, selector: Selector) -> Figure {
    selector(summary(state, step)?).ok_or(Unmeasured::MetricsMissing)
}

fn summary(state: &State, step: Step) -> Result<&Summary, Unmeasured> {
    state.summary(step).ok_or(Unmeasured::StepPending)
}

#[cfg(test)]
mod tests;
