//! Server CPU per operation under go-ycsb, against the last release.
//!
//! Both clusters stay up, and take turns in short slices. The figure of a workload is the
//! geometric mean over both APIs and both numbers of threads.

use super::line::{Line, Target};
use super::rivals::{self, Comparison, Rival};
use super::ycsb::Plan;
use crate::lab::Lab;
use crate::load::ycsb::Workload;
use crate::sequential::Estimate;
use crate::target::{Build, Variant};

/// With their operations in a slice of the quick mode.
const A: (Workload, u64) = (Workload::A, 3_000);
const C: (Workload, u64) = (Workload::C, 10_000);

pub(super) fn all_workloads(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let mut plan = Plan::cached(lab);
    plan.scenario = "release-cpu";

    let goal_of = |workload| match workload {
        Workload::Load | Workload::A | Workload::F => Some(0.65),
        Workload::B | Workload::C | Workload::D => Some(0.80),
        Workload::E => Some(0.75),
    };
    measure(lab, &plan, Rival::released(), goal_of)
}

pub(super) fn threads_of_8_cores(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let mut plan = Plan::cached(lab);
    plan.scenario = "release-cpu-pools";
    plan.label = "thread settings of 8 cores";
    plan.variant = Variant::ThreadsOf8Cores;
    plan.workloads = &[A, C];

    measure(lab, &plan, Rival::released(), |_| Some(0.60))
}

pub(super) fn tls(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let mut plan = Plan::cached(lab);
    plan.scenario = "release-cpu-tls";
    plan.label = "TLS";
    plan.variant = Variant::Tls;
    plan.workloads = &[A];

    measure(lab, &plan, Rival::released(), |_| Some(0.75))
}

/// Shows the error of the method: both figures should be within 0.05 of 1.
pub(super) fn against_itself(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let mut plan = Plan::cached(lab);
    plan.scenario = "same-build";
    plan.workloads = &[A, C];

    let itself = Rival {
        name: "the same build",
        build: Build::Ours,
    };
    measure(lab, &plan, Ok(itself), |_| None)
}

/// Returns the figure of each workload, followed by its parts.
fn measure(
    lab: &mut Lab,
    plan: &Plan,
    rival: Result<Rival, String>,
    goal_of: fn(Workload) -> Option<f64>,
) -> anyhow::Result<Vec<Line>> {
    let program = rivals::program(match plan.variant {
        Variant::Tls => "GO_YCSB_TLS",
        Variant::Plain | Variant::ThreadsOf8Cores => "GO_YCSB",
    });
    let (program, rival) = match (program, rival) {
        (Ok(program), Ok(rival)) => (program, rival),
        (Err(reason), _) | (_, Err(reason)) => {
            let what = format!("YCSB, {}: server CPU per operation", plan.label);
            return Ok(vec![Line::new(plan.scenario, what).remark(reason)]);
        }
    };

    let comparisons = plan.run(lab, &program, &rival)?;
    let line_for = |name: &str| {
        Line::new(
            plan.scenario,
            format!("{name}: server CPU per operation ÷ {}", rival.name),
        )
    };

    let mut lines = Vec::new();
    for (index, (workload, _)) in plan.workloads.iter().enumerate() {
        let parts = comparisons[index..].iter().step_by(plan.workloads.len());
        let ratios: Vec<Estimate> = parts.clone().map(Comparison::cpu_ratio).collect();

        let mut figure = line_for(&format!("YCSB {}, {}", workload.name(), plan.label));
        figure.target = goal_of(*workload).map(Target::AtMost);
        lines.push(figure.judged_by(Estimate::mean_of(&ratios)));

        for (part, ratio) in parts.zip(ratios) {
            lines.push(
                line_for(&part.name)
                    .estimate(ratio, "")
                    .remark(part.line.details()),
            );
        }
    }
    Ok(lines)
}
