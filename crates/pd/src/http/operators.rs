//! Routes to list, create and cancel operators. A requested operator goes through the same steps as
//! one that PD plans, and is rejected if it would leave a region without a live quorum.

use std::collections::BTreeSet;

use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use pd_core::regions::before_end;
use pd_core::state::PdState;
use placement::{End, IndexedView, Operator, Operators, Reason, Region, Step, transfer_leader};
use serde::Deserialize;
use serde_json::Value;

use super::{Body, Http, HttpResult, Json, bad_request, format, http_error, number};
use crate::{Error, Result};

/// Formats an operator and its progress.
fn shown(operator: &Operator, done: usize) -> String {
    format!("{operator} ({done} of {} steps done)", operator.steps.len())
}

#[derive(Deserialize)]
pub(super) struct Filter {
    kind: Option<String>,
}

pub(super) async fn all(
    State(http): State<Http>,
    Query(filter): Query<Filter>,
) -> Json<Vec<String>> {
    let is_wanted = |operator: &Operator| {
        let kind = filter.kind.as_deref();
        kind.is_none_or(|kind| kind == operator.reason.kind().name())
    };
    let list = |operators: &Operators| {
        let running = operators.iter().filter(|(operator, _)| is_wanted(operator));
        running
            .map(|(operator, done)| shown(operator, done))
            .collect()
    };
    Json(http.shared().scheduler.look(list))
}

/// Returns the region's running operator, or the outcome of a recent one.
pub(super) async fn one(
    State(http): State<Http>,
    Path(region_id): Path<String>,
) -> HttpResult<Json<String>> {
    let region_id: u64 = number("region", &region_id)?;
    let find = |operators: &Operators| {
        let mut running = operators.iter();
        let found = running.find(|(operator, _)| operator.region_id == region_id);
        if let Some((operator, done)) = found {
            return Some(format!(
                "status: RUNNING, operator: {}",
                shown(operator, done)
            ));
        }
        let ended = operators.ended(region_id)?;
        let status = status_of(ended.end);
        Some(format!("status: {status}, operator: {}", ended.operator))
    };
    let found = http.shared().scheduler.look(find);
    found.map(Json).ok_or_else(not_found)
}

fn status_of(end: End) -> String {
    match end {
        End::Success => "SUCCESS".to_owned(),
        End::Timeout => "TIMEOUT".to_owned(),
        End::Cancelled(why) => format!("CANCEL ({why})"),
    }
}

#[derive(Deserialize)]
pub(super) struct Since {
    /// Seconds since the Unix epoch.
    #[serde(default)]
    from: i64,
}

/// Lists the operators that have ended in the last 10 minutes, the last one of each region.
pub(super) async fn records(
    State(http): State<Http>,
    Query(since): Query<Since>,
) -> Json<Vec<String>> {
    let (scheduler, unix_seconds) = (
        &http.shared().scheduler,
        http.service.unix_nanos() / 1_000_000_000,
    );
    let now = scheduler.now();
    Json(scheduler.look(|operators| {
        let mut ended: Vec<_> = operators.all_ended().collect();
        ended.sort_by_key(|it| it.at);
        let records = ended.into_iter().filter_map(|it| {
            let at = unix_seconds - now.saturating_sub(it.at).as_secs().cast_signed();
            let (time, status) = (format::time(at), status_of(it.end));
            (at >= since.from)
                .then(|| format!("{} (finishAt:{time}, status: {status})", it.operator))
        });
        records.collect()
    }))
}

pub(super) async fn cancel(
    State(http): State<Http>,
    Path(region_id): Path<String>,
) -> HttpResult<Json<&'static str>> {
    let region_id: u64 = number("region", &region_id)?;
    if !http.shared().scheduler.cancel(region_id) {
        return Err(not_found());
    }
    Ok(Json("The pending operator is canceled."))
}

fn not_found() -> super::HttpError {
    http_error(StatusCode::NOT_FOUND, "operator not found")
}

/// An operator request. Which fields apply depends on `name`.
#[derive(Deserialize)]
pub(super) struct Wanted {
    name: String,
    region_id: u64,
    #[serde(default)]
    store_id: u64,
    #[serde(default)]
    from_store_id: u64,
    #[serde(default)]
    to_store_id: u64,
    #[serde(default)]
    to_store_ids: Vec<u64>,
    /// In hexadecimal digits; without any a region is split in the middle.
    #[serde(default)]
    keys: Vec<String>,
}

#[derive(Deserialize)]
struct WantedMerge {
    source_region_id: u64,
    target_region_id: u64,
}

