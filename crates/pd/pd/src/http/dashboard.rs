//! The web dashboard: a static page, the JSON document that it shows, and its lookup of a key.
//!
//! It is read-only and loads nothing from elsewhere. The document's size does not depend on the
//! number of regions. Keys in it follow `security.redact-info-log`, and 64-bit numbers are strings,
//! because JavaScript would round them.

use std::ops::RangeInclusive;

use axum::extract::{Path, Query, State};
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Redirect, Response};
use cluster_control::last_backup;
use kvproto::metapb::Peer;
use logger::Redacted;
use pd_core::gc::FOREVER;
use pd_core::regions::RegionInfo;
use pd_core::state::PdState;
use pd_health::{Check, KEPT_MS, StoreHealth, Survey};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::heat_map::heat_map;
use super::regions::size_mib;
use super::{Http, HttpResult, bad_request, gc, http_error};
use crate::health;
use crate::service::Shared;
use crate::service::global_config::value_of;

/// The maximum number of rows in a table.
const ROWS_MAX: usize = 20;
/// The time range of the history, unless the request names one.
const RANGE_SECONDS_DEFAULT: u64 = 30 * 60;
/// The bits of a timestamp below its milliseconds.
const LOGICAL_BITS: u32 = 18;
/// Under API V2 a key begins with one of these, and three bytes of its keyspace's id.
const RAW_MODE_BYTE: u8 = b'r';
const TXN_MODE_BYTE: u8 = b'x';
/// Longer keys are cut.
const KEY_BYTES_MAX: usize = 64;
/// Allows only the dashboard's own scripts and style sheet, should a key ever be taken for markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
                      img-src data:; frame-ancestors 'none'; base-uri 'none'; form-action 'none'";

/// The names and the texts of the modules that `app.js` imports.
pub(super) const MODULES: [(&str, &str); 4] = [
    ("elements.js", include_str!("../../dashboard/elements.js")),
    ("format.js", include_str!("../../dashboard/format.js")),
    ("plots.js", include_str!("../../dashboard/plots.js")),
    ("view.js", include_str!("../../dashboard/view.js")),
];

fn respond(kind: &'static str, body: impl IntoResponse) -> Response {
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::CACHE_CONTROL, "no-store"),
    ];
    (headers, body).into_response()
}

fn respond_json(document: &Value) -> Response {
    respond("application/json", document.to_string())
}

fn parameters<T: DeserializeOwned>(uri: &Uri) -> HttpResult<T> {
    match Query::try_from_uri(uri) {
        Ok(Query(parameters)) => Ok(parameters),
        Err(error) => Err(bad_request(error.body_text())),
    }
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
    javascript(include_str!("../../dashboard/app.js"))
}

pub(super) fn javascript(text: &'static str) -> Response {
    respond("text/javascript; charset=utf-8", text)
}

pub(super) async fn style() -> Response {
    let text = include_str!("../../dashboard/style.css");
    respond("text/css; charset=utf-8", text)
}

