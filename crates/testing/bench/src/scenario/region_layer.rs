//! Replica reads and hot ranges.

use std::rc::Rc;
use std::time::Duration;

use super::line::{Line, Target};
use crate::client::Connections;
use crate::lab::{Lab, Load};
use crate::load::{self, Batched};
use crate::procfs;
use crate::sample::Sample;
use crate::target::{Keyspace, Tikv, Trio};
use crate::window::Timing;

const IN_FLIGHT: usize = 64;

fn at_most(scenario: &str, what: impl Into<String>, goal: f64) -> Line {
    Line::new(scenario, what).target(Target::AtMost(goal))
}

/// Batched gets, with the CPU time of all servers.
fn gets(name: &str, tikv: &Rc<Tikv>, to: &Connections, keyspace: Keyspace) -> Load<'static> {
    let (tikv, to) = (tikv.clone(), to.clone());
    Load::new(format!("KvGet in BatchCommands, {name}"), move |timing| {
        let pids = tikv.cluster_pids();
        let timing = Timing {
            warmup: Duration::ZERO,
            ..timing
        };
        let before = procfs::total_cpu_time(&pids)?;
        let mut sample = load::batched(&to, IN_FLIGHT, timing, None, &keyspace, Batched::KvGet)?;
        let used = procfs::total_cpu_time(&pids)? - before;
        sample.server_cpu_us = Some(used.as_secs_f64() * 1e6);
        Ok(sample)
    })
}

/// At or below the safe timestamp, a follower would need no read index.
fn by_read_index(keyspace: &Keyspace) -> Keyspace {
    keyspace
        .with_context(|context| context.set_replica_read(true))
        .reading_at(u64::MAX)
}

pub(super) fn replica_reads(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let tikv = Rc::new(lab.progress.during(
        "start three servers and load them",
        || Tikv::start_three(lab),
        |tikv| format!("the leader is pid {}", tikv.pid()),
    )?);
    let (follower, keyspace) = tikv.follower(lab)?;
    let leader = gets(
        "leader read",
        &tikv,
        &tikv.connections,
        tikv.keyspace.clone(),
    );
    let indexed = by_read_index(&keyspace);
    let stale = keyspace.with_context(|it| it.set_stale_read(true));
    let rows = [("follower read", indexed, 1.5), ("stale read", stale, 1.05)];
    let compare = |(name, keyspace, goal)| {
        let what = format!("3 nodes: CPU of all servers per batched {name} ÷ leader read");
        let load = gets(name, &tikv, &follower, keyspace);
        let line = at_most("replica-reads", what, goal);
        lab.compare(line, &load, &leader, Sample::server_cpu_us_per_op)
    };
    rows.into_iter().map(compare).collect()
}

pub(super) fn hot_range(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    const LENGTH: Duration = Duration::from_secs(60);

    let spread = lab.progress.during(
        "hot-range: start three servers, read one range for a minute",
        || Trio::start(lab, 1)?.spread_hot_range(lab, LENGTH),
        |spread| format!("{} regions", spread.regions),
    )?;

    let line = |what: &str, time: Option<Duration>| {
        let seconds = time.unwrap_or(LENGTH).as_secs_f64();
        at_most("hot-range", what, 30.0).value(seconds, "s")
    };
    let relieved = line(
        "time until the hot range of a saturated store is led by all 3 stores",
        spread.relieved,
    );
    let settled = line("time of its last split or leader move", spread.last_change);

    let regions = format!("{} regions after 60 s", spread.regions);
    Ok(vec![relieved, settled.remark(regions)])
}
