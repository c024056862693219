//! Routes for version, members, health and cluster status.

use std::collections::BTreeMap;

use axum::extract::{Path, Query, State};
use kvproto::pdpb;
use pd_core::keyspaces::DEFAULT_ID;
use pd_core::state::PdState;
use pd_core::stores::{StoreInfo, Stores, is_purged};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Body, Http, HttpResult, Json, bad_request, config, format, number};
use crate::health;
use crate::members::{leader_priorities, plan_leader_priority};
use pd_health::Report;

pub(super) async fn version(State(http): State<Http>) -> Json<Value> {
    Json(json!({ "version": version_text(&http) }))
}

/// Returns the version with upstream PD's `v` prefix.
fn version_text(http: &Http) -> String {
    format!("v{}", http.config.version.trim_start_matches('v'))
}

pub(super) async fn status(State(http): State<Http>) -> Json<Value> {
    Json(json!({
        // A build is identified by its revision, not by its build time.
        "build_ts": "",
        "version": version_text(&http),
        "git_hash": http.config.git_hash,
        "start_timestamp": http.started_at,
    }))
}

pub(super) async fn ping() {}

/// Serves etcd's `/health`, which probes use.
pub(super) async fn etcd_health(State(http): State<Http>) -> Json<Value> {
    let health = !http.shared().stop.is_triggered();
    Json(json!({ "health": health.to_string(), "reason": "" }))
}

pub(super) async fn replication_status() -> Json<Value> {
    Json(json!({ "mode": "majority" }))
}

fn member_json(member: &pdpb::Member) -> Value {
    json!({
        "name": member.get_name(),
        "member_id": member.get_member_id(),
        "peer_urls": member.get_peer_urls().to_vec(),
        "client_urls": member.get_client_urls().to_vec(),
        "deploy_path": member.get_deploy_path(),
        "binary_version": member.get_binary_version(),
        "git_hash": member.get_git_hash(),
    })
}

pub(super) async fn health(State(http): State<Http>) -> Json<Value> {
    let members = http.shared().probe_members().await.into_iter().map(|it| {
        json!({
            "name": it.member.get_name(),
            "member_id": it.member.get_member_id(),
            "client_urls": it.member.get_client_urls().to_vec(),
            "health": it.is_reachable && !http.shared().stop.is_triggered(),
            "is_voter": it.is_voter,
            "store_id": it.store_id(),
        })
    });
    Json(members.collect())
}

/// Probes the cluster, and returns the verdict of `tikv-ctl status`.
pub(super) async fn verdict(State(http): State<Http>) -> HttpResult<Json<Report>> {
    Ok(Json(health::check(http.shared()).await?.report))
}

/// Responds once the regions are loaded.
pub(super) async fn ready(State(http): State<Http>) -> HttpResult<Json<Value>> {
    http.shared().cluster.regions_loaded().await?;
    Ok(Json(json!({ "region_loaded": true })))
}

#[derive(Deserialize)]
pub(super) struct Priority {
    #[serde(rename = "leader-priority")]
    priority: i32,
}

pub(super) async fn set_priority(
    State(http): State<Http>,
    Path(name): Path<String>,
    Body(Priority { priority }): Body<Priority>,
) -> HttpResult<Json<&'static str>> {
    let member_id = http.shared().member_by(|it| it.get_name() == name)?;
    http.write(move |state, cluster_id| {
        plan_leader_priority(state.etcd(), cluster_id, member_id, priority)
    })
    .await?;
    Ok(Json("success"))
}

pub(super) async fn members(State(http): State<Http>) -> HttpResult<Json<Value>> {
    let leader = member_json(http.shared().member()?);
    let cluster_id = http.shared().cluster_id;
    let cluster = &http.shared().cluster;

    // Clients discover PD through this route, so it omits priorities that do not parse. The health
    // check reports them.
    let priorities = cluster
        .read(|state| leader_priorities(state.etcd(), cluster_id))
        .unwrap_or_default();

    let members = http.shared().members()?.into_iter().map(|member| {
        let mut json = member_json(&member);
        if let Some(priority) = priorities.get(&member.get_member_id()) {
            json["leader_priority"] = json!(priority);
        }
        json
    });
    Ok(Json(json!({
        "header": { "cluster_id": http.shared().cluster_id },
        "members": members.collect::<Vec<_>>(),
        "leader": leader,
        "etcd_leader": leader,
    })))
}

pub(super) async fn leader(State(http): State<Http>) -> HttpResult<Json<Value>> {
    Ok(Json(member_json(http.shared().member()?)))
}

pub(super) async fn remove_by_name(
    State(http): State<Http>,
    Path(name): Path<String>,
) -> HttpResult<Json<String>> {
    let member_id = http.shared().member_by(|it| it.get_name() == name)?;
    http.shared().remove_member(member_id).await?;
    Ok(Json(format!("member {name:?} has left")))
}

