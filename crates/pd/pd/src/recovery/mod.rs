//! Unsafe recovery: makes all keys available again after stores are lost with a quorum of some
//! regions. Writes that only the lost stores had are gone.
//!
//! PD marks the failed stores as tombstones, stops scheduling and splits, and then works in rounds:
//! it asks every surviving store for its replicas, plans (`plan`), and sends the steps. The stores
//! report at different times, so a moving range can look like a missing one. Regions are therefore
//! created only when two rounds in a row arrive at the same plan.
//!
//! The progress is in memory. After a change of the PD leader, the operator repeats the request.

mod plan;
mod silence;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cluster_control::gap_records::Gap;
use cluster_control::store_warnings::StoreWarnings;
use cluster_control::{Error as CallError, Step, StoreControl};
use futures::future::{Either, join_all, select};
use kvproto::metapb::{Region, Store};
use parking_lot::Mutex;
use pd_core::etcd_writes;
use pd_core::state::PdState;
use pd_core::stores::{is_gone, is_removed};
use pd_scheduler::format;
use runtime::{ShutdownTrigger, shutdown_pair};
use serde::Serialize;

use self::plan::{Layout, Range, Reports, Round, Steps};
use crate::service::Shared;
use crate::{Error, Result};

/// How long a store may take to respond before the recovery starts, and afterwards.
const FIRST_TIMEOUT: Duration = Duration::from_secs(5);
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause between two rounds.
const PAUSE: Duration = Duration::from_millis(250);
/// A region whose voters survive counts as lost if it has no leader for this long.
const ELECTION_MAX: Duration = Duration::from_secs(15);

/// What a recovery would do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Assessment {
    /// The stores that would be removed, with their addresses if PD knows them.
    pub(crate) failed_stores: BTreeMap<u64, String>,
    /// The stores that remain.
    pub(crate) surviving_stores: BTreeSet<u64>,
    /// The number of regions that would continue from one replica, which may lack writes.
    pub(crate) lost_regions: usize,
    /// The number of those whose only replica is corrupt.
    pub(crate) corrupt_regions: usize,
    /// The key ranges, in hexadecimal, that have no replica and would become empty.
    pub(crate) empty_ranges: Vec<(String, String)>,
    /// The surviving stores on which it would destroy the last copy of writes that a region has
    /// lost earlier.
    pub(crate) stores_with_lost_writes: BTreeSet<u64>,
}

/// The losses that the operator has accepted, beyond that of the writes which only the failed
/// stores had. `pd-ctl` has no way to accept them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AcceptedLosses {
    /// A key range without a replica may become empty.
    pub(crate) empty_ranges: bool,
    /// The last copy of writes that a region has lost earlier may be destroyed.
    pub(crate) lost_writes: bool,
}

impl AcceptedLosses {
    pub(crate) const ALL: AcceptedLosses = AcceptedLosses {
        empty_ranges: true,
        lost_writes: true,
    };

    /// Rejects a recovery that would lose more.
    fn check(self, assessment: &Assessment) -> Result<()> {
        if !assessment.empty_ranges.is_empty() {
            self.check_empty_ranges()?;
        }

        match assessment.stores_with_lost_writes.first() {
            Some(store_id) if !self.lost_writes => Err(Error::Refused(format!(
                "the recovery would destroy the last copy of lost writes on store {store_id}: \
                 stop that store, copy its data directory and start it again; then, or to give \
                 the writes up, run: tikv-ctl recover --discard-lost-writes"
            ))),
            _ => Ok(()),
        }
    }

    fn check_empty_ranges(self) -> Result<()> {
        if self.empty_ranges {
            return Ok(());
        }

        let text = "some keys have no replica left, and the recovery would make their range \
                    empty: start a store that has them and try again, or give them up with: \
                    tikv-ctl recover --allow-empty-ranges";
        Err(Error::Refused(text.to_owned()))
    }
}

/// One stage of a recovery, in the format of PD's progress report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Stage {
    /// What the stage does. That of the last one starts with `Unsafe recovery Finished` or with
    /// `Unsafe recovery failed`.
    pub info: String,
    /// When the stage began.
    pub time: String,
    /// The affected stores or key ranges.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub details: Vec<String>,
}

/// The last recovery of this PD leader.
#[derive(Default)]
pub(crate) struct Recovery {
    stages: Mutex<Vec<Stage>>,
    /// Set while a recovery runs.
    abort: Mutex<Option<ShutdownTrigger>>,
}

impl Recovery {
    pub(crate) fn stages(&self) -> Vec<Stage> {
        self.stages.lock().clone()
    }

