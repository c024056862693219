//! Routes under `/config/region-label`, for the rules that label key ranges.

use axum::extract::{Path, State};
use pd_core::state::PdState;
use pd_scheduler::format::or_empty;
use pd_scheduler::region_labels;
use pd_scheduler::region_labels::Rule;
use serde::Deserialize;

use super::{Body, Http, HttpResult, Json};

async fn rules(http: &Http) -> HttpResult<Vec<Rule>> {
    let cluster_id = http.shared().cluster_id;
    let now = http.service.unix_nanos();
    http.read(|state| Ok(region_labels::all(state.etcd(), cluster_id, now)?))
        .await
}

pub(super) async fn all(State(http): State<Http>) -> HttpResult<Json<Vec<Rule>>> {
    Ok(Json(rules(&http).await?))
}

/// Returns the rules with these ids. An id without a rule is skipped.
pub(super) async fn some(
    State(http): State<Http>,
    Body(ids): Body<Vec<String>>,
) -> HttpResult<Json<Vec<Rule>>> {
    let mut rules = rules(&http).await?;
    rules.retain(|rule| ids.contains(&rule.id));
    Ok(Json(rules))
}

pub(super) async fn one(
    State(http): State<Http>,
    Path(id): Path<String>,
) -> HttpResult<Json<Rule>> {
    let cluster_id = http.shared().cluster_id;
    let now = http.service.unix_nanos();
    let look = |state: &PdState| Ok(region_labels::find(state.etcd(), cluster_id, &id, now)?);
    Ok(Json(http.read(look).await?))
}

pub(super) async fn remove(
    State(http): State<Http>,
    Path(id): Path<String>,
) -> HttpResult<&'static str> {
    let now = http.service.unix_nanos();
    http.write(move |state, cluster_id| {
        state.check_bootstrapped()?;
        region_labels::plan_delete(state.etcd(), cluster_id, &id, now)
    })
    .await?;
    Ok("Delete rule successfully.")
}

pub(super) async fn set(
    State(http): State<Http>,
    Body(rule): Body<Rule>,
) -> HttpResult<Json<&'static str>> {
    let patch = Patch {
        sets: vec![rule],
        deletes: Vec::new(),
    };
    patch.apply(&http).await?;
    Ok(Json("Update region label rule successfully."))
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Patch {
    #[serde(deserialize_with = "or_empty")]
    sets: Vec<Rule>,
    #[serde(deserialize_with = "or_empty")]
    deletes: Vec<String>,
}

pub(super) async fn patch(
    State(http): State<Http>,
    Body(patch): Body<Patch>,
) -> HttpResult<Json<&'static str>> {
    patch.apply(&http).await?;
    Ok(Json("Update region label rules successfully."))
}

impl Patch {
    /// Validates all rules before it stores any. A patch that exceeds the size of a transaction is
    /// stored in several.
    async fn apply(self, http: &Http) -> HttpResult<()> {
        let now = http.service.unix_nanos();
        let writes = region_labels::check_patch(self.sets, self.deletes, now)?;

        let check = |state: &PdState| Ok(region_labels::check_boundaries(state, &writes)?);
        http.read(check).await?;

        let limit = |state: &PdState| Ok(state.etcd().limits().txn_operations_max);
        let operations_max = http.read(limit).await?.max(1);
        for chunk in writes.chunks(operations_max) {
            let chunk = chunk.to_vec();
            http.write(move |state, cluster_id| {
                region_labels::plan_writes(state.etcd(), cluster_id, &chunk)
            })
            .await?;
        }

        http.write(move |state, cluster_id| {
            region_labels::plan_delete_expired(state.etcd(), cluster_id, now)
        })
        .await?;
        Ok(())
    }
}
