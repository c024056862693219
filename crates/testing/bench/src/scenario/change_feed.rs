//! What a watch and a log backup cost, and how far they lag.
//!
//! The writes come from the `client` crate. The other loads count their timestamps up by
//! themselves, and would commit below a resolved timestamp.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use client::{Client, KeySpan, TimeStamp, Watch, WatchEvent, WatchOptions};
use futures::{FutureExt as _, TryStreamExt as _};
use tempfile::TempDir;
use test_cluster::{ServerBuilder, TikvServer};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use super::line::{Line, Target};
use crate::lab::{Lab, Load};
use crate::procfs;
use crate::random::Random;
use crate::sample::Sample;
use crate::target::{BULK_ROW_BYTES, Tikv, Trio, VALUE_BYTES, ctl, key};
use crate::window::{Timing, measure};

const WRITERS: usize = 64;
/// The writers choose among this many keys.
pub(super) const KEYS: u64 = 1_000_000;

const IDLE_REGIONS: u64 = 10_000;
const OLD_BYTES: u64 = 2 << 30;
/// The writes of one minute, at a thousand a second.
const MISSED_WRITES: u64 = 60_000;
const WRITES_PER_TRANSACTION: u64 = 100;

/// The age of a log is sampled for this many windows, which cover several flushes.
const AGE_WINDOWS: u32 = 4;
const AGE_SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

/// A server, and a client with threads of its own.
pub(super) struct Side {
    pub(super) tikv: Tikv,
    pub(super) client: Client,
    pub(super) runtime: Runtime,
}

impl Side {
    pub(super) fn start(lab: &Lab, builder: ServerBuilder) -> anyhow::Result<Side> {
        Side::of(Tikv::start_with_few_keys(lab, builder)?)
    }

    fn of(tikv: Tikv) -> anyhow::Result<Side> {
        let runtime = Runtime::new()?;
        let client = runtime.block_on(Client::connect(&tikv.server.pd_address().to_string()))?;
        Ok(Side {
            tikv,
            client,
            runtime,
        })
    }

    pub(super) fn watch(&self, options: WatchOptions) -> anyhow::Result<Watch> {
        Ok(self
            .runtime
            .block_on(self.client.watch(KeySpan::prefix("s"), options))?)
    }

    /// Returns a closed loop of transactions with one put.
    pub(super) fn writes(&self, name: &str) -> Load<'_> {
        Load::new(format!("transactions of one put, {name}"), |timing| {
            measure(timing, Some(self.tikv.pid()), |workers| {
                for _ in 0..WRITERS {
                    let mut worker = workers.worker();
                    let mut random = Random::fresh();
                    let client = self.client.clone();

                    self.runtime.spawn(async move {
                        while worker.goes_on() {
                            let started = Instant::now();
                            let value = random.bytes(VALUE_BYTES);
                            worker.done(started, put(&client, random.below(KEYS), value).await);
                        }
                    });
                }
                Ok(())
            })
        })
    }

    fn start_log(&self, destination: &TempDir) -> anyhow::Result<()> {
        let destination = destination.path().join("log").display().to_string();
        ctl(
            self.tikv.server.pd_address(),
            &["log", "start", &destination],
        )
        .map(drop)
    }
}

pub(super) async fn put(client: &Client, number: u64, value: Vec<u8>) -> anyhow::Result<u64> {
    let write = async |transaction: &mut client::Transaction| {
        transaction.put(key(b'w', number), value.clone()).await
    };

    client.transact(write).await?;
    Ok(1)
}

/// Passes all events of a watch to `handle`, in a task that ends only with an error.
pub(super) fn follow(
    runtime: &Runtime,
    mut watch: Watch,
    mut handle: impl FnMut(WatchEvent) + Send + 'static,
) -> JoinHandle<client::Result<()>> {
    runtime.spawn(async move {
        while let Some(event) = watch.try_next().await? {
            handle(event);
        }
        Ok(())
    })
}