pub(super) async fn ask(
    State(http): State<Http>,
    Body(body): Body<Value>,
) -> HttpResult<Json<&'static str>> {
    if body["name"] == "merge-region" {
        let wanted = WantedMerge::deserialize(body);
        let wanted = wanted.map_err(|error| bad_request(format!("invalid JSON: {error}")))?;
        let (shared, source, target) = (
            http.shared(),
            wanted.source_region_id,
            wanted.target_region_id,
        );
        shared
            .scheduler
            .ask_merge(&shared.cluster, source, target)
            .await?;
        return Ok(Json("The operator is created."));
    }
    let wanted = Wanted::deserialize(body);
    let wanted = wanted.map_err(|error| bad_request(format!("invalid JSON: {error}")))?;
    let split_keys = wanted.keys.iter().map(hex::decode);
    let split_keys = split_keys.collect::<std::result::Result<Vec<_>, _>>();
    let split_keys = split_keys.map_err(|error| bad_request(format!("keys: {error}")))?;
    http.read(|state| wanted.check(state, &split_keys)).await?;
    let shared = http.shared();
    if wanted.name == "scatter-region" {
        let regions = [wanted.region_id];
        let scattered = shared.scheduler.scatter(&shared.cluster, "", &regions);
        if !scattered.await?.is_empty() {
            return Err(bad_request(format!(
                "region {} has another operator, or is not fully replicated",
                wanted.region_id
            )));
        }
        return Ok(Json("The operator is created."));
    }
    let plan = |view: &IndexedView, operators: &Operators| {
        let region = view.view().regions.get(&wanted.region_id);
        let region = region.ok_or_else(|| wanted.no_region())?;
        wanted.plan(view, operators, region, split_keys)
    };
    shared.scheduler.ask(&shared.cluster, plan).await?;
    Ok(Json("The operator is created."))
}

impl Wanted {
    fn no_region(&self) -> Error {
        Error::RegionNotFound(format!("region {} not found", self.region_id))
    }

    /// The region has to be there, and can only be split within.
    fn check(&self, state: &PdState, split_keys: &[Vec<u8>]) -> Result<()> {
        let info = state.regions().get(self.region_id);
        let info = info.ok_or_else(|| self.no_region())?;
        let (start, end) = (info.region.get_start_key(), info.region.get_end_key());
        let mut keys = split_keys.iter();
        match keys.find(|key| key.as_slice() <= start || !before_end(key, end)) {
            Some(key) => Err(Error::Refused(format!(
                "region {} has no key {} inside",
                self.region_id,
                hex::encode_upper(key)
            ))),
            None => Ok(()),
        }
    }

    fn plan(
        &self,
        indexed: &IndexedView,
        operators: &Operators,
        region: &Region,
        split_keys: Vec<Vec<u8>>,
    ) -> Result<Operator> {
        let view = indexed.view();
        let rejected =
            |why: &str| Error::Refused(format!("{} region {}: {why}", self.name, region.id));
        let known = |store_id: u64| {
            let store = view.stores.get(&store_id);
            match store.filter(|store| store.state == placement::StoreState::Up) {
                None => Err(rejected(&format!("store {store_id} does not serve"))),
                // The operator would be cancelled at once.
                Some(store) if !store.is_connected() && region.on_store(store_id).is_none() => {
                    Err(rejected(&format!("store {store_id} is unreachable")))
                }
                Some(_) => Ok(store_id),
            }
        };
        let mut stores: BTreeSet<u64> = region.voters().map(|peer| peer.store_id).collect();
        match self.name.as_str() {
            "transfer-leader" => {
                let target = view.stores.get(&self.to_store_id);
                if let Some(store) = target.filter(|store| !store.may_lead) {
                    let why = match store.capacity > 0 && store.available == 0 {
                        true => "its disk is full",
                        false => "evict-leader-scheduler, another scheduler or a label property",
                    };
                    let id = store.id;
                    return Err(rejected(&format!("store {id} cannot hold leaders ({why})")));
                }
                let next = transfer_leader(region, self.to_store_id);
                let next = next.ok_or_else(|| rejected("no voter is on that store"))?;
                let id = known(self.to_store_id)?;
                if target.is_some_and(|store| !store.is_connected()) {
                    return Err(rejected(&format!("store {id} is unreachable")));
                }
                return Ok(next);
            }
            "split-region" => {
                let steps = vec![Step::Split(split_keys)];
                return Ok(Operator::new(region, Reason::AskedSplit, steps));
            }
            "add-peer" => {
                stores.insert(known(self.store_id)?);
            }
            "remove-peer" => {
                stores.remove(&self.store_id);
            }
            "transfer-peer" if stores.remove(&self.from_store_id) => {
                stores.insert(known(self.to_store_id)?);
            }
            "transfer-peer" => return Err(rejected("no voter is on the store it is to leave")),
            "transfer-region" => {
                let wanted = self.to_store_ids.iter().map(|store_id| known(*store_id));
                stores = wanted.collect::<Result<_>>()?;
            }
            _ => return Err(Error::Refused(format!("unknown operator {:?}", self.name))),
        }

        if region.is_joint() {
            return Err(rejected("another conf change is in progress"));
        }
        if region.leading().is_none() {
            return Err(rejected("the region has no leader"));
        }
        let current: BTreeSet<u64> = region.voters().map(|peer| peer.store_id).collect();
        if stores == current {
            return Err(rejected(
                "nothing to do: the voters are already on these stores",
            ));
        }

        let operator = indexed.move_peers(operators, region, &stores);
        operator.ok_or_else(|| rejected("no live quorum would be left"))
    }
}
