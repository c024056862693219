//! Routes for the leader and region weights of stores, and for store limits in peers per minute.

use std::collections::BTreeMap;

use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use kvproto::metapb::Store;
use pd_core::state::PdState;
use pd_core::stores::is_removed;
use pd_scheduler::store_settings::{Limit, StoreSettings, Weight};
use serde::Deserialize;
use serde_json::{Map, Number, Value, json};

use super::{Body, Http, HttpError, HttpResult, Json, bad_request, http_error, number};
use crate::Error;

async fn change(
    http: &Http,
    edit: impl FnOnce(&PdState, &mut StoreSettings) -> pd_scheduler::Result<()> + Send + 'static,
) -> HttpResult<()> {
    let plan = move |state: &PdState, cluster_id| {
        StoreSettings::plan_edit(state, cluster_id, |settings| edit(state, settings))
    };

    let changed = http.write(plan).await;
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
        state.stores().find(id)?;
        settings.set_weight(id, weight);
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
        state.stores().find(id)?;
        if !wanted.passing {
            wanted.apply(settings.limit_mut(id));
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
            for limit in settings.all_limits_mut() {
                wanted.apply(limit);
            }
            return Ok(());
        };
        for info in state.stores().iter() {
            if wanted.fits(labels, &info.store) {
                wanted.apply(settings.limit_mut(info.store.get_id()));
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
        let settings = StoreSettings::stored(state.etcd(), cluster_id)?;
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
