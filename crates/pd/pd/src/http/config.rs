//! `/config`: reads all settings and changes some, permanently or with a TTL. Three of them are not
//! scheduling settings: the log level, the cluster version and the replication mode.
//!
//! A setting without effect is stored, because tools set and restore such settings, and the
//! response names it. `pd-ctl` discards the body of a 200 response, so it gets an error instead.

use axum::extract::{Query, State};
use axum::http::HeaderMap;
use pd_core::change::Change;
use pd_core::state::PdState;
use pd_core::version;
use pd_scheduler::placement_settings::has_effect;
use pd_scheduler::rules::RuleSet;
use pd_scheduler::settings::{MIN_RESOLVED_INTERVAL, Overrides};
use pd_scheduler::{rules, settings};
use semver::Version;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::{Body, Http, HttpResult, Json, bad_request, number};

async fn sections(http: &Http) -> HttpResult<Map<String, Value>> {
    let overrides = http.read_documents(settings::in_force).await?;
    Ok(settings::effective(&overrides))
}

async fn section(http: &Http, name: &str) -> HttpResult<Json<Value>> {
    let mut sections = sections(http).await?;
    Ok(Json(sections.remove(name).unwrap_or_default()))
}

/// Returns the default settings.
pub(super) async fn defaults() -> Json<Value> {
    let mut config = settings::effective(&Overrides::new());
    config.insert("replication-mode".to_owned(), mode());
    Json(config.into())
}

fn mode() -> Value {
    json!({ "replication-mode": "majority" })
}

pub(super) async fn replication_mode() -> Json<Value> {
    Json(mode())
}

pub(super) async fn all(State(http): State<Http>) -> HttpResult<Json<Value>> {
    let mut config = sections(&http).await?;
    let urls = |urls: &[String]| Value::from(urls.join(","));
    config.insert("name".to_owned(), http.config.name.clone().into());
    config.insert("client-urls".to_owned(), urls(&http.config.client_urls));
    let advertised = http.service.client_urls();
    config.insert("advertise-client-urls".to_owned(), urls(&advertised));
    let version = http
        .shared()
        .cluster
        .read(|state| state.stores().cluster_version());
    config.insert("cluster-version".to_owned(), version.into());
    config.insert("replication-mode".to_owned(), mode());
    Ok(Json(config.into()))
}

pub(super) async fn cluster_version(State(http): State<Http>) -> Json<String> {
    Json(
        http.shared()
            .cluster
            .read(|state| state.stores().cluster_version()),
    )
}

pub(super) async fn schedule(State(http): State<Http>) -> HttpResult<Json<Value>> {
    section(&http, "schedule").await
}

pub(super) async fn replication(State(http): State<Http>) -> HttpResult<Json<Value>> {
    section(&http, "replication").await
}

/// Returns the interval at which stores report their min resolved ts.
pub(super) async fn min_resolved_interval(http: &Http) -> HttpResult<String> {
    let sections = sections(http).await?;
    let interval = &sections["pd-server"][MIN_RESOLVED_INTERVAL];
    Ok(interval.as_str().unwrap_or_default().to_owned())
}

pub(super) async fn pd_server(State(http): State<Http>) -> HttpResult<Json<Value>> {
    section(&http, "pd-server").await
}

#[derive(Deserialize)]
pub(super) struct ClusterVersion {
    #[serde(rename = "cluster-version")]
    version: String,
}

pub(super) async fn set_cluster_version(
    State(http): State<Http>,
    Body(wanted): Body<ClusterVersion>,
) -> HttpResult<Json<&'static str>> {
    let wanted = OtherSettings {
        cluster_version: Some(cluster_version_of(&wanted.version.into())?),
        log_level: None,
    };
    wanted.apply(&http).await?;
    Ok(Json("The cluster version is updated."))
}

