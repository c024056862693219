//! Routes for placement rules, rule groups and bundles. While `enable-placement-rules` is off they
//! return 412, and the stored rules have no effect.

use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use pd_core::regions::before_end;
use pd_core::state::PdState;
use pd_scheduler::rules::{Bundle, RuleSet, RuleSpec, are_enabled, plan_edit};
use pd_scheduler::{Error, Result};
use placement::{Peer, Role};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Body, Http, HttpResult, Json, bad_request, http_error, number};

type Done = HttpResult<Json<&'static str>>;

async fn load(http: &Http) -> HttpResult<RuleSet> {
    let cluster_id = http.shared().cluster_id;
    let look = |state: &PdState| {
        if !are_enabled(state.etcd(), cluster_id)? {
            return Ok(None);
        }
        Ok(Some(RuleSet::load(state.etcd(), cluster_id)?))
    };

    http.read(look).await?.ok_or_else(disabled)
}

fn disabled() -> super::HttpError {
    let text = "placement rules feature is disabled";
    http_error(StatusCode::PRECONDITION_FAILED, text)
}

async fn edit(
    http: &Http,
    done: &'static str,
    edit: impl FnOnce(&mut RuleSet) -> Result<()> + Send + 'static,
) -> Done {
    let cluster_id = http.shared().cluster_id;
    let look = |state: &PdState| Ok(are_enabled(state.etcd(), cluster_id)?);
    if !http.read(look).await? {
        return Err(disabled());
    }

    http.write(move |state, cluster_id| plan_edit(state, cluster_id, edit))
        .await?;
    Ok(Json(done))
}

async fn rules(http: &Http) -> HttpResult<impl Iterator<Item = RuleSpec> + use<>> {
    let bundles = load(http).await?.bundles();
    Ok(bundles.into_iter().flat_map(|bundle| bundle.rules))
}

pub(super) async fn all(State(http): State<Http>) -> HttpResult<Json<Vec<RuleSpec>>> {
    Ok(Json(rules(&http).await?.collect()))
}

pub(super) async fn set_all(State(http): State<Http>, Body(rules): Body<Vec<RuleSpec>>) -> Done {
    edit(&http, "Update rules successfully.", |set| {
        rules.into_iter().for_each(|rule| set.put_rule(rule));
        Ok(())
    })
    .await
}

pub(super) async fn set_one(State(http): State<Http>, Body(rule): Body<RuleSpec>) -> Done {
    set_all(State(http), Body(vec![rule])).await?;
    Ok(Json("Update rule successfully."))
}

