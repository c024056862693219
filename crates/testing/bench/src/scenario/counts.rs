//! What one request costs in counts that do not depend on the speed of the machine.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use test_cluster::{TikvServer, binaries};

use super::line::Line;
use super::loads;
use super::rivals;
use crate::lab::{Lab, Load};
use crate::load::Batched;
use crate::procfs::Counts;
use crate::target::{Callgrind, Executed, Tikv, can_count_system_calls, count_system_calls};
use crate::window::Timing;

const SCENARIO: &str = "counts";

type Workload = fn(&Rc<Tikv>) -> Load<'static>;

/// With one request in flight, no timing decides how many share a message or a Raft round.
const WORKLOADS: [(&str, Workload); 4] = [
    ("KvGet", |tikv| loads::batched(tikv, 1, Batched::KvGet)),
    ("KvScan", |tikv| loads::kv_scan(tikv, 1)),
    ("RawPut", |tikv| loads::batched(tikv, 1, Batched::RawPut)),
    ("prewrite and commit", |tikv| loads::txn(tikv, 1)),
];

type Counter = fn(&Executed) -> u64;

const COUNTERS: [(&str, Counter); 3] = [
    ("instructions", |executed| executed.instructions),
    ("clock reads", |executed| executed.clock_reads),
    ("allocations", |executed| executed.allocations),
];

/// Returns the name and the value of some counts for a server program.
type Measure = fn(&Lab, &Path) -> anyhow::Result<Vec<(String, f64)>>;

pub(super) fn counts(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let missing = |what, reason| vec![Line::new(SCENARIO, what).remark(reason)];

    let in_user_space = match Callgrind::is_installed() {
        true => lines_of(lab, in_user_space)?,
        false => missing("instructions per request", "valgrind is not installed"),
    };
    let in_kernel = match can_count_system_calls() {
        true => lines_of(lab, in_kernel)?,
        false => missing(
            "system calls per request",
            "perf is not installed, or may not trace",
        ),
    };

    Ok([in_user_space, in_kernel].concat())
}

fn lines_of(lab: &Lab, measure: Measure) -> anyhow::Result<Vec<Line>> {
    let ours = measure(lab, &binaries::tikv_server()?)?;
    let released = match rivals::program("TIKV_RELEASED_SERVER") {
        Ok(program) => measure(lab, &program)?,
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

/// The counters would include a warm-up within the run, so it is a run of its own.
fn without_warmup(lab: &Lab) -> Timing {
    Timing {
        warmup: Duration::ZERO,
        window: lab.settings.timing.window,
    }
}

/// These come from a server outside Valgrind, which runs one thread at a time.
fn in_kernel(lab: &Lab, program: &Path) -> anyhow::Result<Vec<(String, f64)>> {
    let builder = TikvServer::builder().installed(program.to_owned());
    let tikv = Rc::new(Tikv::start_with_few_keys(lab, builder)?);
    let pid = tikv.pid();

    let mut counts = Vec::new();
    for (request, workload) in WORKLOADS {
        let load = workload(&tikv);
        let run = || (load.run)(without_warmup(lab))?.clean();
        run()?;

        let before = Counts::of(&[pid])?;
        let (sample, system_calls) = count_system_calls(pid, run)?;
        let switches = Counts::of(&[pid])?.since(before).context_switches;

        for (name, count) in [
            ("system calls", system_calls),
            ("context switches", switches),
        ] {
            counts.push((
                format!("{name} per {request}"),
                count as f64 / sample.ops as f64,
            ));
        }
    }
    Ok(counts)
}

fn in_user_space(lab: &Lab, program: &Path) -> anyhow::Result<Vec<(String, f64)>> {
    let (callgrind, tikv) = lab.progress.prepare(
        &format!("counts: start {} under callgrind", program.display()),
        || Callgrind::start(lab, program),
    )?;
    let tikv = Rc::new(tikv);
    let timing = without_warmup(lab);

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