pub(super) async fn remove_by_id(
    State(http): State<Http>,
    Path(id): Path<String>,
) -> HttpResult<Json<String>> {
    let id: u64 = number("member", &id)?;
    let member_id = http.shared().member_by(|it| it.get_member_id() == id)?;
    http.shared().remove_member(member_id).await?;
    Ok(Json(format!("member {id} has left")))
}

pub(super) async fn resign(State(http): State<Http>) -> HttpResult<Json<&'static str>> {
    http.shared().transfer_leader(None).await?;
    Ok(Json("another member leads"))
}

pub(super) async fn transfer(
    State(http): State<Http>,
    Path(name): Path<String>,
) -> HttpResult<Json<&'static str>> {
    let member_id = http.shared().member_by(|it| it.get_name() == name)?;
    let shared = http.shared();
    let priorities = |state: &PdState| leader_priorities(state.etcd(), shared.cluster_id);
    let priorities = shared.cluster.read(priorities)?;
    let priority = |id: u64| priorities.get(&id).copied().unwrap_or(0);
    // The new leader would transfer the leadership back at once.
    if priority(member_id) < priority(shared.member()?.get_member_id()) {
        return Err(bad_request(format!(
            "member {name:?} has a lower leader priority than the leader"
        )));
    }
    shared.transfer_leader(Some(member_id)).await?;
    Ok(Json("that member leads"))
}

pub(super) async fn cluster(State(http): State<Http>) -> HttpResult<Json<Value>> {
    let cluster = http.read(|state| state.cluster().cloned()).await?;
    Ok(Json(json!({
        "id": cluster.get_id(),
        "max_peer_count": cluster.get_max_peer_count(),
    })))
}

pub(super) async fn cluster_status(State(http): State<Http>) -> HttpResult<Json<Value>> {
    let look = |state: &PdState| {
        // Made together with the first region.
        let default = state.keyspaces().by_id(DEFAULT_ID).ok();
        Ok(default.map(|keyspace| keyspace.get_created_at()))
    };
    let bootstrapped_at = http.shared().cluster.read_durable(look).await?;
    let mut status = json!({
        "is_initialized": bootstrapped_at.is_some(),
        "replication_status": "majority",
    });
    if let Some(at) = bootstrapped_at {
        status["raft_bootstrap_time"] = format::time(at).into();
    }
    Ok(Json(status))
}

#[derive(Deserialize)]
pub(super) struct Scope {
    #[serde(default)]
    scope: String,
}

#[derive(Serialize)]
pub(super) struct MinResolved {
    min_resolved_ts: u64,
    /// Whether stores are asked for reports, not whether one has come: clients take the value
    /// itself for that.
    is_real_time: bool,
    persist_interval: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    stores_min_resolved_ts: Option<BTreeMap<u64, u64>>,
}

async fn min_resolved(
    http: &Http,
    ts: u64,
    stores: Option<BTreeMap<u64, u64>>,
) -> HttpResult<Json<MinResolved>> {
    let interval = config::min_resolved_interval(http).await?;
    Ok(Json(MinResolved {
        min_resolved_ts: ts,
        is_real_time: interval.chars().any(|c| matches!(c, '1'..='9')),
        persist_interval: interval,
        stores_min_resolved_ts: stores,
    }))
}

/// Reported for an unknown store: clients read it as no timestamp.
const NO_TS: u64 = u64::MAX;

pub(super) async fn min_resolved_ts(
    State(http): State<Http>,
    Query(query): Query<Scope>,
) -> HttpResult<Json<MinResolved>> {
    let all = query.scope == "cluster";
    let mut wanted = Vec::new();
    if !all {
        for id in query.scope.split(',').filter(|id| !id.is_empty()) {
            wanted.push(number::<u64>("scope", id.trim())?);
        }
    }
    let (ts, stores) = http
        .read(|state| {
            let stores = state.stores();
            if all {
                let listed = stores.iter().filter(|info| !is_purged(&info.store));
                wanted.extend(listed.map(|info| info.store.get_id()));
            }
            let each = wanted.iter().map(|id| (*id, resolved_by(stores, *id)));
            Ok((stores.min_resolved_ts(), each.collect::<BTreeMap<_, _>>()))
        })
        .await?;
    if all || !wanted.is_empty() {
        let ts = if all {
            ts
        } else {
            stores.values().copied().min().unwrap_or(0)
        };
        return min_resolved(&http, ts, Some(stores)).await;
    }
    min_resolved(&http, ts, None).await
}

fn resolved_by(stores: &Stores, id: u64) -> u64 {
    stores.get(id).map_or(NO_TS, StoreInfo::min_resolved_ts)
}

pub(super) async fn min_resolved_ts_of(
    State(http): State<Http>,
    Path(id): Path<String>,
) -> HttpResult<Json<MinResolved>> {
    let id: u64 = number("store", &id)?;
    let ts = http
        .read(|state| Ok(resolved_by(state.stores(), id)))
        .await?;
    min_resolved(&http, ts, None).await
}