/// The new level as a JSON string.
pub(super) async fn set_log_level(
    State(http): State<Http>,
    Body(level): Body<Value>,
) -> HttpResult<Json<&'static str>> {
    let wanted = OtherSettings {
        cluster_version: None,
        log_level: Some(log_level(&level)?),
    };
    wanted.apply(&http).await?;
    Ok(Json("The log level is updated."))
}

fn log_level(value: &Value) -> HttpResult<logger::Level> {
    let text = value
        .as_str()
        .ok_or_else(|| bad_request("the log level is not a string"))?;
    text.parse()
        .map_err(|error: logger::InvalidLevel| bad_request(error.to_string()))
}

fn cluster_version_of(value: &Value) -> HttpResult<Version> {
    match value.as_str() {
        None | Some("") => Err(bad_request("the cluster version is missing")),
        Some(text) => Ok(version::parse(text)?),
    }
}

/// The settings that are not scheduling settings.
struct OtherSettings {
    cluster_version: Option<Version>,
    log_level: Option<logger::Level>,
}

impl OtherSettings {
    /// Removes them from a request and validates them.
    fn take(wanted: &mut Map<String, Value>) -> HttpResult<OtherSettings> {
        let mode = wanted.remove("replication-mode.replication-mode");
        if mode.is_some_and(|mode| mode != "majority") {
            return Err(bad_request("the replication mode can be \"majority\" only"));
        }
        let level = wanted.remove("log.level");
        let version = wanted.remove("cluster-version");
        Ok(OtherSettings {
            log_level: level.as_ref().map(log_level).transpose()?,
            cluster_version: version.as_ref().map(cluster_version_of).transpose()?,
        })
    }

    async fn apply(self, http: &Http) -> HttpResult<()> {
        if let Some(level) = self.log_level {
            let set = http.config.on_log_level.as_ref();
            let set = set.ok_or_else(|| {
                let text =
                    "the log level belongs to the whole process: set it on the status server";
                bad_request(text)
            })?;
            set(level);
        }
        if let Some(version) = self.cluster_version {
            let plan = move |state: &PdState| Ok((state.stores().plan_set_version(version)?, ()));
            http.shared().cluster.mutate(plan).await?;
        }
        Ok(())
    }
}

#[derive(Deserialize)]
pub(super) struct Ttl {
    #[serde(rename = "ttlSecond")]
    seconds: Option<String>,
}

pub(super) async fn set(
    State(http): State<Http>,
    Query(ttl): Query<Ttl>,
    headers: HeaderMap,
    Body(mut wanted): Body<Map<String, Value>>,
) -> HttpResult<Json<String>> {
    let Some(seconds) = ttl.seconds else {
        let other = OtherSettings::take(&mut wanted)?;
        let wanted = settings::check(wanted, None)?;
        if headers
            .get("x-caller-id")
            .is_some_and(|caller| caller == "pd-ctl")
            && let Some(name) = wanted.keys().find(|name| !has_effect(name))
        {
            return Err(bad_request(format!(
                "config item {name} is not supported: it would have no effect"
            )));
        }
        check_default_rule(&http, &wanted).await?;
        check_isolation_level(&http, &wanted).await?;
        other.apply(&http).await?;
        let response = updated("The config is updated.", &wanted);
        if !wanted.is_empty() {
            store(&http, wanted).await?;
        }
        return Ok(response);
    };
    let wanted = settings::check(wanted, None)?;
    let seconds: i64 = number("ttlSecond", &seconds)?;
    settings::check_ttl(&wanted)?;
    if seconds > 0 {
        let response = updated("The ttl config is updated.", &wanted);
        store_for(&http, wanted, seconds).await?;
        return Ok(response);
    }

    http.write(move |state, cluster_id| {
        settings::plan_delete_temporary(state.etcd(), cluster_id, &wanted)
    })
    .await?;
    Ok(Json("The ttl config is deleted.".to_owned()))
}