pub(super) async fn asset(
    State(http): State<Http>,
    Path(name): Path<String>,
    uri: Uri,
) -> HttpResult<Response> {
    Ok(match name.as_str() {
        "app.js" => script().await,
        "style.css" => style().await,
        "overview.json" => respond_json(&overview(&http, parameters(&uri)?).await?),
        "region.json" => respond_json(&region_of_key(&http, parameters(&uri)?).await?),
        _ => match MODULES.iter().find(|(module, _)| *module == name) {
            Some((_, text)) => javascript(text),
            None => return Err(http_error(StatusCode::NOT_FOUND, "404 page not found")),
        },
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

/// The time range of the plots and the event log.
#[derive(Deserialize)]
struct TimeRange {
    seconds: Option<u64>,
    /// Milliseconds since the Unix epoch. The default is now.
    until: Option<u64>,
}

impl TimeRange {
    fn milliseconds(&self, now_ms: u64) -> RangeInclusive<u64> {
        let seconds = self.seconds.unwrap_or(RANGE_SECONDS_DEFAULT);
        let length_ms = seconds.clamp(1, KEPT_MS / 1000) * 1000;

        let to_ms = self.until.unwrap_or(now_ms).min(now_ms);
        to_ms.saturating_sub(length_ms)..=to_ms
    }
}

async fn overview(http: &Http, range: TimeRange) -> HttpResult<Value> {
    let shared = http.shared();
    let Check { survey, report } = health::check(shared).await?;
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
            "server": survey.member_name(it),
            "url": it.member.get_client_urls().join(","),
            "role": match it.is_voter {
                _ if it.member.get_member_id() == leader => "leader",
                true => "follower",
                false => "learner",
            },
            "reachable": it.is_reachable,
        })
    });
    let stores = survey.stores.values();
    let stores = stores.map(|health| store(shared, &survey, health));

    let range_ms = range.milliseconds(survey.unix_ms);
    let history = shared.monitor.view(range_ms.clone());
    let heat_map = heat_map(&shared.scheduler.traffic().history, boundary_text);
    Ok(json!({
        "cluster-id": shared.cluster_id.to_string(),
        "unix-ms": survey.unix_ms,
        "report": report,
        "zone-label": zone_label(&survey),
        "stores": stores.collect::<Vec<_>>(),
        "members": members.collect::<Vec<_>>(),
        "regions": shared.cluster.read(|state| notable_regions(state, &survey)),
        "from-ms": range_ms.start(),
        "to-ms": range_ms.end(),
        "step-ms": history.step_ms,
        "history": history.samples,
        "latest-sample": shared.monitor.latest_sample(),
        "events": history.events,
        "event-count": history.event_count,
        "jobs": health::running_jobs(shared, &survey),
        "last-backups": last_backups(shared),
        "barriers": barriers(shared),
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

fn store(shared: &Shared, survey: &Survey, health: &StoreHealth) -> Value {
    let (id, (available, capacity)) = (health.store.get_id(), health.space());
    let leaders = health
        .probe()
        .map(|it| it.groups.iter().map(|it| it.count).sum::<u64>());

    // A new PD leader has no heartbeat of a store that is down, but it knows the regions.
    let count_replicas = |state: &PdState| {
        let regions = state.regions().scan(b"", b"");
        let peers = regions.flat_map(|info| info.region.get_peers());
        peers.filter(|peer| peer.get_store_id() == id).count() as u64
    };
    let replicas = match health.probe() {
        Some(probe) => probe.replicas,
        None => shared.cluster.read(count_replicas),
    };

    json!({
        "id": id.to_string(),
        "name": survey.server_name(id),
        "address": health.store.get_address(),
        "zone": health.label(zone_label(survey)),
        "state": health.status(),
        "version": health.store.get_version(),
        "release": health.release(),
        "commit": health.store.get_git_hash(),
        "started-ms": health.store.get_start_timestamp().saturating_mul(1000),
        "usage": health.usage(),
        "replicas": replicas,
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
    let row = |(_, info)| region_row(info, |store_id| is_down(info, store_id));
    top.into_iter().map(row).collect()
}

fn region_row(info: &RegionInfo, is_down: impl Fn(u64) -> bool) -> Value {
    let stores = info.region.get_peers().iter().map(Peer::get_store_id);
    let replicas = stores.map(|id| json!({ "store": id.to_string(), "down": is_down(id) }));

    json!({
        "id": info.region.get_id().to_string(),
        "start": boundary_text(info.region.get_start_key()),
        "end": boundary_text(info.region.get_end_key()),
        "leader": info.known_leader().map(|peer| peer.get_store_id().to_string()),
        "replicas": replicas.collect::<Vec<_>>(),
        "bytes": size_mib(info) << 20,
    })
}

/// A key as an application names it.
#[derive(Deserialize)]
struct KeyLookup {
    hex: String,
    #[serde(default)]
    raw: bool,
    /// Empty in a cluster without keyspaces.
    #[serde(default)]
    keyspace: String,
}

async fn region_of_key(http: &Http, lookup: KeyLookup) -> HttpResult<Value> {
    let mut key = hex::decode(&lookup.hex).map_err(|error| bad_request(format!("hex: {error}")))?;
    let cluster = &http.shared().cluster;

    let has_keyspace = !lookup.keyspace.is_empty();
    if has_keyspace {
        let id_of = |state: &PdState| Ok(state.keyspaces().by_name(&lookup.keyspace)?.get_id());
        let [_, id_bytes @ ..] = cluster.read_bootstrapped(id_of)?.to_be_bytes();

        let mode_byte = if lookup.raw {
            RAW_MODE_BYTE
        } else {
            TXN_MODE_BYTE
        };
        key = [&[mode_byte][..], &id_bytes, &key].concat();
    }

    // Only raw keys outside keyspaces are region boundaries as they are.
    let is_transactional = !lookup.raw;
    if is_transactional || has_keyspace {
        let request_key = std::mem::take(&mut key);
        codec::bytes::encode_bytes(&mut key, &request_key);
    }

    let row_of = |info: &RegionInfo| {
        let down_peers = || info.down_peers.iter().map(|stats| stats.get_peer());
        region_row(info, |id| {
            down_peers().any(|peer| peer.get_store_id() == id)
        })
    };
    let find = |state: &PdState| Ok(state.regions().find(&key).map(row_of));
    Ok(cluster.read_regions(find).await?.into())
}

/// Returns when the last backup of the whole cluster was completed, for each kind of key.
fn last_backups(shared: &Shared) -> Vec<Value> {
    let row = |kind: &str| {
        let name = last_backup::config_name(kind);
        let value = shared.cluster.read(|state| value_of(state.etcd(), &name))?;
        let seconds: u64 = String::from_utf8(value).ok()?.parse().ok()?;

        Some(json!({ "kind": kind, "unix-ms": seconds.saturating_mul(1000) }))
    };
    last_backup::KINDS.into_iter().filter_map(row).collect()
}

/// Returns the oldest GC barriers, and the number of all.
fn barriers(shared: &Shared) -> Value {
    let now = shared.oracle.moment();

    shared.cluster.read(|state| {
        let mut barriers = Vec::from_iter(state.gc().all_live_barriers(now));
        barriers.sort_by_key(|(_, barrier)| barrier.ts);

        let rows = barriers.iter().take(ROWS_MAX).map(|(id, barrier)| {
            let expires = barrier.expires_at != FOREVER;
            json!({
                "id": id,
                "unix-ms": barrier.ts >> LOGICAL_BITS,
                "expires-ms": expires.then(|| barrier.expires_at.saturating_mul(1000)),
            })
        });
        json!({ "oldest": Vec::from_iter(rows), "count": barriers.len() })
    })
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
