//! Changes one figure of a run that meets all goals, and checks which goals notice.

use test_case::test_case;

use super::*;
use crate::flags::Settings;

/// Returns a finished run whose steps have the same result, except that the deletion frees half.
fn steady_run() -> State {
    let summary = Summary {
        seconds: 10.0,
        succeeded: 100,
        p99_ms: 10.0,
        cpu_us_per_operation: Some(10.0),
        memory_bytes: Some(10.0),
        mean_data_bytes: Some(10.0),
        last_data_bytes: Some(10.0),
        ..Summary::default()
    };

    let mut state = State::new(Settings::of(&[]));
    for (step, _) in plan::steps(&state.settings) {
        state.finished.push((step, summary.clone()));
    }

    summary_mut(&mut state, Step::Reclaim).last_data_bytes = Some(5.0);
    summary_mut(&mut state, Step::LastCompaction).last_data_bytes = Some(5.0);
    state.totals.seconds_without_restart = 124.0 * 60.0;
    state
}

fn summary_mut(state: &mut State, wanted: Step) -> &mut Summary {
    let mut finished = state.finished.iter_mut();
    let (_, summary) = finished.find(|(step, _)| *step == wanted).unwrap();

    summary
}

fn unmet_goals(state: &State) -> Vec<Goal> {
    Vec::from_iter(goals(state).into_iter().filter(|goal| !goal.is_met()))
}

fn unmet_figures(state: &State) -> Vec<Figure> {
    Vec::from_iter(unmet_goals(state).iter().map(|goal| goal.figure))
}

#[test_case(Step::MiddleQuiet, |step| step.memory_bytes = Some(13.0), "memory, middle")]
#[test_case(Step::MiddleQuiet, |step| step.cpu_us_per_operation = Some(13.0), "CPU/op, middle")]
#[test_case(Step::MiddleQuiet, |step| step.p99_ms = 13.0, "p99, middle")]
#[test_case(Step::LastQuiet, |step| step.memory_bytes = Some(13.0), "memory, last")]
#[test_case(Step::LastQuiet, |step| step.cpu_us_per_operation = Some(13.0), "CPU/op, last")]
#[test_case(Step::LastQuiet, |step| step.p99_ms = 13.0, "p99, last")]
#[test_case(Step::Overload, |step| step.succeeded = 79, "successful")]
#[test_case(Step::LastQuiet, |step| step.mean_data_bytes = Some(16.0), "data files in")]
#[test_case(Step::Reclaim, |step| step.last_data_bytes = Some(8.0), "data files after")]
fn worse_step_misses_its_goal(worse: Step, change: fn(&mut Summary), name: &str) {
    let mut state = steady_run();
    change(summary_mut(&mut state, worse));

    assert!(matches!(&unmet_goals(&state)[..], [goal] if goal.name.starts_with(name)));
    assert_eq!(verdict(&state), Verdict::Missed);
}

#[test_case(Step::LastQuiet, |step| step.memory_bytes = None, Unmeasured::MetricsMissing, 1)]
#[test_case(Step::Reclaim, |step| step.last_data_bytes = None, Unmeasured::MetricsMissing, 1)]
#[test_case(Step::MiddleQuiet, |step| step.restarts = 1, Unmeasured::ServersRestarted, 3)]
#[test_case(Step::FirstQuiet, |step| step.failed = 2, Unmeasured::LoadUnserved, 6)]
#[test_case(Step::LastQuiet, |step| step.not_sent = 2, Unmeasured::LoadUnserved, 3)]
fn step_without_evidence_meets_no_goal_that_needs_it(
    step: Step,
    change: fn(&mut Summary),
    reason: Unmeasured,
    goal_count: usize,
) {
    let mut state = steady_run();
    change(summary_mut(&mut state, step));

    assert_eq!(unmet_figures(&state), vec![Err(reason); goal_count]);
    assert_eq!(verdict(&state), Verdict::Missed);
}

#[test]
fn reclaim_is_not_measured_if_the_compaction_frees_nothing() {
    let mut state = steady_run();
    summary_mut(&mut state, Step::Reclaim).last_data_bytes = Some(10.0);
    summary_mut(&mut state, Step::LastCompaction).last_data_bytes = Some(10.0);

    assert_eq!(
        unmet_figures(&state),
        [Err(Unmeasured::DeletionUncollected)]
    );
}

#[test]
fn restart_after_the_middle_quiet_step_is_harmless() {
    let mut state = steady_run();
    summary_mut(&mut state, Step::LastQuiet).restarts = 1;

    assert_eq!(verdict(&state), Verdict::Met);
}

#[test]
fn run_needs_two_hours_without_a_restart() {
    let mut state = steady_run();
    state.totals.seconds_without_restart = 119.0 * 60.0;

    assert_eq!(unmet_figures(&state), [Ok(119.0)]);
}

#[test]
fn killed_run_never_reports_zero_lost_values() {
    let mut state = steady_run();
    state.was_killed = true;

    assert_eq!(unmet_figures(&state), [Err(Unmeasured::ProgramKilled)]);
    assert_eq!(verdict(&state), Verdict::Missed);

    state.problems.add(Problem::WrongValue, String::new());
    assert_eq!(unmet_figures(&state), [Ok(1.0)]);
}

#[test_case(&[], true; "with a limit")]
#[test_case(&["--memory=0"], false; "without a limit")]
#[test_case(&["--pd=a:1"], false; "on a given cluster")]
fn kills_for_lack_of_memory_need_a_cgroup(flags: &[&str], has_goal: bool) {
    let goals = goals(&State::new(Settings::of(flags)));

    assert_eq!(
        goals.iter().any(|goal| goal.name.starts_with("kills")),
        has_goal
    );
}

#[test]
fn log_counts_as_complete_only_after_its_check() {
    let mut state = steady_run();

    state.problems.add(Problem::LogDefect, String::new());
    assert_eq!(unmet_figures(&state), [Ok(1.0)]);

    state.finished.retain(|(step, _)| *step != Step::LogCheck);
    assert_eq!(unmet_figures(&state), [Err(Unmeasured::StepPending)]);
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
