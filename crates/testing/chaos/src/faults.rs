//! The faults, and the injector that starts and ends them on one or two servers at a time.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::ensure;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::Instant;

use crate::cluster::Cluster;

/// Time between the starts of two faults.
const PAUSE_MS: std::ops::Range<u64> = 500..4_000;
/// Duration of a fault. The maximum exceeds every lease and election timeout.
const LENGTH_MS: std::ops::Range<u64> = 200..9_000;
const DELAY_MS: std::ops::Range<u64> = 10..200;
/// Lag of duplicated traffic, from 0 to longer than the liveness support between stores lasts.
const REPEAT_MS: std::ops::Range<u64> = 0..1_500;
/// The jumps of a wall clock. Two opposite ones stay below the skew that `status` reports.
const CLOCK_JUMPS_SECONDS: [i8; 4] = [-4, -1, 1, 4];
/// These faults are injected twice as often as the others.
const FREQUENT: [Fault; 3] = [Fault::Killed, Fault::Paused, Fault::CutOff];
/// When the quorum is to be kept, the time a server gets to start and catch up before the next
/// fault.
const CATCH_UP_TIME: Duration = Duration::from_secs(3);
/// Timeout for a server to exit after SIGTERM.
const STOP_MAX: Duration = Duration::from_secs(60);

/// A fault that is injected into one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// SIGKILL, followed by a restart.
    Killed,
    /// SIGTERM, followed by a restart.
    Stopped,
    /// SIGSTOP, followed by SIGCONT.
    Paused,
    /// A network partition from the other servers, in both directions.
    CutOff,
    /// A one-way partition that blocks traffic from the other servers.
    Deaf,
    /// A one-way partition that blocks traffic to the other servers.
    Mute,
    /// Added latency on the links to and from the other servers.
    Slow,
    /// The connections to the other servers are closed, and data in flight is lost.
    Disconnected,
    /// All disk writes block.
    DiskHangs,
    /// The disk has no free space.
    DiskFull,
    /// All traffic to and from the other servers is delivered twice.
    Repeated,
    /// SIGKILL and the loss of unsynced writes, followed by a restart.
    PowerLoss,
    /// A power loss of all servers at once.
    ClusterPowerLoss,
    /// Every fsync takes 200 ms.
    DiskSlow,
    /// A pause during which the monotonic clocks stand still.
    Suspended,
    /// The wall clock jumps by a few seconds, and later back.
    ClockJump,
}

impl Fault {
    /// All faults that leave the clocks alone.
    pub const KINDS: &[Fault] = &[
        Fault::Killed,
        Fault::Stopped,
        Fault::Paused,
        Fault::CutOff,
        Fault::Deaf,
        Fault::Mute,
        Fault::Slow,
        Fault::Disconnected,
        Fault::DiskHangs,
        Fault::DiskFull,
        Fault::Repeated,
        Fault::PowerLoss,
        Fault::ClusterPowerLoss,
        Fault::DiskSlow,
    ];

    /// Returns a description that completes the sentence "a server ...".
    pub fn words(self) -> &'static str {
        match self {
            Fault::Killed => "is killed",
            Fault::Stopped => "is stopped",
            Fault::Paused => "is paused",
            Fault::CutOff => "is partitioned from the other servers",
            Fault::Deaf => "cannot receive from the other servers",
            Fault::Mute => "cannot send to the other servers",
            Fault::Slow => "has slow links",
            Fault::Disconnected => "loses its connections",
            Fault::DiskHangs => "has a stalled disk",
            Fault::DiskFull => "has a full disk",
            Fault::DiskSlow => "has a slow disk",
            Fault::Suspended => "is suspended",
            Fault::ClockJump => "has a wrong wall clock",
            Fault::Repeated => "has its traffic duplicated",
            Fault::PowerLoss => "loses power",
            Fault::ClusterPowerLoss => "loses power together with all others",
        }
    }

    fn ends_process(self) -> bool {
        matches!(
            self,
            Fault::Killed | Fault::Stopped | Fault::PowerLoss | Fault::ClusterPowerLoss
        )
    }

    pub(crate) fn loses_unsynced_writes(self) -> bool {
        matches!(self, Fault::PowerLoss | Fault::ClusterPowerLoss)
    }

    pub(crate) fn needs_proxies(self) -> bool {
        matches!(
            self,
            Fault::CutOff
                | Fault::Deaf
                | Fault::Mute
                | Fault::Slow
                | Fault::Disconnected
                | Fault::Repeated
        )
    }

    pub(crate) fn needs_own_clocks(self) -> bool {
        matches!(self, Fault::Suspended | Fault::ClockJump)
    }

    fn needs_disk(self) -> bool {
        matches!(self, Fault::DiskHangs | Fault::DiskFull)
    }
}