pub(super) async fn set_schedule(
    State(http): State<Http>,
    Body(wanted): Body<Map<String, Value>>,
) -> HttpResult<Json<String>> {
    let wanted = settings::check(wanted, Some("schedule"))?;
    let response = updated("The scheduling configs are updated.", &wanted);
    store(&http, wanted).await?;
    Ok(response)
}

pub(super) async fn set_replication(
    State(http): State<Http>,
    Body(wanted): Body<Map<String, Value>>,
) -> HttpResult<Json<String>> {
    let wanted = settings::check(wanted, Some("replication"))?;
    check_default_rule(&http, &wanted).await?;
    check_isolation_level(&http, &wanted).await?;
    let response = updated("The replication config is updated.", &wanted);
    store(&http, wanted).await?;
    Ok(response)
}

/// Rejects a change of the settings that only the default rule uses, if that has been replaced.
async fn check_default_rule(http: &Http, wanted: &Overrides) -> HttpResult<()> {
    let Json(current) = section(http, "replication").await?;
    let changes = |name: &&str| {
        let value = wanted.get(&format!("replication.{name}"));
        value.is_some_and(|value| *value != current[name])
    };
    let mut names = ["max-replicas", "location-labels", "isolation-level"].into_iter();
    let Some(name) = names.find(changes) else {
        return Ok(());
    };

    let settings_take_effect = http.read_documents(|etcd, cluster_id| {
        Ok(!rules::are_enabled(etcd, cluster_id)?
            || RuleSet::load(etcd, cluster_id)?.has_plain_default())
    });
    match settings_take_effect.await? {
        true => Ok(()),
        false => Err(bad_request(format!(
            "{name} would have no effect: the placement rule pd/default was edited or deleted, so update the rules instead"
        ))),
    }
}

/// Rejects a new `isolation-level` that would have no effect.
async fn check_isolation_level(http: &Http, wanted: &Overrides) -> HttpResult<()> {
    let level = wanted.get("replication.isolation-level");
    let Some(level) = level
        .and_then(Value::as_str)
        .filter(|level| !level.is_empty())
    else {
        return Ok(());
    };
    let Json(current) = section(http, "replication").await?;
    let labels = wanted.get("replication.location-labels");
    let labels = labels.unwrap_or(&current["location-labels"]).as_str();
    let mut labels = labels.unwrap_or_default().split(',');
    match labels.any(|label| label.trim() == level) {
        true => Ok(()),
        false => Err(bad_request(
            "isolation-level must be one of location-labels or empty",
        )),
    }
}

/// Returns `text`, followed by the settings that are stored without an effect.
fn updated(text: &str, wanted: &Overrides) -> Json<String> {
    let unused = wanted.keys().filter(|name| !has_effect(name));
    let unused: Vec<&str> = unused.map(String::as_str).collect();
    Json(match unused.is_empty() {
        true => text.to_owned(),
        false => format!("{text} Stored, but without effect: {}.", unused.join(", ")),
    })
}

/// Stores settings permanently, in the config document.
async fn store(http: &Http, wanted: Overrides) -> HttpResult<()> {
    let plan = move |state: &PdState, cluster_id| settings::plan(state.etcd(), cluster_id, wanted);
    Ok(http.write(plan).await?)
}

/// Stores settings with a TTL, as keys with a lease. A crash between the two writes leaves only a
/// lease, which expires.
async fn store_for(http: &Http, wanted: Overrides, seconds: i64) -> HttpResult<()> {
    let runtime = &http.shared().runtime;
    let now = runtime.clock.now();
    // A lease id is a positive `i64`.
    let lease_id = (runtime.rng.u64() >> 1).max(1).cast_signed();

    http.write(move |state, _| {
        let (changes, _) = state.etcd().plan_lease_grant(lease_id, seconds, now)?;
        Ok(changes.into_iter().map(Change::Etcd).collect())
    })
    .await?;

    http.write(move |state, cluster_id| {
        settings::plan_temporary(state.etcd(), cluster_id, &wanted, lease_id)
    })
    .await?;
    Ok(())
}
