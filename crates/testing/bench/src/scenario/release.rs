//! This build against the last release, whose `tikv-server` is named by `TIKV_RELEASED_SERVER`.

use std::path::PathBuf;
use std::rc::Rc;

use super::line::{Line, Target};
use super::loads;
use crate::lab::{Lab, Load};
use crate::load::{self, Batched};
use crate::procfs;
use crate::sample::Sample;
use crate::target::Tikv;

const SCENARIO: &str = "release";

type Workload = fn(&Rc<Tikv>) -> Load<'static>;
type Metric = fn(&Sample) -> f64;

fn cpu(sample: &Sample) -> f64 {
    sample.server_cpu_us_per_op().unwrap_or(f64::NAN)
}

/// What is compared, and the goal for the ratio. The heavy writes come last, because their
/// compactions would disturb the others.
const ROWS: [(&str, Workload, Metric, f64); 4] = [
    ("CPU per unary KvGet", |it| loads::kv_get(it, 64), cpu, 1.0),
    (
        "CPU per batched KvGet",
        |it| loads::batched(it, 64, Batched::KvGet),
        cpu,
        1.0,
    ),
    (
        "median RawPut latency, 1 in flight",
        |it| loads::raw_put(it, 1),
        Sample::median_us,
        1.0,
    ),
    (
        "CPU of all servers per batched RawPut of 1 KiB",
        large_puts,
        cpu,
        0.75,
    ),
];

pub(super) fn release(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let line = |what: &str, goal| {
        Line::new(SCENARIO, format!("3 nodes: {what} ÷ the last release"))
            .target(Target::AtMost(goal))
    };
    let Some(released) = std::env::var_os("TIKV_RELEASED_SERVER").map(PathBuf::from) else {
        let lines = ROWS.map(|(what, .., goal)| line(what, goal));
        return Ok(lines
            .map(|it| it.remark("TIKV_RELEASED_SERVER is not set"))
            .into());
    };
    let start = |program| Tikv::start_three_of(&lab.tokio, &lab.env, program).map(Rc::new);
    let (ours, theirs) = lab.progress.during(
        "release: start three servers of each version and load them",
        || Ok((start(None)?, start(Some(&released))?)),
        |_| "ready".to_owned(),
    )?;
    let compare = |(what, workload, metric, goal): (&str, Workload, Metric, f64)| {
        let mut released = workload(&theirs);
        released.name.push_str(", last release");
        lab.compare(line(what, goal), &workload(&ours), &released, metric)
    };
    ROWS.into_iter().map(compare).collect()
}

/// Returns a load of batched puts whose server CPU time includes that of the followers.
fn large_puts(tikv: &Rc<Tikv>) -> Load<'static> {
    let (tikv, keyspace) = (tikv.clone(), tikv.keyspace.with_values_of(1024));
    Load::new(
        "RawPut of 1 KiB in BatchCommands, 256 in flight",
        move |timing| {
            let times = || anyhow::Ok((procfs::cpu_time(tikv.pid())?, tikv.cluster_cpu_time()?));
            let before = times()?;
            let (server, kind) = (Some(tikv.pid()), Batched::RawPut);
            let mut sample =
                load::batched(&tikv.connections, 256, timing, server, &keyspace, kind)?;
            let after = times()?;
            let all_by_leader = (after.1 - before.1).div_duration_f64(after.0 - before.0);
            sample.server_cpu_us = sample.server_cpu_us.map(|it| it * all_by_leader);
            Ok(sample)
        },
    )
}
