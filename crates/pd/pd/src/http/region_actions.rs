//! Routes that act on a key range: split, scatter, and checks for holes and replication.

use axum::extract::{Path, Query, State};
use pd_core::change::Change;
use pd_core::regions::before_end;
use pd_core::state::PdState;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::format::hex_key;
use super::{Body, Http, HttpResult, Json, bad_request, number};
use crate::Error;
use crate::health::holes;

fn key(name: &str, digits: &str) -> HttpResult<Vec<u8>> {
    hex::decode(digits).map_err(|error| bad_request(format!("{name} {digits:?}: {error}")))
}

pub(super) async fn range_holes(State(http): State<Http>) -> HttpResult<Json<Vec<[String; 2]>>> {
    let look = |state: &PdState| {
        let holes = holes(state).into_iter();
        Ok(holes
            .map(|(start, end)| [hex_key(start), hex_key(end)])
            .collect())
    };
    Ok(Json(http.read(look).await?))
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct KeyRange {
    start_key: String,
    end_key: String,
}

/// Returns whether a range has no hole, and all its regions meet their rules without a pending
/// peer. `PENDING` means that a placement rule cannot be met.
pub(super) async fn replicated(
    State(http): State<Http>,
    Query(range): Query<KeyRange>,
) -> HttpResult<Json<&'static str>> {
    let (start, end) = (
        key("startKey", &range.start_key)?,
        key("endKey", &range.end_key)?,
    );
    let look = |state: &PdState| {
        let overlaps =
            |(from, to): &(&[u8], &[u8])| before_end(from, &end) && before_end(&start, to);
        let regions = state.regions().scan(&start, &end).map(|it| &it.region);
        let versions = regions.map(|it| (it.get_id(), it.get_region_epoch().get_version()));
        Ok((holes(state).iter().any(overlaps), Vec::from_iter(versions)))
    };
    let (mut is_incomplete, versions) = http.read(look).await?;
    let shared = http.shared();
    Ok(Json(shared.scheduler.with_view(
        &shared.cluster,
        |indexed| {
            for (id, version) in versions {
                // After a split or merge since the scan, the id names another range.
                let region = indexed.view().regions.get(&id);
                let Some(region) = region.filter(|it| it.version == version) else {
                    is_incomplete = true;
                    continue;
                };
                let (explanation, policy) = (indexed.explain(region), indexed.policy(region.id));
                let has_rules = policy.is_some_and(|it| !it.rules.is_empty());
                if has_rules && explanation.fits.iter().any(|it| it.obstacle.is_some()) {
                    return "PENDING";
                }
                is_incomplete |= !explanation.is_satisfied()
                    || !region.pending.is_empty()
                    || policy.is_some_and(|it| it.spans_rules);
            }
            if is_incomplete {
                "INPROGRESS"
            } else {
                "REPLICATED"
            }
        },
    )?))
}

#[derive(Deserialize)]
pub(super) struct Split {
    split_keys: Vec<String>,
}

pub(super) async fn split(
    State(http): State<Http>,
    Body(wanted): Body<Split>,
) -> HttpResult<Json<Value>> {
    let keys = wanted.split_keys.iter().map(|it| key("split_keys", it));
    let keys = keys.collect::<HttpResult<Vec<_>>>()?;
    if keys.is_empty() {
        return Err(bad_request("empty split keys."));
    }
    let outcome = http.service.split_at(keys.into_iter()).await?;
    Ok(Json(
        json!({ "processed-percentage": outcome.percentage, "regions-id": outcome.regions }),
    ))
}

#[derive(Deserialize)]
pub(super) struct Scatter {
    start_key: Option<String>,
    end_key: Option<String>,
    regions_id: Option<Vec<u64>>,
    #[serde(default)]
    group: String,
}

pub(super) async fn scatter(
    State(http): State<Http>,
    Body(wanted): Body<Scatter>,
) -> HttpResult<Json<Value>> {
    let regions: Vec<u64> = match (&wanted.start_key, &wanted.end_key, wanted.regions_id) {
        (Some(start), Some(end), _) => {
            let (start, end) = (key("start_key", start)?, key("end_key", end)?);
            let ids = |state: &PdState| {
                Ok(state
                    .regions()
                    .scan(&start, &end)
                    .map(|it| it.region.get_id())
                    .collect())
            };
            http.read(ids).await?
        }
        (_, _, Some(ids)) => {
            let check = |state: &PdState| ids.iter().try_for_each(|id| check_known(state, *id));
            http.read(check).await?;
            ids
        }
        _ => return Err(bad_request("give start_key and end_key, or regions_id")),
    };
    let shared = http.shared();
    let failed = shared
        .scheduler
        .scatter(&shared.cluster, &wanted.group, &regions)
        .await?;
    let percentage = (100 * (regions.len() - failed.len())).checked_div(regions.len());
    Ok(Json(
        json!({ "processed-percentage": percentage.unwrap_or(100) }),
    ))
}

/// Responds to a request for the scheduler `scatter-range`, which TiDB's status port sends for a
/// table. The range is scattered once.
pub(super) async fn scatter_range(
    http: Http,
    body: &Map<String, Value>,
) -> HttpResult<Json<String>> {
    let text = |name: &str| {
        body.get(name)
            .and_then(Value::as_str)
            .ok_or_else(|| bad_request(format!("missing {name}")))
    };
    let key = |name| text(name).map(|it| Some(hex::encode(super::regions::unescape(it))));
    let wanted = Scatter {
        start_key: key("start_key")?,
        end_key: key("end_key")?,
        regions_id: None,
        group: text("range_name")?.to_owned(),
    };
    let Json(outcome) = scatter(State(http), Body(wanted)).await?;
    let percentage = &outcome["processed-percentage"];
    Ok(Json(format!(
        "{percentage}% of the range's regions are scattered once. No scheduler remains."
    )))
}

fn check_known(state: &PdState, id: u64) -> crate::Result<()> {
    let missing = || Error::RegionNotFound(format!("region {id} not found"));
    state.regions().get(id).map(drop).ok_or_else(missing)
}

/// Forgets a region until its next heartbeat.
pub(super) async fn forget(
    State(http): State<Http>,
    Path(id): Path<String>,
) -> HttpResult<Json<&'static str>> {
    let id: u64 = number("region", &id)?;
    http.shared().cluster.regions_loaded().await?;
    let plan = move |state: &PdState| {
        check_known(state, id).map(|()| (vec![Change::RegionDelete(id)], ()))
    };
    http.shared().cluster.mutate(plan).await?;
    Ok(Json("The region is removed from server cache."))
}
