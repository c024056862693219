//! Collects the input of a health check: a probe of every store and member, and PD's own state.
//!
//! Each store reports the regions that it leads, grouped by placement, with a digest of their ids.
//! If the digests add up to that of PD's regions, every region has a leader. Otherwise the stores
//! are asked for the ids, more than once, because a leader may be moving between two stores.
//!
//! A store of an earlier version has no probe. Its regions are judged by their last heartbeats.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster_control::extension::{Extension as _, StoreProfile};
use cluster_control::{Error as CallError, Floors, ProbeRequest, RegionGroup, id_digest};
use futures::future::{join, join_all};
use kvproto::metapb::Peer;
use pd_core::regions::RegionInfo;
use pd_core::state::PdState;
use pd_core::stores::{Condition as StoreCondition, is_gone, is_removed};
use pd_health::{Reach, RegionGroups, StoreHealth, Survey};
use pd_scheduler::{CorruptDocument, Error as SchedulerError, placement_settings};

use super::leftovers;
use crate::service::Shared;
use crate::{Result, members};

/// A store that takes longer to respond counts as unreachable.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// A follower that takes longer to reach its leader's commit index counts as lagging.
const CATCH_UP_MS: u64 = 300;
/// The number of further probes for regions without a leader, and the pause before each.
const REPEATS: usize = 3;
const REPEAT_PAUSE: Duration = Duration::from_millis(100);

/// The stores to probe.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    AllStores,
    /// Only those known to have the RPC. The others are judged by their store heartbeats.
    StoresWithProfile,
}

pub(super) async fn collect(shared: &Shared, scope: Scope) -> Result<Survey> {
    shared.cluster.regions_loaded().await?;
    let unix_ms = shared.runtime.clock.unix_millis();
    let tso_ms = shared.oracle.moment().ts >> 18;
    let (mut survey, next_id) = shared.cluster.read(|state| {
        let next_id = state.plan_ids(1).map_or(0, |(_, id)| id);
        (from_state(state, shared.cluster_id, unix_ms), next_id)
    });
    let request = ProbeRequest {
        catch_up_ms: CATCH_UP_MS,
        lists_regions: false,
        lists_lock_waits: scope == Scope::AllStores,
        floors: Some(Floors {
            id: next_id,
            tso_ms,
        }),
    };
    let is_probed = |it: &StoreHealth| {
        !is_gone(&it.store) && (scope == Scope::AllStores || StoreProfile::of(&it.store).is_some())
    };
    let probes = probe_all(shared, &mut survey.stores, is_probed, &request);
    survey.members = join(shared.probe_members(), probes).await.0;
    survey.displaced_cluster = shared.group().and_then(|it| it.displaced_cluster());
    survey.tso_ahead_ms = tso_ms.saturating_sub(unix_ms);
    survey.is_recovering = shared.scheduler.is_suspended();
    survey.leftovers = leftovers::collect(shared);
    survey.rules = shared
        .scheduler
        .rule_status(&shared.cluster)
        .unwrap_or_default();
    survey.corrupt_documents = corrupt_documents(shared);
    if !survey.stores.is_empty() {
        find_leaderless(shared, &mut survey, request).await;
    }
    let probed = survey.stores.values().filter_map(StoreHealth::probe);
    survey
        .led
        .extend(probed.flat_map(|it| it.groups.iter().cloned()));
    // A deposed leader would judge by stale metadata.
    shared.cluster.read_durable(|_| Ok(())).await?;
    Ok(survey)
}

fn corrupt_documents(shared: &Shared) -> Vec<CorruptDocument> {
    let of_scheduler = shared.scheduler.check_documents(&shared.cluster);
    let priorities = shared
        .cluster
        .read(|state| members::leader_priorities(state.etcd(), shared.cluster_id));

    let mut documents = Vec::new();
    for error in [of_scheduler.err(), priorities.err()] {
        if let Some(SchedulerError::Corrupt(document)) = error {
            documents.push(document);
        }
    }
    documents
}

fn from_state(state: &PdState, cluster_id: u64, unix_ms: u64) -> Survey {
    let unix_nanos = unix_ms.saturating_mul(1_000_000).cast_signed();
    let present = state.stores().iter().filter(|it| !is_removed(&it.store));
    let stores = present.map(|info| {
        let mut as_up = info.store.clone();
        as_up.clear_state();
        let is_connected = StoreCondition::of(&as_up, unix_nanos) == StoreCondition::Up;
        let health = StoreHealth {
            store: info.store.clone(),
            stats: info.stats.clone(),
            reach: match is_connected && !is_gone(&info.store) {
                true => Reach::Running,
                false => Reach::Unreachable,
            },
        };
        (info.store.get_id(), health)
    });
    let listed = state.stores().iter().map(|info| &info.store);
    let tombstones = listed.filter(|it| is_removed(it) && !pd_core::stores::is_purged(it));
    Survey {
        cluster_id,
        unix_ms,
        settings: placement_settings::settings(state.etcd(), cluster_id).unwrap_or_default(),
        stores: stores.collect(),
        tombstones: tombstones.count(),
        ..Survey::default()
    }
}