    /// Aborts the running recovery. Returns `false` if there is none.
    pub(crate) fn abort(&self) -> bool {
        self.abort
            .lock()
            .as_ref()
            .map(ShutdownTrigger::trigger)
            .is_some()
    }
}

fn record(shared: &Shared, info: String, details: Vec<String>) {
    tracing::warn!(stage = info, "unsafe recovery");
    let time = format::time((shared.runtime.clock.unix_millis() / 1000).cast_signed());
    shared.recovery.stages.lock().push(Stage {
        info,
        time,
        details,
    });
}

fn control(shared: &Shared) -> Result<&Arc<dyn StoreControl>> {
    shared.control.get().ok_or(Error::Stopped)
}

fn in_hex((start, end): &Range) -> (String, String) {
    (format::hex_key(start), format::hex_key(end))
}

/// Asks all stores, and checks that exactly the `failed` ones do not respond.
pub(crate) async fn assess(shared: &Shared, failed: Option<BTreeSet<u64>>) -> Result<Assessment> {
    let known: BTreeMap<u64, Store> = shared
        .cluster
        .read_regions(|state| {
            let stores = state.stores().iter().map(|it| it.store.clone());
            Ok(stores.map(|it| (it.get_id(), it)).collect())
        })
        .await?;
    let control = control(shared)?;
    let requested_at = shared.runtime.clock.now();
    let requested = known.values().filter(|it| !is_gone(it));
    let requested = requested.map(|it| async {
        (
            it.get_id(),
            control.recover(it, Vec::new(), FIRST_TIMEOUT).await,
        )
    });
    let destroyed = known.values().filter(|it| is_gone(it) && !is_removed(it));
    let mut silent: BTreeSet<u64> = destroyed.map(Store::get_id).collect();
    let mut reports = Reports::new();
    for (id, response) in join_all(requested.collect::<Vec<_>>()).await {
        let is_listed = failed.as_ref().map(|failed| failed.contains(&id));
        let problem = match (response, is_listed) {
            (Ok(_) | Err(CallError::Unimplemented), Some(true)) => {
                "is running: stop it, or leave it out".to_owned()
            }
            (Err(CallError::Unimplemented), _) => "has no recovery support: upgrade it".to_owned(),
            (Err(error), _) if error.is_from_recipient() => format!(
                "is running, but cannot report its replicas ({error}): free space on its disk or let it restart, and try again"
            ),
            (Err(error), Some(false)) => {
                format!("does not respond ({error}): start it, or list it as failed")
            }
            (Err(_), _) => {
                silent.insert(id);
                continue;
            }
            (Ok(report), _) => {
                reports.insert(id, report);
                continue;
            }
        };
        let address = known[&id].get_address();
        return Err(Error::Refused(format!("store {id} at {address} {problem}")));
    }
    if reports.is_empty() {
        return Err(Error::Refused(
            "no store responds: start at least one".to_owned(),
        ));
    }
    // A recovered PD does not know the stores that have not registered since.
    let replicas = reports.values().flat_map(|it| &it.replicas);
    let members = replicas
        .flat_map(|it| it.region.0.get_peers())
        .map(|it| it.get_store_id());
    let unknown: BTreeSet<u64> = members.filter(|id| !known.contains_key(id)).collect();
    if let Some(failed) = &failed {
        if let Some(id) = failed
            .iter()
            .find(|id| !known.contains_key(id) && !unknown.contains(id))
        {
            return Err(Error::Refused(format!("store {id} not found")));
        }
        if let Some(id) = unknown.difference(failed).next() {
            let text = format!(
                "store {id} has replicas, but has not registered: start it, or list it as failed"
            );
            return Err(Error::Refused(text));
        }
    }

    for store_id in &silent {
        silence::confirm(shared, &known[store_id], requested_at).await?;
    }
    silence::confirm_unregistered(shared, &unknown).await?;

    let address = |id: u64| known.get(&id).map_or("", Store::get_address).to_owned();
    let layout = Layout::new(&reports, &BTreeSet::new());
    let (lost_regions, corrupt_regions) = layout.lost();
    Ok(Assessment {
        failed_stores: silent
            .union(&unknown)
            .map(|id| (*id, address(*id)))
            .collect(),
        surviving_stores: reports.keys().copied().collect(),
        lost_regions,
        corrupt_regions,
        empty_ranges: layout.holes.iter().map(in_hex).collect(),
        stores_with_lost_writes: reports
            .keys()
            .copied()
            .filter(|store_id| discards_lost_writes(shared, &layout, *store_id))
            .collect(),
    })
}

