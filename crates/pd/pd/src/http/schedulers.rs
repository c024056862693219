//! Routes that list, add, pause and remove schedulers, and those of the label properties.

use std::collections::BTreeMap;

use axum::extract::{Path, Query, State};
use pd_core::state::PdState;
use pd_scheduler::evictions::NAME as EVICT_LEADER;
use pd_scheduler::schedulers::{GRANT_LEADER, Schedulers};
use pd_scheduler::{Error, Result};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::schedule::no_scheduler;
use super::store_settings::Ttl;
use super::{Body, Http, HttpResult, Json, bad_request, evictions, format, number};

const REJECT_LEADER: &str = "reject-leader";
pub(super) const APPLIED: &str = "The scheduler has been applied to the store.";

async fn read(http: &Http) -> HttpResult<Schedulers> {
    http.read_documents(Schedulers::stored).await
}

async fn change(
    http: &Http,
    edit: impl FnOnce(&PdState, &mut Schedulers) -> Result<()> + Send + 'static,
) -> HttpResult<()> {
    let plan = move |state: &PdState, cluster_id| {
        Schedulers::plan_edit(state, cluster_id, |schedulers| edit(state, schedulers))
    };
    Ok(http.write(plan).await?)
}

/// Returns the store id in a name such as `evict-leader-scheduler-4`.
pub(super) fn store_id_in(name: &str, scheduler: &str) -> Option<u64> {
    name.strip_prefix(scheduler)?
        .strip_prefix('-')?
        .parse()
        .ok()
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Filter {
    status: String,
    timestamp: String,
}

pub(super) async fn list(
    State(http): State<Http>,
    Query(filter): Query<Filter>,
) -> HttpResult<Json<Value>> {
    let schedulers = read(&http).await?;
    let names = schedulers.names(&evictions::read(&http).await?).into_iter();

    let now = http.unix_seconds();
    let paused = |name| {
        let (start, end) = schedulers.pause_of(name, now)?;
        if filter.timestamp.is_empty() {
            return Some(json!(name));
        }
        Some(json!({
            "name": name,
            "paused_at": format::time(start.cast_signed()),
            "resume_at": format::time(end.cast_signed()),
        }))
    };

    Ok(Json(match filter.status.as_str() {
        "" => names.collect(),
        "paused" => names.filter_map(paused).collect(),
        "disabled" => json!(schedulers.removed()),
        other => return Err(bad_request(format!("unknown status {other:?}"))),
    }))
}

pub(super) async fn add(
    State(http): State<Http>,
    Query(ttl): Query<Ttl>,
    Body(body): Body<Map<String, Value>>,
) -> HttpResult<Json<String>> {
    let name = body.get("name").and_then(Value::as_str);
    let name = name
        .ok_or_else(|| bad_request("missing scheduler name"))?
        .to_owned();

    match name.as_str() {
        EVICT_LEADER => evictions::begin(&http, &body, &ttl).await?,
        GRANT_LEADER => grant_to(&http, &body).await?,
        "scatter-range" | "scatter-range-scheduler" => {
            return super::region_actions::scatter_range(http, &body).await;
        }
        _ => {
            let name = name.clone();
            change(&http, move |_, schedulers| schedulers.add(&name)).await?;
        }
    }
    added(&http, &name, "The scheduler is created.").await
}

/// Returns `text`, with a warning if the scheduler is paused.
pub(super) async fn added(http: &Http, name: &str, text: &str) -> HttpResult<Json<String>> {
    let now = http.unix_seconds();
    Ok(Json(match read(http).await?.pause_of(name, now) {
        Some(_) => format!("{text} It has no effect until {name} is resumed."),
        None => text.to_owned(),
    }))
}

async fn remove_all(http: &Http) -> HttpResult<()> {
    if !evictions::read(http).await?.is_empty() {
        evictions::remove(http, EVICT_LEADER).await?;
    }

    change(http, |_, schedulers| {
        schedulers.remove_all();
        Ok(())
    })
    .await
}

pub(super) async fn remove(
    State(http): State<Http>,
    Path(name): Path<String>,
) -> HttpResult<Json<&'static str>> {
    if name == "all" {
        remove_all(&http).await?;
        return Ok(Json("The schedulers are removed."));
    }

    if name.starts_with(EVICT_LEADER) {
        evictions::remove(&http, &name).await?;
    } else if let Some(store_id) = store_id_in(&name, GRANT_LEADER) {
        change(&http, move |_, schedulers| schedulers.revoke(store_id)).await?;
    } else {
        change(&http, move |_, schedulers| schedulers.remove(&name)).await?;
    }
    Ok(Json("The scheduler is removed."))
}

