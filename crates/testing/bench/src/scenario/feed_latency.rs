//! The time from a commit to its delivery by a watch.
//!
//! A client cannot see the instant of a commit. It lies between the start of the write and its
//! acknowledgement, and only the trip of the response separates it from the latter. So the goals
//! count from the acknowledgement. Further lines count from the start, and include the timestamps,
//! the prewrite and the sync of the Raft log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use client::{TimeStamp, WatchEvent, WatchOptions};
use parking_lot::Mutex;
use test_cluster::TikvServer;

use super::change_feed::{KEYS, Side, follow, put, stop_following};
use super::failover::quantile;
use super::line::{Line, Target};
use crate::lab::Lab;
use crate::load::open_loop;
use crate::random::Random;
use crate::target::VALUE_BYTES;
use crate::window::Timing;

const SCENARIO: &str = "feed-latency";
const WRITES_PER_WINDOW_MIN: f64 = 2.0;

/// The times of one write.
#[derive(Clone, Copy)]
struct Write {
    started: Instant,
    acknowledged: Option<Instant>,
    delivered: Option<Instant>,
}

/// The writes of a run by their number, with which their values begin.
type Writes = Arc<Mutex<BTreeMap<u64, Write>>>;

/// The delays of the writes in a window.
#[derive(Default)]
struct Delays {
    commit_to_delivery: Vec<Duration>,
    start_to_delivery: Vec<Duration>,
    start_to_commit: Vec<Duration>,
}

pub(super) fn latency(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let side = Side::start(lab, TikvServer::builder())?;
    let reader = follow(&side.runtime, side.watch(WatchOptions::now())?, drop);
    let capacity = lab
        .once(SCENARIO, &side.writes("with a watch"), "capacity")?
        .ops_per_second();
    stop_following(reader)?;

    // On a busy machine, half the capacity may be less than one write in a smoke test's window.
    let timing = lab.settings.timing;
    let rate_min = WRITES_PER_WINDOW_MIN / timing.window.as_secs_f64();
    let rate = (capacity / 2.0).max(rate_min);

    let mut lines = Vec::new();
    for (name, options, goal_ms) in [
        ("an early", WatchOptions::now().early(), 20.0),
        ("an ordered", WatchOptions::now(), 300.0),
    ] {
        let delays = delays_of(&side, options, rate, timing)?;

        let what = format!("p99 from a commit to its delivery by {name} watch, at half load");
        let from_commit = Line::new(SCENARIO, what)
            .value(p99_ms(delays.commit_to_delivery)?, "ms")
            .target(Target::AtMost(goal_ms))
            .remark(format!("{rate:.0} writes/s"));

        let what = format!("p99 from the start of a write to its delivery by {name} watch");
        let write_ms = p99_ms(delays.start_to_commit)?;
        let from_start = Line::new(SCENARIO, what)
            .value(p99_ms(delays.start_to_delivery)?, "ms")
            .remark(format!("the write alone has a p99 of {write_ms:.1} ms"));

        lines.extend([from_commit, from_start]);
    }
    Ok(lines)
}

fn p99_ms(delays: Vec<Duration>) -> anyhow::Result<f64> {
    let p99 = quantile(delays, 0.99).context("no write has started in the window")?;

    Ok(p99.as_secs_f64() * 1e3)
}

/// Writes at a fixed rate beside a watch. It fails unless each write is delivered.
fn delays_of(
    side: &Side,
    options: WatchOptions,
    rate: f64,
    timing: Timing,
) -> anyhow::Result<Delays> {
    let writes = Writes::default();
    let (resolved_sender, mut resolved) = tokio::sync::watch::channel(TimeStamp::zero());

    let delivered_writes = writes.clone();
    let reader = follow(&side.runtime, side.watch(options)?, move |event| {
        if let WatchEvent::Resolved { ts, .. } = event {
            resolved_sender.send_replace(ts);
        }
        note_deliveries(&event, &delivered_writes);
    });

    let window_start = Instant::now() + timing.warmup;
    write_at_rate(side, rate, timing, &writes)?;

    // The slowest deliveries must count too.
    let last_commit_ts = side.runtime.block_on(side.client.timestamp())?;
    side.runtime
        .block_on(resolved.wait_for(|ts| *ts >= last_commit_ts))
        .context("the watch has ended")?;
    stop_following(reader)?;

    let mut delays = Delays::default();
    let writes = writes.lock();
    for write in writes
        .values()
        .filter(|write| write.started >= window_start)
    {
        let acknowledged = write.acknowledged.context("a write has not ended")?;
        let delivered = write.delivered.context("the watch has missed a write")?;

        // A delivery may overtake the acknowledgement.
        let after_commit = delivered.saturating_duration_since(acknowledged);
        delays.commit_to_delivery.push(after_commit);
        delays.start_to_delivery.push(delivered - write.started);
        delays.start_to_commit.push(acknowledged - write.started);
    }
    Ok(delays)
}

fn note_deliveries(event: &WatchEvent, writes: &Writes) {
    let WatchEvent::Changes { changes, .. } = event else {
        return;
    };

    let now = Instant::now();
    let numbers = changes
        .iter()
        .filter_map(|change| change.value.as_ref()?.first_chunk());

    let mut writes = writes.lock();
    for number in numbers {
        if let Some(write) = writes.get_mut(&u64::from_be_bytes(*number)) {
            write.delivered.get_or_insert(now);
        }
    }
}

fn write_at_rate(side: &Side, rate: f64, timing: Timing, writes: &Writes) -> anyhow::Result<()> {
    let write = |number: usize, random: &mut Random| {
        let number = number as u64;
        let key_number = random.below(KEYS);
        let mut value = number.to_be_bytes().to_vec();
        value.resize(VALUE_BYTES, 0);

        let times = Write {
            started: Instant::now(),
            acknowledged: None,
            delivered: None,
        };
        writes.lock().insert(number, times);

        let client = side.client.clone();
        let writes = writes.clone();
        let task = side.runtime.spawn(async move {
            let count = put(&client, key_number, value).await?;

            let now = Instant::now();
            let mut writes = writes.lock();
            let write = writes.get_mut(&number).expect("it was inserted above");
            write.acknowledged = Some(now);
            anyhow::Ok(count)
        });
        async move { task.await? }
    };

    let outcome = open_loop(&side.tikv.connections, rate, timing, write)?;
    outcome.clean().map(drop)
}