#[derive(Deserialize)]
pub(super) struct Operation {
    #[serde(flatten)]
    rule: RuleSpec,
    action: Action,
    #[serde(default)]
    delete_by_id_prefix: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Action {
    Add,
    Del,
}

/// `POST /config/rules/batch`
pub(super) async fn batch(
    State(http): State<Http>,
    Path(rest): Path<String>,
    Body(operations): Body<Vec<Operation>>,
) -> Done {
    if rest != "batch" {
        return Err(no_page());
    }
    edit(&http, "Batch operations successfully.", |set| {
        for operation in operations {
            let rule = operation.rule;
            match operation.action {
                Action::Add => set.put_rule(rule),
                Action::Del if operation.delete_by_id_prefix => {
                    set.delete_rules_by_prefix(&rule.group_id, &rule.id);
                }
                Action::Del => set.delete_rule(&rule.group_id, &rule.id),
            }
        }
        Ok(())
    })
    .await
}

fn no_page() -> super::HttpError {
    http_error(StatusCode::NOT_FOUND, "404 page not found")
}

/// `GET /config/rules/...`: the rules of a group, of a key or of a region.
pub(super) async fn some(
    State(http): State<Http>,
    Path(rest): Path<String>,
) -> HttpResult<Json<Value>> {
    let found: Vec<RuleSpec> = match rest.split_once('/').ok_or_else(no_page)? {
        ("group", group) => rules(&http)
            .await?
            .filter(|rule| rule.group_id == group)
            .collect(),
        ("key", text) => {
            let key =
                hex::decode(text).map_err(|error| bad_request(format!("key {text:?}: {error}")))?;
            let covers = |[start, end]: [Vec<u8>; 2]| start <= key && before_end(&key, &end);
            rules(&http)
                .await?
                .filter(|rule| covers(rule.range()))
                .collect()
        }
        ("region", rest) => match rest.strip_suffix("/detail") {
            Some(id) => return detail(&http, number("region", id)?).await,
            None => in_force(&http, number("region", rest)?).await?,
        },
        _ => return Err(no_page()),
    };
    Ok(Json(json!(found)))
}

/// Returns the rules in force at the start of a region.
async fn in_force(http: &Http, region_id: u64) -> HttpResult<Vec<RuleSpec>> {
    let set = load(http).await?;
    let look = |state: &PdState| {
        let info = state
            .regions()
            .get(region_id)
            .ok_or(Error::RegionNotFound(region_id))?;
        Ok(info.region.get_start_key().to_vec())
    };
    let start = http.read(look).await?;
    Ok(set.rules_at(&start))
}

/// Returns which peers of a region serve which rule. `summary`, `obstacle` and `notes` are not in
/// upstream PD's response.
async fn detail(http: &Http, region_id: u64) -> HttpResult<Json<Value>> {
    let specs = in_force(http, region_id).await?;

    let shared = http.shared();
    let found = shared.scheduler.with_view(&shared.cluster, |indexed| {
        let region = indexed.view().regions.get(&region_id)?;
        Some((indexed.explain(region), indexed.policy(region_id).cloned()))
    })?;
    let (explanation, policy) = found.ok_or(Error::RegionNotFound(region_id))?;

    let peers = |peers: &[Peer]| -> Value {
        let role = |peer: &Peer| u8::from(peer.role == Role::Learner);
        let json =
            |peer: &Peer| json!({ "id": peer.id, "store_id": peer.store_id, "role": role(peer) });
        peers.iter().map(json).collect()
    };
    let fits = explanation.fits.iter().map(|fit| {
        json!({
            "rule": specs.iter().find(|spec| spec.name() == fit.rule.name),
            "summary": fit.rule.to_string(),
            "peers": peers(&fit.peers),
            "peers-different-role": peers(&fit.with_wrong_role),
            "isolation-score": fit.isolation,
            "witness-score": 0,
            "obstacle": fit.obstacle,
        })
    });

    let policy = policy.unwrap_or_default();
    let notes = [
        (
            policy.denies_scheduling,
            "the label schedule=deny keeps the schedulers away from it",
        ),
        (
            policy.spans_rules,
            "other rules apply to a later part of it, so PD splits it first",
        ),
    ];
    let notes = notes
        .iter()
        .filter(|(holds, _)| *holds)
        .map(|(_, text)| text);
    Ok(Json(json!({
        "rule-fits": fits.collect::<Vec<_>>(),
        "orphan-peers": peers(&explanation.orphans),
        "notes": notes.collect::<Vec<_>>(),
    })))
}

fn group_and_id(rest: &str) -> HttpResult<(String, String)> {
    let (group, id) = rest.split_once('/').ok_or_else(no_page)?;
    Ok((group.to_owned(), id.to_owned()))
}

pub(super) async fn one(
    State(http): State<Http>,
    Path(rest): Path<String>,
) -> HttpResult<Json<RuleSpec>> {
    let (group, id) = group_and_id(&rest)?;
    let found = rules(&http)
        .await?
        .find(|rule| rule.group_id == group && rule.id == id);
    let missing = || Error::NotFound(format!("rule {rest} not found"));
    Ok(Json(found.ok_or_else(missing)?))
}

/// A rule that does not exist is no error: clients repeat the request.
pub(super) async fn delete(State(http): State<Http>, Path(rest): Path<String>) -> Done {
    let (group, id) = group_and_id(&rest)?;
    edit(&http, "Delete rule successfully.", move |set| {
        set.delete_rule(&group, &id);
        Ok(())
    })
    .await
}

/// The settings of a group.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Group {
    id: String,
    index: i64,
    #[serde(rename = "override")]
    overrides: bool,
}