/// Selects faults and tracks the active ones.
pub(crate) struct FaultInjector {
    rng: StdRng,
    /// Maximum number of servers with an active fault.
    at_once: usize,
    /// The faults to choose from.
    kinds: Vec<Fault>,
    /// The time between the starts of two faults.
    pub(crate) pause_ms: std::ops::Range<u64>,
    /// A server that another injector controls.
    reserved: Option<usize>,
    /// The next faults. Refilled with `kinds` and shuffled when empty.
    deck: Vec<Fault>,
    /// The active fault and its end, by server.
    running: BTreeMap<usize, (Fault, Instant)>,
    next: Instant,
    /// How often each fault was injected.
    pub(crate) counts: BTreeMap<Fault, u64>,
    /// How many faults targeted the PD leader.
    pub(crate) aimed_at_leader: u64,
}

impl FaultInjector {
    pub(crate) fn new(seed: u64, at_once: usize) -> FaultInjector {
        FaultInjector::of_kinds(seed, at_once, &[Fault::KINDS, &FREQUENT].concat())
    }

    pub(crate) fn of_kinds(seed: u64, at_once: usize, kinds: &[Fault]) -> FaultInjector {
        let keeps_quorum = at_once == 1;
        let mut kinds = kinds.to_vec();
        kinds.retain(|fault| !(keeps_quorum && *fault == Fault::ClusterPowerLoss));

        FaultInjector {
            rng: StdRng::seed_from_u64(seed),
            at_once,
            kinds,
            pause_ms: PAUSE_MS,
            reserved: None,
            deck: Vec::new(),
            running: BTreeMap::new(),
            next: Instant::now(),
            counts: BTreeMap::new(),
            aimed_at_leader: 0,
        }
    }

    /// Leaves a server alone until [`FaultInjector::release`]. Fails while the server has a fault.
    pub(crate) fn reserve(&mut self, server: usize) -> bool {
        self.reserved = Some(server).filter(|server| !self.running.contains_key(server));
        self.reserved.is_some()
    }

    /// Like [`FaultInjector::reserve`], but a fault that the server has still runs to its end.
    pub(crate) fn take_over(&mut self, server: usize) {
        self.reserved = Some(server);
    }

    pub(crate) fn release(&mut self) {
        self.reserved = None;
    }

    /// Ends expired faults and injects the next one when it is due. Returns the events to log.
    pub(crate) async fn tick(&mut self, cluster: &mut Cluster) -> anyhow::Result<Vec<String>> {
        let mut events = self.check_exits(cluster)?;
        let now = Instant::now();
        let over = self.running.iter().filter(|(_, (_, end))| now >= *end);
        for server in over.map(|(server, _)| *server).collect::<Vec<_>>() {
            events.extend(self.end(cluster, server)?);
        }
        if now < self.next {
            return Ok(events);
        }
        self.next = now + Duration::from_millis(self.rng.random_range(self.pause_ms.clone()));
        if self.running.len() < self.at_once {
            events.extend(self.inject(cluster).await?);
        }
        Ok(events)
    }

