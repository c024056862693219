//! Server CPU per operation under go-ycsb, against the last release.
//!
//! Both clusters stay up, and take turns in short slices. The figure of a workload is the
//! geometric mean over both APIs and both numbers of threads.

use super::line::Line;
use super::rivals::{self, Comparison, Rival};
use super::ycsb::Plan;
use crate::lab::Lab;
use crate::load::ycsb::Workload;
use crate::sequential::Estimate;
use crate::target::Build;

/// With their operations in a slice of the quick mode.
const A: (Workload, u64) = (Workload::A, 3_000);
const C: (Workload, u64) = (Workload::C, 10_000);

pub(super) fn all_workloads(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let mut plan = Plan::cached(lab);
    plan.scenario = "release-cpu";

    measure(lab, &plan, Rival::released())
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
    measure(lab, &plan, Ok(itself))
}

/// Returns the figure of each workload, followed by its parts.
fn measure(lab: &mut Lab, plan: &Plan, rival: Result<Rival, String>) -> anyhow::Result<Vec<Line>> {
    let program = rivals::program("GO_YCSB");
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

        let figure = line_for(&format!("YCSB {}, {}", workload.name(), plan.label));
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
