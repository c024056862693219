//! The combined test: every way to change data, at once and on the same ranges, under faults and
//! against one model.
//!
//! One seed runs in five steps:
//!
//! 1. `profile` picks the operations, the faults and the settings, and a cluster starts.
//! 2. The clients of `operations` run, and write what the cluster acknowledges into a `history`.
//!    Faults are injected meanwhile, or `runbooks` are drilled. `probe`, `usage` and `at_rest`
//!    watch the servers.
//! 3. The faults end. Within two minutes every operation must complete, `status` must say
//!    `healthy`, and every replica must serve reads.
//! 4. All stores compact, collect garbage and restart. Each replica is read again.
//! 5. The `model` judges every read of the run.

mod at_rest;
mod client;
mod damage;
mod history;
mod layout;
mod maintenance;
mod model;
mod operations;
mod overlaps;
mod pd;
mod pd_move;
mod probe;
mod profile;
mod report;
mod rpc;
mod runbooks;
mod tenants;
mod usage;
mod world;
mod writers;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use futures::future::{join, try_join_all};
use futures::{StreamExt as _, stream};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use test_cluster::binaries;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, timeout};

use crate::cluster::{Cluster, Rig};
use crate::faults::FaultInjector;
use crate::polling::pause;
use crate::{POLL_INTERVAL, in_temporary_directory};
use at_rest::AtRest;
use damage::DamageInjector;
use layout::Layout;
use operations::{Operation, careless, compaction, regions};
use profile::{GcWorker, Profile};
pub use report::CombinedReport;
use report::SeedReport;
use runbooks::Runbook;
use tenants::Tenants;
use usage::Usage;
use world::World;

/// The time that the cluster has to become healthy, and to finish each step at the end.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);
const HEALTH_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the operations that degrade a cluster go on during a wait for health. On a slow
/// machine one of them is always in flight, so `status` would never find the cluster healthy.
const DEGRADING_PERIOD: Duration = Duration::from_secs(15);
/// The number of splits before the clients start.
const FIRST_SPLITS: usize = 10;
/// The time that the clients have to write data before the first fault or maintenance.
const WARM_UP: Duration = Duration::from_secs(3);
/// Long enough that the cluster is available most of the time, and the operations meet each other.
const FAULT_PAUSE_MS: Range<u64> = 1_000..14_000;
/// The same in a campaign of power losses only. It gives about ten of them in a minute.
const POWER_LOSS_PAUSE_MS: Range<u64> = 1_000..7_000;
/// Faults are injected for at least this long, also after a slow upgrade or recovery.
const FAULT_TIME_MIN: Duration = Duration::from_secs(10);

/// The parameters of a campaign of the combined test.
#[derive(Clone, Debug)]
pub struct CombinedPlan {
    /// Each seed runs on a new cluster. It selects what runs, but not the thread schedule.
    pub seeds: Range<u64>,
    /// How long the clients of one seed run.
    pub length: Duration,
    /// How many seeds run at the same time.
    pub jobs: usize,
    /// The `tikv-server` from which an upgrade starts. Without one it is a rolling restart.
    pub released_server: Option<PathBuf>,
    /// Whether every seed has frequent power losses instead of the faults that it would pick.
    pub has_only_power_losses: bool,
    /// Whether every seed has encryption at rest, and not only the odd ones.
    pub is_always_encrypted: bool,
    /// Whether every seed drills a runbook instead of injecting faults. It ignores `length`.
    pub drills_runbooks: bool,
}

impl CombinedPlan {
    /// So many consecutive seeds drill every runbook.
    pub const RUNBOOK_SEEDS: u64 = Runbook::ALL.len() as u64;

    /// Returns a plan that runs one seed at a time, and upgrades from the program that the
    /// environment variable `TIKV_RELEASED_SERVER` names.
    pub fn new(seeds: Range<u64>, length: Duration) -> CombinedPlan {
        CombinedPlan {
            seeds,
            length,
            jobs: 1,
            released_server: std::env::var_os("TIKV_RELEASED_SERVER").map(PathBuf::from),
            has_only_power_losses: false,
            is_always_encrypted: false,
            drills_runbooks: false,
        }
    }
}

