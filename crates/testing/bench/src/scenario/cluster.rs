//! Three servers with embedded PD: startup time, idle memory, and the TSO outage when the PD leader
//! is killed.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use futures::executor::block_on;
use futures::{SinkExt as _, TryStreamExt as _};
use grpcio::{CallOption, Environment, WriteFlags};
use integration_tests::{Cluster, Process, binaries, ports_in_a_row};
use kvproto::pdpb::{GetMembersRequest, PdClient, TsoRequest};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::failover::quantile;
use super::line::{Line, Target};
use crate::client::connect;
use crate::lab::Lab;
use crate::target::until;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The number of kills is this multiple of the configured number of starts.
const KILLS: usize = 4;
/// A restarted member grants no votes until this time has passed.
const RESTED: Duration = Duration::from_secs(1);
/// The consecutive ports that a playground of three servers needs.
const PLAYGROUND_PORTS: usize = 29;

fn median_seconds(times: Vec<Duration>) -> anyhow::Result<f64> {
    Ok(quantile(times, 0.5).context("no starts")?.as_secs_f64())
}

pub(super) fn idle_member(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    const SCENARIO: &str = "idle-member";
    let (tokio, settings) = (&lab.tokio, lab.settings);
    let (mib, joined, restarts) = lab.progress.during(
        "idle-member: start three servers, let them idle, restart them",
        || {
            let mut servers = tokio.block_on(Cluster::start())?.servers;
            let joined = servers.iter().map(|it| it.ready_after()).max();
            // The idle period is part of the measurement.
            std::thread::sleep(settings.settle * 2);
            let (mut bytes, mut restarts) = (0, Vec::new());
            for server in &servers {
                bytes = server.resident_bytes()?.max(bytes);
            }
            for number in (0..servers.len()).cycle().take(settings.starts) {
                tokio.block_on(servers[number].stop())?;
                tokio.block_on(servers[number].restart())?;
                restarts.push(servers[number].ready_after());
            }
            Ok((
                bytes as f64 / f64::from(1 << 20),
                joined.context("no servers")?,
                restarts,
            ))
        },
        |(mib, ..)| format!("{mib:.0} MiB"),
    )?;
    Ok(vec![
        Line::new(
            SCENARIO,
            "largest resident memory of 3 idle servers with embedded PD",
        )
        .value(mib, "MiB")
        .target(Target::AtMost(80.0)),
        Line::new(
            SCENARIO,
            "time until a cluster member is ready after a restart",
        )
        .value(median_seconds(restarts)? * 1e3, "ms")
        .target(Target::AtMost(700.0)),
        Line::new(
            SCENARIO,
            "time until the slowest cluster member is ready after joining",
        )
        .value(joined.as_secs_f64() * 1e3, "ms")
        .target(Target::AtMost(700.0)),
    ])
}

pub(super) fn pd_failover(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let (tokio, env, kills) = (&lab.tokio, &lab.env, lab.settings.starts * KILLS);
    let gaps: Vec<Duration> = lab.progress.during(
        &format!("pd-failover: kill the PD leader {kills} times"),
        || {
            let mut cluster = tokio.block_on(Cluster::start())?;
            (0..kills)
                .map(|_| kill_pd_leader(tokio, env, &mut cluster))
                .collect()
        },
        |_| "timestamps increased after every kill".to_owned(),
    )?;
    let line = |what: &str, part, goal| {
        let found = quantile(gaps.clone(), part).context("no kills")?;
        let what = format!("{what} TSO outage in {kills} kills of the PD leader");
        let line = Line::new("pd-failover", what).value(found.as_secs_f64(), "s");
        Ok(line.target(Target::AtMost(goal)))
    };
    [line("median", 0.5, 1.0), line("longest", 1.0, 2.0)]
        .into_iter()
        .collect()
}

/// Returns the time from the kill until a client of another member gets a timestamp. Restarts the
/// killed server afterwards.
fn kill_pd_leader(
    tokio: &Runtime,
    env: &Arc<Environment>,
    cluster: &mut Cluster,
) -> anyhow::Result<Duration> {
    // The member does not signal when it starts to grant votes.
    std::thread::sleep(RESTED);
    let leader = tokio.block_on(cluster.pd_leader())?;
    let endpoints = cluster.pd_endpoints();
    let client = PdClient::new(connect(env, &endpoints[(leader + 1) % endpoints.len()]));
    let next = || {
        until(TIMEOUT, || {
            Ok(timestamp(&client).map_err(|error| error.to_string()))
        })
    };
    let before = next()?;
    let killed = Instant::now();
    cluster.servers[leader].kill()?;
    let after = next()?;
    let gap = killed.elapsed();
    ensure!(after > before, "timestamp {after:?} follows {before:?}");
    tokio.block_on(cluster.servers[leader].restart())?;
    Ok(gap)
}

pub(super) fn timestamp(client: &PdClient) -> anyhow::Result<(i64, i64)> {
    let members = client.get_members(&GetMembersRequest::default())?;
    let mut request = TsoRequest::default();
    request
        .mut_header()
        .set_cluster_id(members.get_header().get_cluster_id());
    request.set_count(1);
    let (mut asking, mut responses) = client.tso_opt(CallOption::default().timeout(TIMEOUT))?;
    block_on(asking.send((request, WriteFlags::default())))?;
    let ts = block_on(responses.try_next())?
        .context("no TSO response")?
        .take_timestamp();
    Ok((ts.get_physical(), ts.get_logical()))
}

pub(super) fn playground(lab: &mut Lab) -> anyhow::Result<Vec<Line>> {
    let mut times = Vec::new();
    for _ in 0..lab.settings.starts {
        let start = || start_playground(&lab.tokio);
        times.push(lab.progress.during("playground: start", start, |took| {
            format!("ready after {took:.1?}")
        })?);
    }
    let line = Line::new(
        "playground",
        "time until the three servers of the playground are ready",
    );
    Ok(vec![
        line.value(median_seconds(times)?, "s")
            .target(Target::AtMost(5.0)),
    ])
}

fn start_playground(tokio: &Runtime) -> anyhow::Result<Duration> {
    let home = TempDir::with_prefix("tikv-bench-")?;
    let port = ports_in_a_row(PLAYGROUND_PORTS).to_string();
    let arguments = ["playground", "--json", "--first-port", &port].map(str::to_owned);
    let log = home.path().join("log");
    let mut playground =
        Process::spawn("the playground", &binaries::tikv_ctl()?, &arguments, &log)?;
    let took = until(TIMEOUT, || {
        let output = playground.log();
        let is_ready = output.lines().any(|line| line.starts_with('{'));
        Ok(is_ready
            .then(|| playground.started().elapsed())
            .ok_or(output))
    });
    // SIGKILL would orphan the playground's servers.
    playground.terminate()?;
    tokio.block_on(playground.wait(TIMEOUT))?;
    took
}
