//! Per-store settings: leader and region weights, and store limits in peers per minute. All are
//! stored in one document.

use std::collections::BTreeMap;

use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use kvproto::metapb::Store;
use pd_core::change::Change;
use pd_core::state::PdState;
use pd_core::stores::{find_store, is_removed};
use pd_etcd::EtcdState;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Number, Value, json};

use super::{Body, Http, HttpError, HttpResult, Json, bad_request, documents, http_error, number};
use crate::Error;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct StoreSettings {
    /// Of the stores that have none of their own.
    limit: Limit,
    limits: BTreeMap<u64, Limit>,
    weights: BTreeMap<u64, Weight>,
}

/// Peers a minute.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Limit {
    add_peer: Number,
    remove_peer: Number,
}

impl Default for Limit {
    fn default() -> Limit {
        Limit {
            add_peer: 15.into(),
            remove_peer: 15.into(),
        }
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Weight {
    pub(super) leader: Number,
    pub(super) region: Number,
}

impl Default for Weight {
    fn default() -> Weight {
        Weight {
            leader: 1.into(),
            region: 1.into(),
        }
    }
}

fn key(cluster_id: u64) -> Vec<u8> {
    format!("/pd/{cluster_id}/store_settings").into_bytes()
}

impl StoreSettings {
    pub(super) fn stored(etcd: &EtcdState, cluster_id: u64) -> StoreSettings {
        documents::read(etcd, &key(cluster_id)).unwrap_or_default()
    }

    pub(super) fn weight(&self, store_id: u64) -> Weight {
        self.weights.get(&store_id).cloned().unwrap_or_default()
    }

    fn limit(&self, store_id: u64) -> &Limit {
        self.limits.get(&store_id).unwrap_or(&self.limit)
    }

    /// Peers a minute that this store takes and gives.
    pub(super) fn rates(&self, store_id: u64) -> (f64, f64) {
        let limit = self.limit(store_id);
        let number = |number: &Number| number.as_f64().unwrap_or_default();
        (number(&limit.add_peer), number(&limit.remove_peer))
    }
}

async fn change(
    http: &Http,
    edit: impl FnOnce(&PdState, &mut StoreSettings) -> crate::Result<()> + Send + 'static,
) -> HttpResult<()> {
    let cluster_id = http.shared().cluster_id;
    let plan = move |state: &PdState| {
        state.check_bootstrapped()?;
        let mut settings = StoreSettings::stored(state.etcd(), cluster_id);
        edit(state, &mut settings)?;
        let put = documents::put(key(cluster_id), &json!(settings));
        let (changes, _) = state.etcd().plan_put(&put)?;
        Ok((changes.into_iter().map(Change::Etcd).collect(), ()))
    };
    let changed = http.shared().cluster.mutate(plan).await;
    changed.map_err(|error| match error {
        // Upstream PD returns 500 here, unlike when a store is read or removed.
        Error::EntryNotFound(text) => http_error(StatusCode::INTERNAL_SERVER_ERROR, text),
        error => error.into(),
    })
}

/// A number that a request has to name.
fn take(body: &Map<String, Value>, name: &str) -> Option<(Number, f64)> {
    let number = body.get(name)?.as_number()?;
    Some((number.clone(), number.as_f64()?))
}

pub(super) async fn set_weight(
    State(http): State<Http>,
    Path(id): Path<String>,
    Body(body): Body<Map<String, Value>>,
) -> HttpResult<Json<&'static str>> {
    let id: u64 = number("store", &id)?;
    let weight = |name: &str| match take(&body, name) {
        Some((weight, value)) if value >= 0.0 => Ok(weight),
        _ if !body.contains_key(name) => Err(bad_request(format!("{name} weight unset"))),
        _ => Err(bad_request(format!("bad format {name} weight"))),
    };
    let weight = Weight {
        leader: weight("leader")?,
        region: weight("region")?,
    };
    change(&http, move |state, settings| {
        find_store(state.stores(), id)?;
        settings.weights.insert(id, weight);
        Ok(())
    })
    .await?;
    Ok(Json("The store's weight is updated."))
}

/// A validated store limit request.
struct Wanted {
    rate: Number,
    adding: bool,
    removing: bool,
    /// Those with one of these labels; `None` is all.
    labels: Option<BTreeMap<String, String>>,
    /// Whether the limit has a TTL. Such a limit is accepted and ignored.
    passing: bool,
}

#[derive(Deserialize)]
pub(super) struct Ttl {
    #[serde(rename = "ttlSecond", default)]
    pub(super) seconds: String,
}

impl Wanted {
    fn parse(body: &Map<String, Value>, ttl: &Ttl) -> Result<Wanted, HttpError> {
        if !body.contains_key("rate") {
            return Err(bad_request("rate unset"));
        }
        let (rate, _) = take(body, "rate")
            .filter(|(_, rate)| *rate > 0.0)
            .ok_or_else(|| bad_request("invalid rate which should be larger than 0"))?;
        let (adding, removing) = match body.get("type").map(Value::as_str) {
            None => (true, true),
            Some(Some("add-peer" | "")) => (true, false),
            Some(Some("remove-peer")) => (false, true),
            Some(Some(_)) => return Err(bad_request("unknown type")),
            Some(None) => return Err(bad_request("bad format type")),
        };
        let labels = body.get("labels").cloned().map(serde_json::from_value);
        let labels = labels.transpose();
        let passing = match ttl.seconds.as_str() {
            "" => false,
            seconds => number::<i64>("ttlSecond", seconds)? > 0,
        };
        Ok(Wanted {
            rate,
            adding,
            removing,
            labels: labels.map_err(|error| bad_request(format!("labels: {error}")))?,
            passing,
        })
    }