/// Runs every seed of the plan, also after one has failed. `log` receives one line per event. A
/// seed that fails keeps its servers' logs and data.
pub async fn run_combined(plan: &CombinedPlan, log: fn(&str)) -> CombinedReport {
    if plan.released_server.is_none() {
        log("TIKV_RELEASED_SERVER is not set: an upgrade restarts the same program");
    }

    let run_on_a_thread = |seed| {
        let plan = plan.clone();
        let thread = Thread::spawn(async move || {
            let log = |line: &str| log(&format!("seed {seed:<4}{line}"));
            in_temporary_directory(&log, async |home| {
                run_seed(home.path(), &plan, seed, &log).await
            })
            .await
        });
        async move { (seed, thread.join().await.and_then(|result| result)) }
    };
    let mut results = stream::iter(plan.seeds.clone())
        .map(run_on_a_thread)
        .buffer_unordered(plan.jobs);

    let mut report = CombinedReport::default();
    while let Some((seed, result)) = results.next().await {
        match result {
            Ok(seed_report) => report.add(seed_report),
            Err(violation) => {
                log(&format!("seed {seed} FAILED: {violation:#}"));
                report.failures.insert(seed, format!("{violation:#}"));
            }
        }
    }
    report
}

/// Runs a future on a thread of its own, so that it may block without delaying others. Dropping the
/// thread cancels the future.
struct Thread<T> {
    handle: JoinHandle<Option<T>>,
    _cancel: oneshot::Sender<()>,
}

impl<T: Send + 'static> Thread<T> {
    fn spawn(work: impl AsyncFnOnce() -> T + Send + 'static) -> Thread<T> {
        let (cancel, cancelled) = oneshot::channel();
        let handle = spawn_blocking(move || {
            Handle::current().block_on(async {
                tokio::select! {
                    result = work() => Some(result),
                    _ = cancelled => None,
                }
            })
        });
        Thread {
            handle,
            _cancel: cancel,
        }
    }

    async fn join(self) -> anyhow::Result<T> {
        self.handle.await?.context("the thread was cancelled")
    }
}

/// The state of one seed.
struct Run<'a> {
    cluster: Cluster,
    world: Arc<World>,
    faults: FaultInjector,
    damages: DamageInjector,
    usage: Usage,
    rng: StdRng,
    log: &'a dyn Fn(&str),
}

async fn run_seed(
    home: &Path,
    plan: &CombinedPlan,
    seed: u64,
    log: &dyn Fn(&str),
) -> anyhow::Result<SeedReport> {
    let mut run = Run::start(home, plan, seed, log).await?;
    let clients = run.start_clients()?;

    let result = run.drive(plan.length, clients).await;
    let catch_up = result.map_err(|violation| run.explain(violation))?;

    let world = &run.world;
    run.log(&world.at_rest.conclude()?);

    let precision = model::check(&world.history.lock())?;
    let marks = world.history.lock().reads_from(operations::WATCH_SOURCE);
    let restored_tables = world.history.lock().reads_from(operations::LOG_SOURCE);
    let http_reads = world.history.lock().reads_from(operations::HTTP_SOURCE);
    let grouped_writes = world.history.lock().shared_commits(Operation::Http);
    let expiring_puts = world.history.lock().expiring_puts();
    run.log(&format!(
        "passed: {} values agree with the model, with {marks} marks of watches, {restored_tables} \
         tables from logs, and over HTTP {http_reads} reads, {grouped_writes} grouped writes and \
         {expiring_puts} with a TTL",
        precision.checked,
    ));
    Ok(SeedReport {
        activities: std::mem::take(&mut *world.activities.lock()),
        served: world.client.served(),
        faults: run.faults.counts.clone(),
        damages: run.damages.counts.clone(),
        precision,
        catch_up,
        length: world.now(),
    })
}

impl<'a> Run<'a> {
    async fn start(
        home: &Path,
        plan: &CombinedPlan,
        seed: u64,
        log: &'a dyn Fn(&str),
    ) -> anyhow::Result<Run<'a>> {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut profile = Profile::pick(seed, &mut rng);
        profile.is_encrypted |= plan.is_always_encrypted;
        if plan.has_only_power_losses {
            profile = profile.with_only_power_losses();
        }
        if plan.drills_runbooks {
            profile = profile.with_drills_of(Runbook::of_seed(seed));
        }
        profile.to_string().lines().for_each(log);