/// Ends the task of [`follow`], which must still be running.
pub(super) fn stop_following(mut task: JoinHandle<client::Result<()>>) -> anyhow::Result<()> {
    let ended = (&mut task).now_or_never();
    task.abort();

    ensure!(ended.is_none(), "the watch has ended: {ended:?}");
    Ok(())
}

async fn until_position(watch: &mut Watch, ts: TimeStamp) -> anyhow::Result<u64> {
    let mut count = 0;

    while watch.position() < Some(ts) {
        if let Some(WatchEvent::Changes { changes, .. }) = watch.try_next().await? {
            count += changes.len() as u64;
        }
    }
    Ok(count)
}

pub(super) fn cost(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let ours = Side::start(lab, TikvServer::builder())?;
    let plain = Side::start(lab, TikvServer::builder())?;
    let mut compare = |name| {
        let what = format!("server CPU per write {name} ÷ without a subscriber");
        let line = Line::new("feed-cost", what).target(Target::AtMost(1.2));
        let subscribed = ours.writes(name);
        let alone = plain.writes("no subscriber");

        lab.compare(line, &subscribed, &alone, Sample::server_cpu_us_per_op)
    };

    let reader = follow(&ours.runtime, ours.watch(WatchOptions::now())?, drop);
    let watched = compare("with a watch")?;
    stop_following(reader)?;

    // With the default interval, most flushes would fall between the measurements.
    let destination = TempDir::with_prefix("bench-log-")?;
    let setting = "log-backup.max-flush-interval=500ms";
    ctl(ours.tikv.server.pd_address(), &["config", "set", setting])?;
    ours.start_log(&destination)?;
    let logged = compare("with a log backup")?;

    Ok(vec![watched, logged])
}

pub(super) fn idle(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let regions = lab.settings.amount(IDLE_REGIONS);
    let trio = lab.progress.prepare(
        "feed-idle: start three servers, and split their regions",
        || Trio::start(lab, regions as usize),
    )?;

    // The idle periods are the measurement. The first lets earlier work end.
    let percent_of_a_core = || {
        let window = lab.settings.timing.window;
        std::thread::sleep(lab.settings.settle);

        let before: Duration = trio.of_each(procfs::cpu_time)?.iter().sum();
        std::thread::sleep(window);
        let after: Duration = trio.of_each(procfs::cpu_time)?.iter().sum();
        anyhow::Ok((after - before).div_duration_f64(window) * 100.0)
    };
    let before_watch = percent_of_a_core()?;

    let runtime = Runtime::new()?;
    let watch = runtime.block_on(async {
        let client = Client::connect(&trio.pd.to_string()).await?;
        let mut watch = client.watch(KeySpan::from(..), WatchOptions::now()).await?;

        until_position(&mut watch, client.timestamp().await?).await?;
        anyhow::Ok(watch)
    })?;

    let reader = follow(&runtime, watch, drop);
    let with_watch = percent_of_a_core()?;
    stop_following(reader)?;

    // New regions may take longer to fall asleep, which must not count in favour of the watch.
    let without_watch = percent_of_a_core()?.min(before_watch);

    let line = Line::new(
        "feed-idle",
        format!("CPU of all servers for a watch over {regions} idle regions"),
    )
    .value((with_watch - without_watch).max(0.0), "% of a core")
    .target(Target::AtMost(3.0))
    .remark(format!(
        "{with_watch:.1} % with the watch, {without_watch:.1} % without"
    ));
    Ok(vec![line])
}