async fn probe_all(
    shared: &Shared,
    stores: &mut BTreeMap<u64, StoreHealth>,
    is_probed: impl Fn(&StoreHealth) -> bool,
    request: &ProbeRequest,
) {
    let (Some(control), clock) = (shared.control.get(), &shared.runtime.clock) else {
        return;
    };
    let wanted = stores.values_mut().filter(|it| is_probed(it));
    let probes = wanted.map(|health| async move {
        let sent_ms = clock.unix_millis();
        let response = control.probe(&health.store, request.clone(), PROBE_TIMEOUT);
        health.reach = match response.await {
            Ok(probe) => {
                // The store has read its clock at some time during the call.
                let nearest = probe.unix_ms.min(clock.unix_millis()).max(sent_ms);
                let ahead_ms = probe.unix_ms.wrapping_sub(nearest).cast_signed();
                Reach::Probed(Box::new(probe), ahead_ms)
            }
            Err(CallError::Unimplemented) => Reach::Running,
            Err(
                CallError::Rejected(_) | CallError::WrongRecipient(_) | CallError::Unreachable(_),
            ) => Reach::Unreachable,
        };
    });
    join_all(probes.collect::<Vec<_>>()).await;
}

/// Fills in the regions that no probed store leads.
async fn find_leaderless(shared: &Shared, survey: &mut Survey, mut request: ProbeRequest) {
    let unprobed = survey.stores.iter();
    let unprobed = unprobed.filter(|(_, it)| matches!(it.reach, Reach::Running));
    let unprobed: BTreeSet<u64> = unprobed.map(|(id, _)| *id).collect();
    let is_unprobed = |info: &RegionInfo| {
        let leader = info.known_leader();
        leader.is_some_and(|it| unprobed.contains(&it.get_store_id()))
    };
    if !unprobed.is_empty() {
        survey.led = shared
            .cluster
            .read(|state| grouped(state.regions().scan(b"", b"").filter(|it| is_unprobed(it))));
    }
    let probes = survey.stores.values().filter_map(StoreHealth::probe);
    let digest = probes.map(|it| it.digest).fold(0, u64::wrapping_add);
    let is_complete = shared.cluster.read(|state| {
        let expected = state.regions().scan(b"", b"").filter(|it| !is_unprobed(it));
        digest == id_digest(expected.map(|it| it.region.get_id())) && holes(state).is_empty()
    });
    if is_complete {
        return;
    }
    request.lists_regions = true;
    let mut led = BTreeSet::new();
    for _ in 0..REPEATS {
        shared.runtime.timer.sleep(REPEAT_PAUSE).await;
        probe_all(
            shared,
            &mut survey.stores,
            |it| it.probe().is_some(),
            &request,
        )
        .await;
        for store in survey.stores.values_mut() {
            if let Reach::Probed(probe, _) = &mut store.reach {
                led.extend(std::mem::take(&mut probe.led));
            }
        }
        survey.leaderless = shared.cluster.read(|state| {
            let regions = state.regions().scan(b"", b"");
            let rest = regions.filter(|it| !is_unprobed(it) && !led.contains(&it.region.get_id()));
            let unknown = RegionGroup {
                count: holes(state).len() as u64,
                ..RegionGroup::default()
            };
            let groups = grouped(rest).into_iter().chain([unknown]);
            groups.filter(|it| it.count > 0).collect()
        });
        if survey.leaderless.is_empty() {
            return;
        }
    }
}

/// Returns the key ranges for which PD has no region.
pub(crate) fn holes(state: &PdState) -> Vec<(&[u8], &[u8])> {
    let (mut holes, mut next) = (Vec::new(), Some(&b""[..]));
    for info in state.regions().scan(b"", b"") {
        let (start, end) = (info.region.get_start_key(), info.region.get_end_key());
        holes.extend(next.filter(|from| *from != start).map(|from| (from, start)));
        next = Some(end).filter(|end| !end.is_empty());
    }
    holes.extend(next.map(|from| (from, &b""[..])));
    holes
}

fn grouped<'a>(regions: impl Iterator<Item = &'a RegionInfo>) -> Vec<RegionGroup> {
    let mut groups = RegionGroups::default();
    for info in regions {
        let peers = info.region.get_peers().iter();
        let mut group = RegionGroup::of(peers.map(|it| (it.get_store_id(), it.get_role())));
        let down = info
            .down_peers
            .iter()
            .map(|it| it.get_peer().get_store_id());
        group.down = down.collect();
        group.lagging = info.pending_peers.iter().map(Peer::get_store_id).collect();
        groups.add(group);
    }
    groups.finish()
}