    /// Checks for servers that exited on their own, which is allowed only after a full disk.
    fn check_exits(&mut self, cluster: &mut Cluster) -> anyhow::Result<Vec<String>> {
        let mut events = Vec::new();
        for number in 0..cluster.servers.len() {
            let fault = self.running.get(&number).map(|(fault, _)| *fault);
            if fault.is_some_and(Fault::ends_process) || self.reserved == Some(number) {
                continue;
            }
            events.extend(self.check_exit(cluster, number)?);
        }
        Ok(events)
    }

    /// Restarts a server that has exited because of a full disk, and fails after any other exit.
    /// Returns the event to log.
    ///
    /// The exit may come long after the fault: a server first waits for RocksDB to resume.
    pub(crate) fn check_exit(
        &self,
        cluster: &mut Cluster,
        number: usize,
    ) -> anyhow::Result<Option<String>> {
        let process = cluster.servers[number].process();
        let Some(status) = process.exit_status()? else {
            return Ok(None);
        };

        // The second text is that of a server that starts on a full disk.
        let log = process.log_tail();
        let blames_disk = log.contains("disk") || log.contains("No space left on device");
        let last_error = process.complaints().pop().unwrap_or_default();
        ensure!(
            blames_disk
                && !last_error.to_lowercase().contains("corrupt")
                && self.counts.contains_key(&Fault::DiskFull),
            "server {number} exited with {status}:\n{log}"
        );

        let fault = self.running.get(&number).map(|(fault, _)| *fault);
        if fault == Some(Fault::DiskFull) {
            return Ok(None);
        }

        cluster.restart(number)?;
        Ok(Some(format!(
            "server {number} exited after a full disk and is restarted"
        )))
    }

    async fn inject(&mut self, cluster: &mut Cluster) -> anyhow::Result<Option<String>> {
        if self.deck.is_empty() {
            self.deck = self.kinds.clone();
            self.deck.shuffle(&mut self.rng);
        }
        let leader = match self.rng.random_ratio(1, 3) {
            true => cluster.pd_leader().await,
            false => None,
        };
        let servers = 0..cluster.servers.len();
        let server = leader.unwrap_or_else(|| self.rng.random_range(servers.clone()));
        let Some(fault) = self.deck.last().copied() else {
            return Ok(None);
        };
        let victims = match fault {
            Fault::ClusterPowerLoss => servers.clone().collect(),
            _ => vec![server],
        };
        let is_busy =
            |victim: &usize| self.running.contains_key(victim) || self.reserved == Some(*victim);
        if victims.iter().any(is_busy) {
            return Ok(None);
        }
        self.deck.pop();
        let others = servers.filter(|other| *other != server);
        let both_directions = others.clone().flat_map(|it| [(server, it), (it, server)]);
        let links = cluster.links.clone();
        let process = cluster.servers[server].process();
        match fault {
            Fault::Killed => process.kill()?,
            Fault::Stopped => process.terminate()?,
            Fault::Paused => process.pause()?,
            Fault::Suspended => {
                process.pause()?;
                cluster.servers[server].clocks()?.begin_suspend();
            }
            Fault::ClockJump => {
                let jump = self.rng.random_range(0..CLOCK_JUMPS_SECONDS.len());
                let clocks = cluster.servers[server].clocks()?;
                clocks.set_wall_offset(CLOCK_JUMPS_SECONDS[jump])?;
            }
            Fault::PowerLoss | Fault::ClusterPowerLoss => {
                cluster.power_off(&victims, &mut self.rng)?;
            }
            Fault::CutOff | Fault::Deaf | Fault::Mute => {
                for other in others {
                    if fault != Fault::Mute {
                        links.partition(other, server);
                    }
                    if fault != Fault::Deaf {
                        links.partition(server, other);
                    }
                }
            }
            Fault::Slow => {
                for (from, to) in both_directions {
                    let delay = Duration::from_millis(self.rng.random_range(DELAY_MS));
                    links.delay(from, to, delay);
                }
            }
            Fault::Repeated => {
                for (from, to) in both_directions {
                    let lag = Duration::from_millis(self.rng.random_range(REPEAT_MS));
                    links.repeat(from, to, lag);
                }
            }
            Fault::Disconnected => {
                both_directions.for_each(|(from, to)| links.break_connections(from, to))
            }
            Fault::DiskSlow => cluster.servers[server].page_cache.set_slow(true)?,
            Fault::DiskHangs | Fault::DiskFull => {
                let Some(disk) = &mut cluster.servers[server].disk else {
                    return Ok(None);
                };
                match fault {
                    Fault::DiskHangs => disk.hang()?,
                    _ => disk.fill()?,
                }
            }
        }
        *self.counts.entry(fault).or_default() += 1;
        self.aimed_at_leader += u64::from(leader.is_some());
        let length = Duration::from_millis(self.rng.random_range(LENGTH_MS));
        let end = Instant::now() + length;
        self.running
            .extend(victims.iter().map(|it| (*it, (fault, end))));
        let leads = match leader {
            Some(_) => ", which hosts the PD leader,",
            None => "",
        };
        let words = fault.words();
        Ok(Some(format!(
            "server {server}{leads} {words} for {:.1} s",
            length.as_secs_f64()
        )))
    }

