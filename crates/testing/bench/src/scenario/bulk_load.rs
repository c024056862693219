//! Concurrent bulk loads: whether commands on disjoint keys wait for each other.
//!
//! Each client writes large transactions on its own keys, so there are no data conflicts. The
//! scenario starts its own server, so that the metrics cover only these commands and the data does
//! not affect later scenarios.

use std::rc::Rc;

use super::line::{Line, Target};
use super::loads;
use crate::lab::{Lab, Load};
use crate::sample::Sample;
use crate::sequential::Estimate;
use crate::target::{CommandTimes, Tikv, key};

const SCENARIO: &str = "bulk-load";
/// Clients that load at once.
const CLIENTS: usize = 8;

pub(super) fn bulk_load(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let keys = lab.settings.bulk_keys;
    let tikv = Rc::new(Tikv::start(lab)?);
    let parallel = transactions(&tikv, CLIENTS, keys);
    let alone = transactions(&tikv, 1, keys);
    let goal = Target::AtMost(0.05);
    let mut speedups = Vec::new();
    let waits = lab.repeat(Some(goal), |lab, round| {
        let (many, waited) = watched(lab, &tikv, &parallel, round)?;
        let one = lab.in_round(SCENARIO, &alone, 'B', round)?;
        speedups.push(many.ops_per_second() / one.ops_per_second());
        Ok(waited)
    })?;
    Ok(vec![
        Line::new(
            SCENARIO,
            format!("latch wait ÷ command duration, {CLIENTS} bulk loads of disjoint keys"),
        )
        .estimate(waits, "")
        .target(goal)
        .remark(format!("prewrites and commits of {keys} keys")),
        Line::new(
            SCENARIO,
            format!("throughput of {CLIENTS} concurrent bulk loads ÷ one"),
        )
        .estimate(Estimate::of(&speedups), "")
        .remark("CPU-bound; the load generator shares the cores"),
    ])
}

/// Runs the load and returns the fraction of command time spent waiting for latches.
fn watched(
    lab: &mut Lab,
    tikv: &Tikv,
    load: &Load<'_>,
    round: usize,
) -> anyhow::Result<(Sample, f64)> {
    let before = tikv.command_times(lab)?;
    let sample = lab.in_round(SCENARIO, load, 'A', round)?;
    let after = tikv.command_times(lab)?;
    Ok((sample, share_of_waits(before, after)))
}

fn share_of_waits(before: CommandTimes, after: CommandTimes) -> f64 {
    let took = after.took - before.took;
    if took > 0.0 {
        (after.waited_for_latches - before.waited_for_latches) / took
    } else {
        0.0
    }
}

/// Clients that write one transaction after the other, each in two requests.
fn transactions(tikv: &Rc<Tikv>, clients: usize, keys: u64) -> Load<'static> {
    let name = format!("transactions on {keys} keys, {clients} in flight");

    loads::closed(tikv, name, clients, move |client, keyspace, random| {
        // The keys are adjacent, and no other transaction uses them.
        let first = random.next();
        let keys = (0..keys).map(|number| key(b'a', first.wrapping_add(number)));

        loads::transaction(client.clone(), keyspace.clone(), keys.collect())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latch_wait_excludes_earlier_commands() {
        let times = |waited_for_latches, took| CommandTimes {
            waited_for_latches,
            took,
        };
        assert_eq!(share_of_waits(times(3.0, 4.0), times(4.0, 8.0)), 0.25);
        assert_eq!(share_of_waits(times(3.0, 4.0), times(3.0, 4.0)), 0.0);
    }
}