        let released_server = plan.released_server.as_ref();
        let released_server = released_server.filter(|_| profile.has(Operation::Upgrade));
        let program = match released_server {
            Some(released) => released.clone(),
            None => binaries::tikv_server()?,
        };

        let tenants = match profile.has_roles {
            true => Tenants::with_certificates(&home.join("certs"))?,
            false => Tenants::default(),
        };

        let mut config = profile.config() + &tenants.config();
        let at_rest = AtRest::new(home, config.clone())?;
        if profile.is_encrypted && !profile.has(Operation::Upgrade) {
            config = at_rest.config(0);
            at_rest.seal();
        }

        let mut cluster = Cluster::with_config(home, config, program)?;
        cluster.admin = tenants.admin.clone();
        cluster.has_api = profile.has(Operation::Http);
        cluster.tracks_unsynced = profile
            .faults
            .iter()
            .any(|fault| fault.loses_unsynced_writes());
        cluster.has_own_clocks = profile.faults.iter().any(|fault| fault.needs_own_clocks());
        let rig = match profile.faults.iter().any(|fault| fault.needs_proxies()) {
            true => Rig::NetworkAndDisk,
            false => Rig::Disk,
        };
        cluster.grow_to(profile.servers, rig).await?;
        if cluster.servers.iter().any(|server| server.disk.is_none()) {
            log("this user may not mount file systems: disk faults are skipped");
            test_tools::skip::skip(test_tools::skip::Missing::Mount);
        }

        cluster.check_no_link_fallback().await?;

        let layout = Layout::new(profile.api, &mut rng);
        if profile.has_roles {
            tenants::enforce_roles(&cluster, &layout)?;
        }

        let mut run = Run {
            faults: FaultInjector::of_kinds(rng.random(), profile.faulty_max, &profile.faults),
            damages: DamageInjector::new(rng.random(), profile.victim, &profile.damages),
            world: Arc::new(World::new(
                profile,
                layout,
                tenants,
                &cluster,
                home.join("backups"),
                at_rest,
            )),
            cluster,
            usage: Usage::default(),
            rng,
            log,
        };

        run.faults.pause_ms = match plan.has_only_power_losses {
            true => POWER_LOSS_PAUSE_MS,
            false => FAULT_PAUSE_MS,
        };

