//! The web dashboard: a static page, and the one JSON document that it shows.
//!
//! It is read-only and loads nothing from elsewhere. The document's size does not depend on the
//! number of regions. Keys in it follow `security.redact-info-log`, and 64-bit numbers are strings,
//! because JavaScript would round them.

use axum::extract::{Path, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use kvproto::metapb::StoreState;
use logger::Redacted;
use pd_core::regions::RegionInfo;
use pd_core::state::PdState;
use serde_json::{Value, json};

use super::heat_map::heat_map;
use super::regions::size_mib;
use super::{Http, HttpResult, gc, http_error};
use crate::health::{self, Reach, StoreHealth, Survey};

/// The maximum number of rows in a table.
const ROWS_MAX: usize = 20;
/// Longer keys are cut.
const KEY_BYTES_MAX: usize = 64;
/// Allows only the dashboard's own script and style sheet, should a key ever be taken for markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
                      img-src data:; frame-ancestors 'none'; base-uri 'none'; form-action 'none'";

fn respond(kind: &'static str, body: impl IntoResponse) -> Response {
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    (headers, body).into_response()
}

pub(super) async fn redirect() -> Redirect {
    Redirect::temporary("/dashboard/")
}

pub(super) async fn page() -> Response {
    respond(
        "text/html; charset=utf-8",
        include_str!("../../dashboard/index.html"),
    )
}

pub(super) async fn script() -> Response {
    let text = include_str!("../../dashboard/app.js");
    respond("text/javascript; charset=utf-8", text)
}

pub(super) async fn style() -> Response {
    let text = include_str!("../../dashboard/style.css");
    respond("text/css; charset=utf-8", text)
}

pub(super) async fn asset(
    State(http): State<Http>,
    Path(name): Path<String>,
) -> HttpResult<Response> {
    Ok(match name.as_str() {
        "app.js" => script().await,
        "style.css" => style().await,
        "overview.json" => respond("application/json", overview(&http).await?.to_string()),
        _ => return Err(http_error(StatusCode::NOT_FOUND, "404 page not found")),
    })
}

fn key_text(key: &[u8]) -> String {
    let (shown, rest) = key.split_at(key.len().min(KEY_BYTES_MAX));
    let cut = if rest.is_empty() { "" } else { "…" };
    Redacted(format_args!("{}{cut}", shown.escape_ascii())).to_string()
}

/// Returns the user key of a region boundary, which is encoded unless it is a raw key.
fn boundary_text(key: &[u8]) -> String {
    let decoded = codec::bytes::decode_bytes(&mut &*key).ok();
    match key.is_empty() {
        true => String::new(),
        false => key_text(decoded.as_deref().unwrap_or(key)),
    }
}

async fn overview(http: &Http) -> HttpResult<Value> {
    let shared = http.shared();
    let health::Check { survey, report } = health::check(shared).await?;
    let (count, running) = shared.scheduler.with_operators(|all| {
        let shown = all.iter().take(ROWS_MAX).map(|(operator, done)| {
            json!({
                "region": operator.region_id.to_string(),
                "reason": operator.reason.name(),
                "done": done,
                "steps": operator.steps.len(),
            })
        });
        (all.iter().count(), shown.collect::<Vec<_>>())
    });
    let leader = shared.member()?.get_member_id();
    let members = survey.members.iter().map(|it| {
        json!({
            "name": it.member.get_name(),
            "url": it.member.get_client_urls().join(","),
            "role": match it.is_voter {
                _ if it.member.get_member_id() == leader => "leader",
                true => "follower",
                false => "learner",
            },
            "reachable": it.is_reachable,
        })
    });
    let stores = survey.stores.values().map(|it| store(&survey, it));
    let heat_map = heat_map(&shared.scheduler.traffic().history, boundary_text);
    Ok(json!({
        "cluster-id": shared.cluster_id.to_string(),
        "unix-ms": survey.unix_ms,
        "report": report,
        "zone-label": zone_label(&survey),
        "stores": stores.collect::<Vec<_>>(),
        "members": members.collect::<Vec<_>>(),
        "regions": shared.cluster.read(|state| notable_regions(state, &survey)),
        "history": shared.monitor.history(),
        "heat-map": heat_map,
        "operator-count": count,
        "operators": running,
        "lock-waits": lock_waits(&survey),
        "gc": gc::progress(http),
    }))
}

fn zone_label(survey: &Survey) -> &str {
    survey
        .settings
        .location_labels
        .first()
        .map_or("zone", String::as_str)
}

fn store(survey: &Survey, health: &StoreHealth) -> Value {
    let (id, (available, capacity)) = (health.store.get_id(), health.space());
    let leaders = health
        .probe()
        .map(|it| it.groups.iter().map(|it| it.count).sum::<u64>());
    let state = match health.reach {
        _ if health.store.get_physically_destroyed() => "destroyed",
        Reach::Unreachable => "unreachable",
        _ if !health.is_live() => "stopping",
        _ if health.store.get_state() == StoreState::Offline => "leaving",
        Reach::Probed(..) | Reach::Running => "up",
    };
    json!({
        "id": id.to_string(),
        "address": health.store.get_address(),
        "zone": health.label(zone_label(survey)),
        "state": state,
        "replicas": health.probe().map_or(health.stats.get_region_count().into(), |it| it.replicas),
        "leaders": leaders,
        "available": available,
        "capacity": capacity,
    })
}

/// Returns the regions with an unhealthy replica, and then the largest ones.
fn notable_regions(state: &PdState, survey: &Survey) -> Vec<Value> {
    let is_down = |info: &RegionInfo, store_id: u64| {
        let mut down = info.down_peers.iter();
        !survey.is_live(store_id) || down.any(|it| it.get_peer().get_store_id() == store_id)
    };
    let rank = |info: &RegionInfo| {
        let mut peers = info.region.get_peers().iter();
        (
            peers.any(|it| is_down(info, it.get_store_id())),
            info.approximate_size,
        )
    };
    let mut top: Vec<((bool, u64), &RegionInfo)> = Vec::new();
    for info in state.regions().scan(b"", b"") {
        let rank = rank(info);
        let place = top.partition_point(|(other, _)| *other >= rank);
        if place < ROWS_MAX {
            top.insert(place, (rank, info));
            top.truncate(ROWS_MAX);
        }
    }
    let row = |(_, info): (_, &RegionInfo)| {
        let stores = info.region.get_peers().iter().map(|it| it.get_store_id());
        let replicas =
            stores.map(|id| json!({ "store": id.to_string(), "down": is_down(info, id) }));
        json!({
            "id": info.region.get_id().to_string(),
            "start": boundary_text(info.region.get_start_key()),
            "end": boundary_text(info.region.get_end_key()),
            "leader": info.known_leader().map(|it| it.get_store_id().to_string()),
            "replicas": replicas.collect::<Vec<_>>(),
            "bytes": size_mib(info) << 20,
        })
    };
    top.into_iter().map(row).collect()
}

fn lock_waits(survey: &Survey) -> Vec<Value> {
    let probes = survey.stores.values().filter_map(StoreHealth::probe);
    let mut waits: Vec<_> = probes.flat_map(|it| &it.lock_waits).collect();
    waits.sort_by_key(|it| std::cmp::Reverse(it.wait_ms));
    let rows = waits.into_iter().take(ROWS_MAX).map(|it| {
        json!({
            "key": key_text(&it.key),
            "holder": it.holder.to_string(),
            "waiter": it.waiter.to_string(),
            "wait-ms": it.wait_ms,
        })
    });
    rows.collect()
}