#[derive(Deserialize)]
pub(super) struct Pause {
    /// Seconds; 0 resumes.
    delay: u32,
}

pub(super) async fn pause(
    State(http): State<Http>,
    Path(name): Path<String>,
    Body(pause): Body<Pause>,
) -> HttpResult<Json<&'static str>> {
    let evictions = evictions::read(&http).await?;
    let start = http.unix_seconds();
    let end = start + u64::from(pause.delay);

    change(&http, move |_, schedulers| {
        schedulers.pause(&name, (start, end), &evictions)
    })
    .await?;
    Ok(Json("Pause or resume the scheduler successfully."))
}

async fn grant_to(http: &Http, body: &Map<String, Value>) -> HttpResult<()> {
    let store_id = body.get("store_id").and_then(Value::as_u64);
    let store_id = store_id.ok_or_else(|| bad_request("missing store id"))?;

    change(http, move |state, schedulers| {
        state.stores().find(store_id)?;
        state.stores().check_alive(store_id)?;
        schedulers.grant(store_id);
        Ok(())
    })
    .await
}

pub(super) async fn grant(
    State(http): State<Http>,
    Body(body): Body<Map<String, Value>>,
) -> HttpResult<Json<String>> {
    grant_to(&http, &body).await?;
    added(&http, GRANT_LEADER, APPLIED).await
}

pub(super) async fn revoke(
    http: State<Http>,
    Path(store_id): Path<String>,
) -> HttpResult<Json<&'static str>> {
    let store_id: u64 = number("store", &store_id)?;
    remove(http, Path(format!("{GRANT_LEADER}-{store_id}"))).await
}

pub(super) async fn granted(State(http): State<Http>) -> HttpResult<Json<Value>> {
    let schedulers = read(&http).await?;
    let granted = schedulers.granted();
    if granted.is_empty() {
        return Err(no_scheduler());
    }

    let everything = json!([{ "start-key": "", "end-key": "" }]);
    let ranges: BTreeMap<_, _> = granted.iter().map(|id| (id, &everything)).collect();
    Ok(Json(json!({ "store-id-ranges": ranges })))
}

/// Rejects a request for settings that a scheduler does not have.
pub(super) async fn no_settings(
    State(http): State<Http>,
    Path(path): Path<String>,
) -> HttpResult<()> {
    let name = path.split('/').next().unwrap_or_default();
    let names = read(&http).await?.names(&evictions::read(&http).await?);
    Err(match names.contains(&name) {
        true => bad_request(format!("{name} has no such settings")),
        false => no_scheduler(),
    })
}

pub(super) async fn label_properties(State(http): State<Http>) -> HttpResult<Json<Value>> {
    let labels = read(&http).await?.reject_leader.into_iter();
    let labels: Vec<_> = labels
        .map(|(key, value)| json!({ "key": key, "value": value }))
        .collect();
    Ok(Json(match labels.is_empty() {
        true => json!({}),
        false => json!({ REJECT_LEADER: labels }),
    }))
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct LabelProperty {
    r#type: String,
    action: String,
    label_key: String,
    label_value: String,
}

pub(super) async fn set_label_property(
    State(http): State<Http>,
    Body(wanted): Body<LabelProperty>,
) -> HttpResult<Json<&'static str>> {
    if wanted.r#type != REJECT_LEADER {
        return Err(bad_request(format!(
            "the only label property is {REJECT_LEADER}"
        )));
    }

    change(&http, move |_, schedulers| {
        let label = (wanted.label_key, wanted.label_value);
        match wanted.action.as_str() {
            "set" => drop(schedulers.reject_leader.insert(label)),
            "delete" if schedulers.reject_leader.remove(&label) => {}
            "delete" => return Err(Error::NotFound("label property not found".to_owned())),
            other => return Err(Error::InvalidArgument(format!("unknown action {other:?}"))),
        }
        Ok(())
    })
    .await?;
    Ok(Json("The config is updated."))
}