pub(super) async fn groups(State(http): State<Http>) -> HttpResult<Json<Vec<Group>>> {
    let groups = load(&http)
        .await?
        .bundles()
        .into_iter()
        .map(|bundle| Group {
            id: bundle.group_id,
            index: bundle.group_index,
            overrides: bundle.group_override,
        });
    Ok(Json(groups.collect()))
}

pub(super) async fn group(
    State(http): State<Http>,
    Path(id): Path<String>,
) -> HttpResult<Json<Group>> {
    let found = groups(State(http))
        .await?
        .0
        .into_iter()
        .find(|group| group.id == id);
    let missing = || Error::NotFound(format!("rule group {id} not found"));
    Ok(Json(found.ok_or_else(missing)?))
}

pub(super) async fn set_group(State(http): State<Http>, Body(group): Body<Group>) -> Done {
    if group.id.is_empty() {
        return Err(bad_request("a rule group needs an id"));
    }
    edit(&http, "Update rule group successfully.", move |set| {
        set.configure_group(&group.id, group.index, group.overrides);
        Ok(())
    })
    .await
}

/// Resets the settings of a group. Its rules stay.
pub(super) async fn delete_group(State(http): State<Http>, Path(id): Path<String>) -> Done {
    let reset = Group {
        id,
        ..Group::default()
    };
    set_group(State(http), Body(reset)).await?;
    Ok(Json("Delete rule group successfully."))
}

pub(super) async fn bundles(State(http): State<Http>) -> HttpResult<Json<Vec<Bundle>>> {
    Ok(Json(load(&http).await?.bundles()))
}

/// Query parameters that count by their presence, as in upstream PD.
#[derive(Deserialize)]
pub(super) struct Switches {
    partial: Option<String>,
    regexp: Option<String>,
}

pub(super) async fn set_bundles(
    State(http): State<Http>,
    Query(switches): Query<Switches>,
    Body(bundles): Body<Vec<Bundle>>,
) -> Done {
    let put = move |set: &mut RuleSet| {
        if switches.partial.is_none() {
            set.delete_groups(|_| true);
        }
        set.put_bundles(bundles)
    };
    edit(&http, "Update rules and groups successfully.", put).await
}

pub(super) async fn bundle(
    State(http): State<Http>,
    Path(group): Path<String>,
) -> HttpResult<Json<Bundle>> {
    let mut all = load(&http).await?.bundles().into_iter();
    let found = all.find(|bundle| bundle.group_id == group);
    Ok(Json(found.unwrap_or_else(|| Bundle::empty(&group))))
}

pub(super) async fn set_bundle(
    State(http): State<Http>,
    Path(group): Path<String>,
    Body(mut bundle): Body<Bundle>,
) -> Done {
    if !bundle.group_id.is_empty() && bundle.group_id != group {
        let other = bundle.group_id;
        return Err(bad_request(format!(
            "group id {other} does not match request URI {group}"
        )));
    }
    bundle.group_id = group;
    let put = |set: &mut RuleSet| set.put_bundles(vec![bundle]);
    edit(&http, "Update group and rules successfully.", put).await
}

pub(super) async fn delete_bundle(
    State(http): State<Http>,
    Path(group): Path<String>,
    Query(switches): Query<Switches>,
) -> Done {
    if switches.regexp.is_some() {
        return Err(bad_request(
            "regexp is not supported: delete each group by its id",
        ));
    }
    edit(&http, "Delete group and rules successfully.", move |set| {
        set.delete_groups(|id| id == group);
        Ok(())
    })
    .await
}