/// Returns whether the recovery destroys a replica that a store keeps for its lost writes.
fn discards_lost_writes(shared: &Shared, layout: &Layout<'_>, store_id: u64) -> bool {
    let warnings = shared.cluster.read(|state| {
        let info = state.stores().get(store_id);
        info.map(|info| StoreWarnings::of(&info.stats))
    });
    let region_ids = warnings.unwrap_or_default().regions_with_lost_writes;

    region_ids
        .into_iter()
        .any(|region_id| layout.discards(store_id, region_id))
}

/// Starts a recovery in the background. A rejected request changes nothing.
pub(crate) async fn start(
    shared: &Arc<Shared>,
    failed: Option<BTreeSet<u64>>,
    accepted: AcceptedLosses,
    timeout: Duration,
) -> Result<()> {
    let assessment = assess(shared, failed).await?;
    accepted.check(&assessment)?;

    let (abort, aborted) = shutdown_pair();
    match &mut *shared.recovery.abort.lock() {
        Some(_) => {
            let text = "an unsafe recovery is running; try again when it has ended";
            return Err(Error::Refused(text.to_owned()));
        }
        idle => *idle = Some(abort),
    }
    shared.scheduler.suspend();
    shared.recovery.stages.lock().clear();
    let failed = assessment
        .failed_stores
        .keys()
        .map(|id| format!("failed store {id}"));
    record(
        shared,
        "Unsafe recovery started".to_owned(),
        failed.collect(),
    );
    let (spawner, shared) = (&shared.runtime.spawner, Arc::clone(shared));
    // Planning for many regions must not delay the Raft heartbeats of this member.
    drop(spawner.spawn_dedicated("pd-recover", async move {
        let mut last = "the first round has not ended".to_owned();
        let rounds = Box::pin(
            shared
                .runtime
                .timer
                .timeout(timeout, run(&shared, &assessment, accepted, &mut last)),
        );
        let ended = match select(rounds, select(aborted.wait(), shared.stop.wait())).await {
            Either::Left((Ok(result), _)) => Some(result.map_err(|error| error.to_string())),
            Either::Left((Err(_), _)) => None,
            Either::Right(_) => Some(Err("it was aborted".to_owned())),
        };
        let ended = ended.unwrap_or_else(|| Err(format!("timed out: {last}")));
        shared.scheduler.resume();
        shared.recovery.abort.lock().take();
        match ended {
            Ok(details) => record(&shared, "Unsafe recovery Finished".to_owned(), details),
            Err(why) => record(
                &shared,
                format!("Unsafe recovery failed: {why}"),
                Vec::new(),
            ),
        }
    }));
    Ok(())
}

/// Runs the rounds, and keeps what they wait for in `last`. Returns the summary.
async fn run(
    shared: &Shared,
    assessment: &Assessment,
    accepted: AcceptedLosses,
    last: &mut String,
) -> Result<Vec<String>> {
    let failed: Vec<u64> = assessment.failed_stores.keys().copied().collect();
    let bury = move |state: &PdState| {
        Ok((
            failed
                .iter()
                .map(|id| state.stores().plan_fail(*id))
                .collect(),
            (),
        ))
    };

    // A region that loses commits has no leader now, so its next subscription begins below this.
    record_gap(shared).await?;
    shared.cluster.mutate(bury).await?;
    let (mut steps, mut proposed, mut summary) = (Steps::new(), None, Vec::new());
    let mut electing_since = BTreeMap::new();
    loop {
        let reports = exchange(
            shared,
            &assessment.surviving_stores,
            std::mem::take(&mut steps),
        )
        .await;
        let now = shared.runtime.clock.now();
        let stuck = electing_since
            .iter()
            .filter(|(_, since)| now > **since + ELECTION_MAX);
        let stuck = stuck.map(|(id, _)| *id).collect();
        let layout = reports.as_ref().map(|reports| Layout::new(reports, &stuck));
        if let Ok(layout) = &layout {
            let since = |id| (id, electing_since.get(&id).copied().unwrap_or(now));
            electing_since = layout.electing().into_iter().map(since).collect();
        }
        let round = layout.map_or_else(|why| Round::Wait(why.to_string()), |it| it.next_round());
        match (round, proposed.take(), &reports) {
            (Round::Rebuild(planned), Some(before), Ok(reports)) if planned == before => {
                // The assessment misses a range whose last replica has vanished since.
                let creates_empty_region =
                    |step: &Step| matches!(step, Step::Rebuild { source: None, .. });
                if planned.values().flatten().any(creates_empty_region) {
                    accepted.check_empty_ranges()?;
                }

                steps = planned;
                let stage = complete(shared, &mut steps, reports).await?;
                summary.extend(stage.iter().cloned());
                record(shared, "Unsafe recovery creates regions".to_owned(), stage);
            }
            (Round::Rebuild(planned), ..) => proposed = Some(planned),
            (Round::Prepare(planned), ..) => {
                let count: usize = planned.values().map(Vec::len).sum();
                *last = format!("{count} replicas are to be fenced, applied or destroyed");
                steps = planned;
            }
            (Round::Wait(why), ..) => *last = why,
            (Round::Done(regions), ..) => {
                let is_routed = |state: &PdState| {
                    let mut known = regions.iter().map(|id| state.regions().get(*id));
                    known.all(|it| it.is_some_and(|it| it.known_leader().is_some()))
                };
                if shared.cluster.read(is_routed) {
                    return Ok(summary);
                }
                "PD waits for region heartbeats".clone_into(last);
            }
        }
        shared.runtime.timer.sleep(PAUSE).await;
    }
}