pub(super) fn resume(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let old_bytes = lab.settings.amount(OLD_BYTES);
    let old_rows = old_bytes / BULK_ROW_BYTES;
    let missed_writes = lab.settings.amount(MISSED_WRITES);

    let load = || {
        let tikv = Tikv::start(lab)?;
        tikv.load_by_transactions(old_rows)?;
        procfs::until_compactions_end(&[tikv.pid()])?;
        tikv.restarted(lab)
    };
    let tikv = lab
        .progress
        .prepare("feed-resume: load the older data", load)?;
    let side = Side::of(tikv)?;
    let client = &side.client;

    // The missed writes are spread over all regions.
    let position = side.runtime.block_on(client.timestamp())?;
    side.runtime.block_on(async {
        let mut random = Random::new(0);

        for _ in 0..missed_writes.div_ceil(WRITES_PER_TRANSACTION) {
            let mut transaction = client.begin().await?;
            for _ in 0..WRITES_PER_TRANSACTION {
                transaction
                    .put(key(b'g', random.below(old_rows)), random.bytes(VALUE_BYTES))
                    .await?;
            }
            transaction.commit().await?;
        }
        client.clone().close().await;
        anyhow::Ok(())
    })?;

    let resume = || {
        let mut watch = side.watch(WatchOptions::after(position))?;
        side.runtime
            .block_on(async { until_position(&mut watch, client.timestamp().await?).await })
    };
    let scan = || {
        side.runtime.block_on(async {
            let snapshot = client.snapshot().await?;
            let pairs = snapshot.scan(KeySpan::prefix("sg"));
            Ok(pairs.try_fold(0, async |count, _| Ok(count + 1)).await?)
        })
    };
    let server_cpu = |read: &dyn Fn() -> anyhow::Result<u64>, rows_min: u64| {
        let before = procfs::cpu_time(side.tikv.pid())?;
        let rows = read()?;

        ensure!(rows >= rows_min, "only {rows} rows were read");
        procfs::cpu_time_since(side.tikv.pid(), before)
    };

    let what = format!(
        "server CPU to resume {missed_writes} writes behind on {} MiB ÷ a scan",
        old_bytes >> 20
    );
    let line = Line::new("feed-resume", what).target(Target::AtMost(0.1));
    let ratio = lab.repeat(line.target, |_, _| {
        // A transaction may have picked a key twice.
        let resumed = server_cpu(&resume, missed_writes / 2)?;
        Ok(resumed.div_duration_f64(server_cpu(&scan, old_rows)?))
    })?;
    Ok(vec![line.estimate(ratio, "")])
}

pub(super) fn log_age(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let side = Side::start(lab, TikvServer::builder())?;
    let destination = TempDir::with_prefix("bench-log-")?;
    side.start_log(&destination)?;

    let timing = Timing {
        warmup: Duration::ZERO,
        window: lab.settings.timing.window * AGE_WINDOWS,
    };
    let end = Instant::now() + timing.window;
    let pd = side.tikv.server.pd_address();
    let client = side.client.clone();

    let sampler = std::thread::spawn(move || {
        let mut age_max = Duration::ZERO;
        while Instant::now() < end {
            let restorable = restorable_until(pd)?;
            let now = futures::executor::block_on(client.timestamp())?;

            age_max = age_max.max(Duration::from_millis(
                now.physical() - restorable.physical(),
            ));
            std::thread::sleep(AGE_SAMPLE_INTERVAL);
        }
        anyhow::Ok(age_max)
    });

    let writes = (side.writes("with a log backup").run)(timing);
    let age_max = sampler.join().ok().context("the sampler has panicked")??;
    let rate = writes?.clean()?.ops_per_second();

    let line = Line::new(
        "log-age",
        "greatest age of the latest restorable time, at full load",
    )
    .value(age_max.as_secs_f64(), "s")
    .target(Target::AtMost(15.0))
    .remark(format!("{rate:.0} writes/s"));
    Ok(vec![line])
}

/// Returns the end of the window that the objects in the log's storage offer.
fn restorable_until(pd: SocketAddr) -> anyhow::Result<TimeStamp> {
    let output = ctl(pd, &["--json", "log", "status"])?;

    let status: serde_json::Value = serde_json::from_str(&output)?;
    let end = status["windows"][0]["to"]
        .as_str()
        .context("the log has no window")?;
    Ok(TimeStamp::new(end.parse()?))
}
