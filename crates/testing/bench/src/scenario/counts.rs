//! The instructions, clock reads and allocations of one request, counted under callgrind.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use integration_tests::binaries;

use super::line::Line;
use super::loads;
use super::rivals;
use crate::lab::{Lab, Load};
use crate::load::Batched;
use crate::target::{Callgrind, Executed, Tikv};
use crate::window::Timing;

const SCENARIO: &str = "counts";

type Workload = fn(&Rc<Tikv>) -> Load<'static>;

/// With one request in flight, no timing decides how many share a message or a Raft round.
const WORKLOADS: [(&str, Workload); 3] = [
    ("KvGet", |tikv| loads::batched(tikv, 1, Batched::KvGet)),
    ("RawPut", |tikv| loads::batched(tikv, 1, Batched::RawPut)),
    ("prewrite and commit", |tikv| loads::txn(tikv, 1)),
];

type Counter = fn(&Executed) -> u64;

const COUNTERS: [(&str, Counter); 3] = [
    ("instructions", |executed| executed.instructions),
    ("clock reads", |executed| executed.clock_reads),
    ("allocations", |executed| executed.allocations),
];

pub(super) fn counts(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    if !Callgrind::is_installed() {
        let line = Line::new(SCENARIO, "instructions per request");
        return Ok(vec![line.remark("valgrind is not installed")]);
    }

    let ours = per_request(lab, &binaries::tikv_server()?)?;
    let released = match rivals::program("TIKV_RELEASED_SERVER") {
        Ok(program) => per_request(lab, &program)?,
        Err(_) => Vec::new(),
    };

    let mut released_counts = released.into_iter().map(|(_, count)| count);
    let mut lines = Vec::new();
    for (what, count) in ours {
        let line = Line::new(SCENARIO, what).value(count, "");

        lines.push(match released_counts.next() {
            Some(released) => line.remark(format!("the last release: {released:.1}")),
            None => line,
        });
    }
    Ok(lines)
}

/// Returns the name and the value of each count.
fn per_request(lab: &Lab, program: &Path) -> anyhow::Result<Vec<(String, f64)>> {
    let (callgrind, tikv) = lab.progress.during(
        &format!("counts: start {} under callgrind", program.display()),
        || Callgrind::start(&lab.tokio, &lab.env, program),
        |_| "ready".to_owned(),
    )?;
    let tikv = Rc::new(tikv);

    // The counters would include a warm-up within the run, so it is a run of its own.
    let timing = Timing {
        warmup: Duration::ZERO,
        window: lab.settings.timing.window,
    };

    // The server's timers run during the requests too. This idle period measures their share.
    let ((), idle) = callgrind.count(|| {
        std::thread::sleep(timing.window);
        Ok(())
    })?;

    let mut counts = Vec::new();
    for (request, workload) in WORKLOADS {
        let load = workload(&tikv);
        let run = || (load.run)(timing)?.clean();
        run()?;

        let (sample, executed) = callgrind.count(run)?;
        let idle_periods = sample.seconds / timing.window.as_secs_f64();

        for (counter_name, counter) in COUNTERS {
            let for_timers = counter(&idle) as f64 * idle_periods;
            let mean = (counter(&executed) as f64 - for_timers) / sample.ops as f64;

            counts.push((format!("{counter_name} per {request}"), mean));
        }
    }
    Ok(counts)
}
