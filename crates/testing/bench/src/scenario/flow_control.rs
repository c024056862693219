//! A write flood against RocksDB with slow compactions, with flow control and without it.
//!
//! The storage runs in this process, because only there can a compaction filter slow the
//! compactions down.

use std::sync::Arc;
use std::time::Instant;

use storage::FlowControlConfig;

use super::line::{Line, Target};
use crate::lab::{Lab, Load};
use crate::load;
use crate::random::Random;
use crate::sample::Sample;
use crate::target::SlowCompactionStore;

const SCENARIO: &str = "flow-control";
const WRITERS: usize = 16;
const VALUE_BYTES: usize = 16 << 10;

/// The result of a flood.
struct Flood {
    sample: Sample,
    /// The fraction of the time for which RocksDB has stalled writes.
    stall_share: f64,
}

pub(super) fn flow_control(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let disabled = FlowControlConfig {
        enable: false,
        ..FlowControlConfig::default()
    };
    let uncontrolled = flood(lab, "without flow control", disabled)?;
    let controlled = flood(lab, "with flow control", FlowControlConfig::default())?;

    let stall_ratio = controlled.stall_share / uncontrolled.stall_share.max(f64::EPSILON);
    let throughput_ratio =
        controlled.sample.ops_per_second() / uncontrolled.sample.ops_per_second();

    Ok(vec![
        Line::new(SCENARIO, "write stall time of a flood without flow control")
            .value(uncontrolled.stall_share * 100.0, "%")
            .target(Target::AtLeast(5.0))
            .remark("with less, the flood is too weak for the comparisons"),
        Line::new(SCENARIO, "write stall time with flow control ÷ without")
            .value(stall_ratio, "")
            .target(Target::AtMost(0.25)),
        Line::new(SCENARIO, "p99 write latency of a flood with flow control")
            .value(controlled.sample.latency_us.p99 / 1e6, "s")
            .target(Target::AtMost(2.0)),
        Line::new(SCENARIO, "write throughput with flow control ÷ without")
            .value(throughput_ratio, "")
            .target(Target::AtLeast(1.0 / 3.0))
            .remark("without flow control, part of the data only reaches level 0"),
    ])
}

/// Writes to a new store as fast as it admits.
fn flood(lab: &mut Lab, name: &str, config: FlowControlConfig) -> anyhow::Result<Flood> {
    let store = Arc::new(SlowCompactionStore::open(config)?);

    let puts = Load::new(format!("RawPut {name}, {WRITERS} in flight"), |timing| {
        let store = store.clone();
        let put = move |_writer, random: &mut Random| {
            // Random keys make the files of level 0 overlap, so each one has to be compacted.
            store.put(random.bytes(16), vec![b'v'; VALUE_BYTES])?;
            Ok(1)
        };
        load::threads(WRITERS, timing, put)
    });

    let started = Instant::now();
    let sample = lab.once(SCENARIO, &puts, "once")?;
    let stall_share = store.stall_time().div_duration_f64(started.elapsed());

    Ok(Flood {
        sample,
        stall_share,
    })
}