    fn response(&self, success: &'static str) -> Json<&'static str> {
        Json(match self.passing {
            true => "Accepted, but without effect: store limits do not support ttlSecond.",
            false => success,
        })
    }

    fn apply(&self, limit: &mut Limit) {
        if self.adding {
            limit.add_peer = self.rate.clone();
        }
        if self.removing {
            limit.remove_peer = self.rate.clone();
        }
    }

    fn fits(&self, labels: &BTreeMap<String, String>, store: &Store) -> bool {
        let mut of_store = store.get_labels().iter();
        of_store.any(|label| {
            let wanted = labels.get(label.get_key());
            wanted.is_some_and(|value| value == label.get_value())
        })
    }
}

pub(super) async fn set_limit(
    State(http): State<Http>,
    Path(id): Path<String>,
    Query(ttl): Query<Ttl>,
    Body(body): Body<Map<String, Value>>,
) -> HttpResult<Json<&'static str>> {
    let id: u64 = number("store", &id)?;
    let wanted = Wanted::parse(&body, &ttl)?;
    let response = wanted.response("The store's limit is updated.");
    change(&http, move |state, settings| {
        find_store(state.stores(), id)?;
        if !wanted.passing {
            let mut limit = settings.limit(id).clone();
            wanted.apply(&mut limit);
            settings.limits.insert(id, limit);
        }
        Ok(())
    })
    .await?;
    Ok(response)
}

pub(super) async fn set_limits(
    State(http): State<Http>,
    Query(ttl): Query<Ttl>,
    Body(body): Body<Map<String, Value>>,
) -> HttpResult<Json<&'static str>> {
    let wanted = Wanted::parse(&body, &ttl)?;
    let mut response = wanted.response("Set store limit successfully.");
    if let Some(labels) = &wanted.labels {
        let matches = |state: &PdState| {
            let mut stores = state.stores().iter();
            Ok(stores.any(|info| wanted.fits(labels, &info.store)))
        };
        if !http.read(matches).await? {
            response = Json("Accepted, but without effect: no store has one of these labels.");
        }
    }
    change(&http, move |state, settings| {
        if wanted.passing {
            return Ok(());
        }
        let Some(labels) = &wanted.labels else {
            wanted.apply(&mut settings.limit);
            settings
                .limits
                .values_mut()
                .for_each(|limit| wanted.apply(limit));
            return Ok(());
        };
        for info in state.stores().iter() {
            if wanted.fits(labels, &info.store) {
                let id = info.store.get_id();
                let mut limit = settings.limit(id).clone();
                wanted.apply(&mut limit);
                settings.limits.insert(id, limit);
            }
        }
        Ok(())
    })
    .await?;
    Ok(response)
}

pub(super) async fn limits(State(http): State<Http>) -> HttpResult<Json<Value>> {
    let cluster_id = http.shared().cluster_id;
    let look = |state: &PdState| {
        let settings = StoreSettings::stored(state.etcd(), cluster_id);
        let stores = state.stores().iter();
        let stores = stores.filter(|info| !is_removed(&info.store));
        let limits = stores.map(|info| {
            let id = info.store.get_id();
            (id.to_string(), json!(settings.limit(id)))
        });
        Ok(Value::Object(limits.collect()))
    };
    Ok(Json(http.read(look).await?))
}
