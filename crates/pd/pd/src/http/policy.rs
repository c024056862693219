//! Routes for the access policy. Each returns it, with the servers that have not confirmed it.

use access::{Grant, Keyspace, Mode, Policy, PolicyError, Prefix, Role};
use axum::Extension;
use axum::extract::State;
use axum::http::StatusCode;
use cluster_control::access_policy::AccessReport;
use cluster_control::settings::settings_of;
use pd_core::state::PdState;
use security::Caller;
use serde::{Deserialize, Serialize};

use super::{Body, Http, HttpResult, Json, bad_request, http_error};
use crate::Error;
use crate::access_control::{self, Change, ChangeError, Pending, Servers};

/// There is none without TLS.
type MaybeCaller = Option<Extension<Caller>>;

#[derive(Serialize)]
pub(super) struct PolicyStatus {
    policy: Policy,
    pending: Vec<Pending>,
}

/// A grant, or the grants to revoke. A misspelt field must not widen either.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct GrantBody {
    name: String,
    role: Option<Role>,
    keyspace: Option<String>,
    prefix: Option<Prefix>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ModeBody {
    mode: Mode,
}

pub(super) async fn show(State(http): State<Http>) -> HttpResult<Json<PolicyStatus>> {
    access_control::spread(http.shared(), Servers::Due).await?;

    let policy = access_control::reconcile(http.shared()).await;
    Ok(status(&http, policy))
}

pub(super) async fn grant(
    State(http): State<Http>,
    caller: MaybeCaller,
    Body(body): Body<GrantBody>,
) -> HttpResult<Json<PolicyStatus>> {
    let keyspace = match &body.keyspace {
        Some(name) => Some(http.read(|state| keyspace(state, name)).await?),
        None => None,
    };

    // Such a prefix would match no key, or those of several keyspaces.
    if body.prefix.is_some()
        && keyspace.is_none()
        && http.read(|state| Ok(has_api_v2(state))).await?
    {
        return Err(bad_request(
            "the cluster has API V2, so a prefix needs a keyspace: pass --keyspace",
        ));
    }

    let grant = Grant {
        name: body.name,
        role: body
            .role
            .ok_or_else(|| bad_request("a grant needs a role"))?,
        keyspace,
        prefix: body.prefix,
    };

    apply(&http, caller, Change::Grant(grant)).await
}

fn has_api_v2(state: &PdState) -> bool {
    state.stores().iter().any(|info| {
        let settings = settings_of(&info.store);
        settings
            .get("storage.api-version")
            .is_some_and(|version| version == "2")
    })
}

pub(super) async fn revoke(
    State(http): State<Http>,
    caller: MaybeCaller,
    Body(body): Body<GrantBody>,
) -> HttpResult<Json<PolicyStatus>> {
    let change = Change::Revoke {
        name: body.name,
        role: body.role,
        keyspace: body.keyspace,
        prefix: body.prefix,
    };

    apply(&http, caller, change).await
}

pub(super) async fn set_mode(
    State(http): State<Http>,
    caller: MaybeCaller,
    Body(body): Body<ModeBody>,
) -> HttpResult<Json<PolicyStatus>> {
    apply(&http, caller, Change::Mode(body.mode)).await
}

/// Under API V1 the prefix of a keyspace is an ordinary one, which raw requests could cross.
fn keyspace(state: &PdState, name: &str) -> crate::Result<Keyspace> {
    if !has_api_v2(state) {
        let text = "keyspaces need storage.api-version = 2: grant a prefix instead";
        return Err(Error::Refused(text.to_owned()));
    }

    Ok(Keyspace {
        id: state.keyspaces().by_name(name)?.get_id(),
        name: name.to_owned(),
    })
}

async fn apply(http: &Http, caller: MaybeCaller, change: Change) -> HttpResult<Json<PolicyStatus>> {
    let Some(Extension(caller)) = caller else {
        let text = "roles need TLS, because clients are known by the names in their certificates";
        return Err(http_error(StatusCode::CONFLICT, text));
    };

    match access_control::apply(http.shared(), &caller, change).await {
        Ok(policy) => Ok(status(http, policy)),
        Err(ChangeError::Invalid(error @ PolicyError::NoSuchGrant)) => {
            Err(http_error(StatusCode::NOT_FOUND, error.to_string()))
        }
        Err(ChangeError::Invalid(error)) => Err(bad_request(error.to_string())),
        Err(ChangeError::NotReady(reason)) => Err(http_error(StatusCode::CONFLICT, reason)),
        Err(ChangeError::Pd(error)) => Err(error.into()),
    }
}

fn status(http: &Http, policy: Policy) -> Json<PolicyStatus> {
    let leader = AccessReport {
        policy: policy.clone(),
        ..AccessReport::of(&http.shared().gate)
    };

    let pending = http.shared().access.pending(&leader);
    Json(PolicyStatus { policy, pending })
}