    /// Ends the fault of a server. Returns `None` if it has none or is still shutting down.
    fn end(&mut self, cluster: &mut Cluster, server: usize) -> anyhow::Result<Option<String>> {
        let Some((fault, end)) = self.running.get(&server).copied() else {
            return Ok(None);
        };
        let process = cluster.servers[server].process();
        match fault {
            Fault::Killed | Fault::PowerLoss | Fault::ClusterPowerLoss => {
                cluster.restart(server)?
            }
            Fault::Stopped => {
                if process.exit_status()?.is_none() {
                    let waited = end.elapsed();
                    ensure!(waited < STOP_MAX, "server {server} did not stop in time");
                    return Ok(None);
                }
                cluster.restart(server)?;
            }
            Fault::Paused | Fault::Suspended if process.exit_status()?.is_some() => {}
            Fault::Paused => process.resume()?,
            Fault::Suspended => {
                cluster.servers[server].clocks()?.end_suspend()?;
                cluster.servers[server].process().resume()?;
            }
            Fault::ClockJump => cluster.servers[server].clocks()?.set_wall_offset(0)?,
            Fault::CutOff | Fault::Deaf | Fault::Mute | Fault::Slow | Fault::Repeated => {
                for other in 0..cluster.servers.len() {
                    cluster.links.heal(server, other);
                    cluster.links.heal(other, server);
                }
            }
            Fault::Disconnected => {}
            Fault::DiskSlow => cluster.servers[server].page_cache.set_slow(false)?,
            Fault::DiskHangs | Fault::DiskFull => {
                if let Some(disk) = &mut cluster.servers[server].disk {
                    disk.heal()?;
                }
            }
        }
        self.running.remove(&server);
        if self.at_once == 1 {
            self.next = self.next.max(Instant::now() + CATCH_UP_TIME);
        }
        Ok(Some(format!("the fault of server {server} has ended")))
    }

    /// Ends all faults. Returns whether none remains active.
    pub(crate) fn heal(&mut self, cluster: &mut Cluster) -> anyhow::Result<bool> {
        for server in 0..cluster.servers.len() {
            self.end(cluster, server)?;
        }
        self.check_exits(cluster)?;
        Ok(self.running.is_empty())
    }

    /// Returns whether every fault that is possible on this machine has been injected.
    pub(crate) fn all_have_happened(&self, cluster: &Cluster) -> bool {
        let has_disks = cluster.servers.iter().all(|server| server.disk.is_some());
        let is_possible = |fault: &&Fault| match fault {
            Fault::ClusterPowerLoss => self.at_once > 1,
            _ => has_disks || !fault.needs_disk(),
        };
        let mut possible = Fault::KINDS.iter().filter(is_possible);
        possible.all(|it| self.counts.contains_key(it))
    }
}