/// Tells watches and the log backup that any key may differ from what its versions say.
pub(crate) async fn record_gap(shared: &Shared) -> Result<()> {
    let end = shared.oracle.timestamps(2).await?.to_u64();
    let gap = Gap::of_all_keys(end.into());

    let plan = move |state: &PdState| {
        let changes = etcd_writes::plan_put(state.etcd(), gap.key(), gap.value())?;
        Ok((changes, ()))
    };
    shared.cluster.mutate(plan).await
}

/// Sends each survivor its steps, and returns the replicas of all.
async fn exchange(shared: &Shared, survivors: &BTreeSet<u64>, mut steps: Steps) -> Result<Reports> {
    let control = control(shared)?;
    let stores: Result<Vec<Store>> = shared.cluster.read(|state| {
        let stores = survivors.iter().map(|id| state.stores().check_alive(*id));
        stores.map(|info| Ok(info?.store.clone())).collect()
    });
    let calls = stores?.into_iter().map(|store| {
        let id = store.get_id();
        let call = control.recover(&store, steps.remove(&id).unwrap_or_default(), STEP_TIMEOUT);
        async move {
            let failed = |error| Error::Refused(format!("store {id} does not respond: {error}"));
            Ok((id, call.await.map_err(failed)?))
        }
    });
    join_all(calls.collect::<Vec<_>>())
        .await
        .into_iter()
        .collect()
}

/// Gives the new regions ids, and a version with which they replace every region that PD or a store
/// knows. Returns a description of the steps.
async fn complete(shared: &Shared, steps: &mut Steps, reports: &Reports) -> Result<Vec<String>> {
    let version = |region: &Region| region.get_region_epoch().get_version();
    let reported = reports
        .values()
        .flat_map(|it| &it.replicas)
        .map(|it| version(&it.region.0));
    let known = |state: &PdState| {
        state
            .regions()
            .scan(b"", b"")
            .map(|it| version(&it.region))
            .max()
    };
    let highest = reported.max().max(shared.cluster.read(known)).unwrap_or(0);
    let (mut new, mut details, mut rebuilt) = (Vec::new(), Vec::new(), 0);
    for step in steps.values_mut().flatten() {
        let Step::Rebuild { source, regions } = step else {
            continue;
        };
        for region in regions.iter_mut().map(|it| &mut it.0) {
            let (start, end) = (region.get_start_key(), region.get_end_key());
            let (start, end) = (format::hex_key(start), format::hex_key(end));
            details.extend(
                source
                    .is_none()
                    .then(|| format!("keys from {start:?} to {end:?} are empty")),
            );
            new.push(region);
        }
        rebuilt += usize::from(source.is_some());
    }
    details.insert(
        0,
        format!("regions that continue from one replica: {rebuilt}"),
    );
    let count = u32::try_from(new.len() * 2).map_err(|_| Error::Busy)?;
    let allocate = move |state: &PdState| {
        let (changes, last) = state.plan_ids(count)?;
        fail::fail_point!("pd_recovery_reuses_ids", |_| Ok((Vec::new(), last)));
        Ok((changes, last))
    };
    let last = shared.cluster.mutate(allocate).await?;
    for (region, id) in new
        .into_iter()
        .zip((last + 1 - u64::from(count)..).step_by(2))
    {
        region.set_id(id);
        region
            .mut_peers()
            .iter_mut()
            .for_each(|peer| peer.set_id(id + 1));
        region.mut_region_epoch().set_version(highest + 1);
        region.mut_region_epoch().set_conf_ver(1);
    }
    Ok(details)
}

#[cfg(test)]
mod tests;
