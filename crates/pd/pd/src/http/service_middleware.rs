//! `/service-middleware/config`: the audit and rate limit switches. Neither feature exists; the
//! switches are stored and reported because tools read and set them.

use std::collections::BTreeMap;

use axum::extract::State;
use pd_etcd::EtcdState;
use pd_scheduler::documents;
use serde_json::{Map, Value, json};

use super::{Body, Http, HttpResult, Json, bad_request};

/// The switches with their sections and the names of their limit lists. Each is on by default.
const SWITCHES: [(&str, &str, Option<&str>); 3] = [
    ("audit", "enable-audit", None),
    ("rate-limit", "enable-rate-limit", Some("limiter-config")),
    (
        "grpc-rate-limit",
        "enable-grpc-rate-limit",
        Some("grpc-limiter-config"),
    ),
];

/// The stored values, by switch name.
type Stored = BTreeMap<String, bool>;

fn key(cluster_id: u64) -> Vec<u8> {
    format!("/pd/{cluster_id}/service_middleware").into_bytes()
}

fn read(etcd: &EtcdState, cluster_id: u64) -> pd_scheduler::Result<Stored> {
    Ok(documents::read(etcd, &key(cluster_id))?.unwrap_or_default())
}

pub(super) async fn all(State(http): State<Http>) -> HttpResult<Json<Value>> {
    let stored = http.read_documents(read).await?;

    let mut config = Map::new();
    for (section, name, limits) in SWITCHES {
        let on = stored.get(name).copied().unwrap_or(true);
        // Clients expect booleans as strings.
        let mut entries = json!({ name: on.to_string() });
        if let Some(limits) = limits {
            entries[limits] = json!({});
        }
        config.insert(section.to_owned(), entries);
    }
    Ok(Json(config.into()))
}

pub(super) async fn set(
    State(http): State<Http>,
    Body(wanted): Body<Map<String, Value>>,
) -> HttpResult<Json<&'static str>> {
    if wanted.is_empty() {
        return Ok(Json("The input is empty."));
    }
    let mut switches = Stored::new();
    for (name, value) in wanted {
        let known = SWITCHES.into_iter().find(|(section, switch, _)| {
            name == *switch || name.split_once('.') == Some((section, switch))
        });
        let Some((_, switch, _)) = known else {
            return Err(bad_request(format!("config item {name} not found")));
        };
        let on = match &value {
            Value::Bool(on) => Some(*on),
            Value::String(text) => text.parse().ok(),
            _ => None,
        };
        let on =
            on.ok_or_else(|| bad_request(format!("config item {name}: {value} is not a boolean")))?;
        switches.insert(switch.to_owned(), on);
    }

    http.write(move |state, cluster_id| {
        let mut stored = read(state.etcd(), cluster_id)?;
        stored.extend(switches);
        documents::plan_put(state.etcd(), key(cluster_id), &json!(stored))
    })
    .await?;
    Ok(Json(
        "The service-middleware config is updated. Stored, but without effect.",
    ))
}