        let world = Arc::clone(&run.world);
        run.within_timeout("the first GC barrier", compaction::hold_gc(&world))
            .await?;
        for _ in 0..FIRST_SPLITS {
            regions::split(&world, &mut run.rng).await;
            world.client.back_off().await;
        }
        world.activities.lock().clear();
        Ok(run)
    }

    fn log(&self, event: &str) {
        (self.log)(&format!(
            "{:>6.1} s  {event}",
            self.world.now().as_secs_f64()
        ));
    }

    fn start_clients(&mut self) -> anyhow::Result<Thread<()>> {
        let world = Arc::clone(&self.world);
        let rng = StdRng::seed_from_u64(self.rng.random());
        let status = self.cluster.ctl_command(&["status"])?;

        let watch_files = AtRest::watcher(&self.cluster.servers);
        let watched_world = Arc::clone(&self.world);
        let search = Thread::spawn(async move || watch_files(&watched_world).await);

        Ok(Thread::spawn(async move || {
            let clients = operations::run_clients(&world, rng);
            join(clients, probe::watch_status(&world, status)).await;

            if let Err(error) = search.join().await {
                world.report_violation(format!("the search of the files: {error:#}"));
            }
        }))
    }

    /// Runs steps 2 to 4. Returns the time that the replicas took to catch up.
    async fn drive(&mut self, length: Duration, clients: Thread<()>) -> anyhow::Result<Duration> {
        let began = Instant::now();
        self.within_timeout("the warm-up", pause(WARM_UP)).await?;

        match self.world.profile.runbook {
            Some(runbook) => self.drill(runbook).await?,
            None => self.maintain_and_inject_faults(began, length).await?,
        }

        let healed = Instant::now();
        self.world.stop();
        self.within_timeout("the last operations", clients.join())
            .await??;
        self.until_all_replicas_are_read(healed).await?;
        let catch_up = healed.elapsed();
        self.log("all replicas have caught up");

        self.collect_and_restart().await?;
        Ok(catch_up)
    }

    /// Runs the `maintenance` that the seed has, between its faults.
    async fn maintain_and_inject_faults(
        &mut self,
        began: Instant,
        length: Duration,
    ) -> anyhow::Result<()> {
        // No fault precedes the upgrade, because a defect of the last release could not be fixed.
        let mut recovery_time = None;
        let mut recovery_step = None;
        if self.world.profile.has(Operation::Recovery) {
            match self.world.profile.has(Operation::Upgrade) {
                true => recovery_step = Some(self.rng.random_range(1..self.cluster.servers.len())),
                false => recovery_time = Some(began + length.mul_f64(self.rng.random()) / 2),
            }
        }
        if self.world.profile.has(Operation::Upgrade) {
            self.upgrade(recovery_step).await?;
        }
        if self.world.profile.returns_to_copies {
            self.return_to_copies().await?;
        }
        if self.world.profile.has(Operation::PdMove) {
            self.move_pd().await?;
        }
        if let Some(recovery_time) = recovery_time {
            self.inject_faults_until(recovery_time).await?;
            self.recover().await?;
        }
        self.inject_faults_until((began + length).max(Instant::now() + FAULT_TIME_MIN))
            .await
    }

    /// Injects faults for a time, and then ends all of them.
    async fn inject_faults_until(&mut self, end: Instant) -> anyhow::Result<()> {
        while Instant::now() < end {
            pause(POLL_INTERVAL).await;
            if let Err(violation) = self.tick().await {
                self.replace_victim_or(violation).await?;
            }
        }

        if let Some(event) = self.damages.heal(&mut self.cluster, &mut self.faults)? {
            self.log(&event);
        }
        while !self.check_healed().await? {
            pause(POLL_INTERVAL).await;
        }
        self.log("all faults have ended");
        Ok(())
    }

    async fn tick(&mut self) -> anyhow::Result<()> {
        for event in self.faults.tick(&mut self.cluster).await? {
            self.log(&event);
        }
        if let Some(event) = self
            .damages
            .tick(&mut self.cluster, &mut self.faults, &self.world.at_rest)
            .await?
        {
            self.log(&event);
        }
        self.check_world()
    }

    fn check_world(&mut self) -> anyhow::Result<()> {
        if let Some(violation) = self.world.violation() {
            bail!(violation);
        }
        self.usage.sample(&mut self.cluster, &self.world)
    }

    /// Ends the faults and checks the cluster. Returns whether no fault is left. A server whose
    /// disk was full, or has a flipped bit, may exit only now.
    async fn check_healed(&mut self) -> anyhow::Result<bool> {
        self.check_world()?;
        match self.faults.heal(&mut self.cluster) {
            Ok(is_healed) => Ok(is_healed),
            Err(violation) => self.replace_victim_or(violation).await.map(|()| true),
        }
    }

    /// Waits for `work` in a cluster without faults, and keeps checking that cluster.
    async fn within_timeout<T>(
        &mut self,
        name: &str,
        work: impl Future<Output = T>,
    ) -> anyhow::Result<T> {
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        let mut work = std::pin::pin!(work);
        loop {
            if let Ok(result) = timeout(POLL_INTERVAL, &mut work).await {
                return Ok(result);
            }
            self.check_healed().await?;
            ensure!(Instant::now() < deadline, "{name} did not complete in time");
        }
    }

    async fn until_healthy(&mut self) -> anyhow::Result<()> {
        let began = Instant::now();

        // The clients start one log after another, and on a slow machine a base takes minutes.
        let expected: &[&str] = if self.world.is_stopping() {
            &[]
        } else {
            &["log_backup_needs_base"]
        };

        while let Some(problem) = self
            .cluster
            .problem_beside(expected, self.cluster.servers.len())?
        {
            self.check_healed().await?;
            ensure!(
                began.elapsed() < CATCH_UP_TIMEOUT,
                "the cluster is not healthy: {problem}"
            );

            if began.elapsed() >= DEGRADING_PERIOD {
                self.world.pause_degrading_operations();
            }
            pause(HEALTH_POLL_INTERVAL).await;
        }

        self.world.resume_degrading_operations();
        Ok(())
    }

    /// Waits until the cluster is healthy and one round of reads has reached every replica.
    async fn until_all_replicas_are_read(&mut self, healed: Instant) -> anyhow::Result<()> {
        let world = Arc::clone(&self.world);
        loop {
            self.until_healthy().await?;
            let unread = self
                .within_timeout("the reads", probe::read_all_replicas(&world))
                .await?;

            let is_in_time = healed.elapsed() < CATCH_UP_TIMEOUT;
            match unread.first() {
                None if is_in_time => return Ok(()),
                None => bail!("the replicas took {:?} to catch up", healed.elapsed()),
                Some(replica) => ensure!(is_in_time, "{}", replica.description),
            }
            pause(HEALTH_POLL_INTERVAL).await;
        }
    }

    /// Runs step 4, which makes visible what GC, compactions or a restart would lose later.
    async fn collect_and_restart(&mut self) -> anyhow::Result<()> {
        let world = Arc::clone(&self.world);

        if world.profile.has(Operation::CarelessTenant) {
            let deletion = careless::delete_keys(&world);
            self.within_timeout("the deletion of the careless tenant's keys", deletion)
                .await??;
        }

        if Operation::Gc.is_possible_with(world.profile.api) {
            let gc = compaction::advance_safe_point(&world, GcWorker::Client);
            self.within_timeout("GC", gc).await?;
        }
        self.compact_all().await?;
        self.until_space_is_reclaimed().await?;
        self.log("the space of old data is reclaimed");

        for number in 0..self.cluster.servers.len() {
            self.cluster.servers[number].process().kill()?;
            self.cluster.restart(number)?;
        }
        self.until_all_replicas_are_read(Instant::now()).await?;

        self.cluster.check_no_panics()?;
        self.check_world()
    }

    /// Compacts every store. That fails on one with a flipped bit until the cluster has healed it.
    async fn compact_all(&mut self) -> anyhow::Result<()> {
        let world = Arc::clone(&self.world);
        let compact_all = async {
            let compact = |store_id| compaction::compact(&world, store_id);
            while try_join_all(world.client.stores().into_keys().map(compact))
                .await
                .is_err()
            {
                pause(HEALTH_POLL_INTERVAL).await;
                world.client.refresh().await;
            }
        };
        self.within_timeout("the compaction", compact_all).await
    }

    async fn until_space_is_reclaimed(&mut self) -> anyhow::Result<()> {
        for server in &self.cluster.servers {
            let settings = br#"{"gc.max-write-bytes-per-sec": "0KiB", "gc.batch-keys": 512}"#;
            let response = self.cluster.admin.request(
                server.status,
                "POST",
                "/config?persist=false",
                &[],
                settings,
            );
            ensure!(
                response.await?.status == 200,
                "failed to lift the limits of GC"
            );
        }

        let live_bytes = self.world.history.lock().live_bytes();
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        loop {
            let excess_of = |server| usage::excess(server, &self.world.profile, live_bytes);
            let Some(excess) = self.cluster.servers.iter().find_map(excess_of) else {
                return Ok(());
            };
            self.log(&excess);
            ensure!(Instant::now() < deadline, excess);

            pause(4 * HEALTH_POLL_INTERVAL).await;
            self.compact_all().await?;
        }
    }

    /// Adds to a violation what the clients and `status` last saw.
    fn explain(&self, violation: anyhow::Error) -> anyhow::Error {
        let status = self.cluster.problem(self.cluster.servers.len());
        let status = status.map(|problem| problem.unwrap_or_else(|| "healthy".to_owned()));
        anyhow::anyhow!(
            "{violation:#}\nat {:?}, status: {status:?}\nrecent failures:{}",
            self.world.now(),
            self.world.client.recent_failures()
        )
    }
}
