//! Routes that select regions: the top regions by some measure, unhealthy regions, and the siblings
//! of a region.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use axum::extract::{Path, RawQuery, State};
use axum::http::StatusCode;
use kvproto::metapb::{PeerRole, Store, StoreState};
use pd_core::regions::RegionInfo;
use pd_core::state::PdState;
use pd_scheduler::{RuleStatus, placement_settings};
use serde_json::Value;

use super::regions::{Arguments, list, region_json, size_mib};
use super::{Http, HttpResult, Json, http_error, number};
use crate::Result;

/// Returns the measure to sort regions by, descending. Query counts and CPU usage are not reported.
fn measure(order: &str) -> Option<fn(&RegionInfo) -> u64> {
    Some(match order {
        "size" => size_mib,
        "keys" => |info| info.approximate_keys,
        "writeflow" => |info| info.flow.bytes_written,
        "readflow" => |info| info.flow.bytes_read,
        "version" => |info| info.region.get_region_epoch().get_version(),
        "confver" => |info| info.region.get_region_epoch().get_conf_ver(),
        "writequery" | "readquery" | "cpu" => |_| 0,
        _ => return None,
    })
}

pub(super) async fn top(
    State(http): State<Http>,
    Path(order): Path<String>,
    RawQuery(query): RawQuery,
) -> HttpResult<Json<Value>> {
    let measure = measure(&order).ok_or_else(not_found)?;
    let limit = Arguments::parse(query.as_deref()).limit()?;
    let look = |state: &PdState| {
        let mut regions: Vec<_> = state.regions().scan(b"", b"").collect();
        regions.sort_by_key(|info| Reverse(measure(info)));
        Ok(regions.into_iter().take(limit).map(region_json).collect())
    };
    Ok(list(http.read(look).await?))
}

/// The expected state that regions are checked against.
struct Expected {
    /// Voters that a region is to have.
    max_replicas: usize,
    /// Those that it can have with the stores that serve.
    possible: usize,
    /// Stores that are to be emptied.
    leaving: BTreeSet<u64>,
    /// Takes the place of the two counts if there are placement rules.
    rules: Option<RuleStatus>,
}

impl Expected {
    fn new(state: &PdState, cluster_id: u64, rules: Option<RuleStatus>) -> Result<Expected> {
        let settings = placement_settings::settings(state.etcd(), cluster_id)?;
        let stores = || state.stores().iter().map(|info| &info.store);
        let leaving = stores().filter(|store| store.get_state() != StoreState::Up);
        let serving = stores().filter(|store| store.get_state() == StoreState::Up);
        Ok(Expected {
            max_replicas: settings.max_replicas,
            possible: placement::possible_replicas(serving.count(), settings.max_replicas),
            rules,
            leaving: leaving.map(Store::get_id).collect(),
        })
    }
}

fn voters(info: &RegionInfo) -> usize {
    let peers = info.region.get_peers().iter();
    peers
        .filter(|peer| peer.get_role() != PeerRole::Learner)
        .count()
}

/// Returns the predicate of a region check. Regions have no expected size.
fn lacks(what: &str) -> Option<fn(&RegionInfo, &Expected) -> bool> {
    Some(match what {
        "pending-peer" => |info, _| !info.pending_peers.is_empty(),
        "down-peer" => |info, _| !info.down_peers.is_empty(),
        "learner-peer" => |info, _| {
            let mut peers = info.region.get_peers().iter();
            peers.any(|peer| peer.get_role() == PeerRole::Learner)
        },
        // 0 is not yet known.
        "empty-region" => |info, _| size_mib(info) == 1,
        "miss-peer" => |info, expected| match &expected.rules {
            Some(rules) => rules.few_voters.contains(&info.region.get_id()),
            None => voters(info) < expected.possible,
        },
        "extra-peer" => |info, expected| match &expected.rules {
            Some(rules) => rules.extra_voters.contains(&info.region.get_id()),
            None => voters(info) > expected.max_replicas,
        },
        "offline-peer" => |info, expected| {
            let mut peers = info.region.get_peers().iter();
            peers.any(|peer| expected.leaving.contains(&peer.get_store_id()))
        },
        "oversized-region" | "undersized-region" => |_, _| false,
        _ => return None,
    })
}

pub(super) async fn check(
    State(http): State<Http>,
    Path(what): Path<String>,
) -> HttpResult<Json<Value>> {
    let lacks = lacks(&what).ok_or_else(not_found)?;
    let cluster_id = http.shared().cluster_id;
    let rules = http
        .shared()
        .scheduler
        .rule_status(&http.shared().cluster)?;
    let look = |state: &PdState| {
        let expected = Expected::new(state, cluster_id, rules)?;
        let regions = state.regions().scan(b"", b"");
        let found = regions.filter(|info| lacks(info, &expected));
        Ok(found.map(region_json).collect())
    };
    Ok(list(http.read(look).await?))
}

pub(super) async fn siblings(
    State(http): State<Http>,
    Path(id): Path<String>,
) -> HttpResult<Json<Value>> {
    let id: u64 = number("region", &id)?;
    let look = |state: &PdState| {
        let regions = state.regions();
        let Some(found) = regions.get(id) else {
            return Ok(None);
        };
        let (start, end) = (found.region.get_start_key(), found.region.get_end_key());
        let left = regions.find_previous(start);
        let right = (!end.is_empty()).then(|| regions.find(end)).flatten();
        Ok(Some(
            left.into_iter().chain(right).map(region_json).collect(),
        ))
    };
    let found = http.read(look).await?;
    let text = || http_error(StatusCode::NOT_FOUND, format!("region {id} not found"));
    Ok(list(found.ok_or_else(text)?))
}

fn not_found() -> super::HttpError {
    http_error(StatusCode::NOT_FOUND, "404 page not found")
}
