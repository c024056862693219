//! What every PD server serves itself, in any role and without a leader: `Hello`, its own state,
//! and the requests that found or force a new cluster. `transfer_api` adds its routes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use access::FIRST_ADMIN;
use axum::Router;
use axum::body::Bytes;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use cluster_control::Floors;
use engine_traits::KvEngine;
use futures::channel::oneshot;
use futures::future::{FutureExt as _, ready};
use kvproto::metapb::Store;
use pd::{Error, Result};
use pd_etcd::meta_store::{EngineMetaStore, MetaStore as _};
use protobuf::Message as _;
use security::{Caller, REJECTION_WORDS};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::hello::{self, Hello};
use crate::roster::Roster;
use crate::running::{Force, Interruption};
use crate::{fence, force, lost_writes, records, transfer_api};

pub(crate) fn hello_service<E: KvEngine>(roster: &Arc<Roster<E>>) -> grpcio::Service {
    // gRPC may keep a handler after its server has ended, and the roster keeps the engine open.
    let roster = Arc::downgrade(roster);
    cluster_control::rpc::service(hello::PATH, move |theirs: Hello| {
        let ours = roster.upgrade().map(|it| it.respond(&theirs));
        ready(ours.ok_or_else(|| "the server is changing its role".to_owned())).boxed()
    })
}

pub(crate) fn routes<E: KvEngine>(roster: &Arc<Roster<E>>) -> Router {
    let show =
        |State(roster): State<Arc<Roster<E>>>| async move { respond(describe(&roster).await) };
    let force = |State(roster): State<Arc<Roster<E>>>, body: Bytes| async move {
        respond(force_new_cluster(&roster, &body).await)
    };

    let init =
        |State(roster): State<Arc<Roster<E>>>| async move { respond(allow_founding(&roster)) };

    // The layer covers the routes above it. The state of a new server shows nothing of a cluster
    // but its members, which every certificate may see.
    Router::new()
        .route("/pd/api/v1/admin/init", post(init))
        .route("/pd/api/v1/admin/unsafe/force-new-cluster", post(force))
        .merge(transfer_api::routes())
        .route_layer(from_fn_with_state(
            Arc::clone(roster),
            guard_new_server::<E>,
        ))
        .route("/pd/api/v1/member/self", get(show))
        .with_state(Arc::clone(roster))
}

pub(crate) fn respond(result: Result<Value>) -> Response {
    match result {
        Ok(value) => axum::Json(value).into_response(),
        Err(Error::Stopped) => {
            let reason = "this server is not the PD leader, or is changing its role";
            (StatusCode::SERVICE_UNAVAILABLE, axum::Json(reason)).into_response()
        }
        Err(error) => (StatusCode::BAD_REQUEST, axum::Json(error.to_string())).into_response(),
    }
}

/// Returns the server's copy of the metadata, which is empty if it has none.
pub(crate) fn metadata<E: KvEngine>(engine: &E) -> Result<EngineMetaStore<E>> {
    let store = if force::has_replica(engine)? {
        records::store(engine)
    } else if lost_writes::is_kept(engine)? {
        EngineMetaStore::with_prefix(engine.clone(), lost_writes::KEPT)
    } else {
        EngineMetaStore::new(engine.clone())
    };
    Ok(store)
}

async fn describe<E: KvEngine>(roster: &Roster<E>) -> Result<Value> {
    let status = roster.status().await;
    let has_leader = roster.has_live_leader().await;

    let had_replica = force::has_replica(roster.engine())?;
    let metadata = metadata(roster.engine())?;
    let has_metadata = pd_core::recovery::is_bootstrapped(&metadata)?;
    let floors = pd_core::recovery::stored_floors(&metadata)?.max(roster.local.floors());

    let fence = fence::token(&metadata)?;
    let copy_id = transfer_api::copy_id(&metadata)?;

    let stores = metadata.scan(b"store/")?.into_iter();
    let status_addresses: Vec<String> = stores
        .filter_map(|(_, value)| Store::parse_from_bytes(&value).ok())
        .filter(|store| !pd_core::stores::is_gone(store) && !store.get_status_address().is_empty())
        .map(|mut store| store.take_status_address())
        .collect();

    // A new role moves the metadata to other keys, so the reads above may have missed it.
    let is_changing_role = roster.is_forced.load(Ordering::SeqCst)
        || force::has_replica(roster.engine())? != had_replica;

    Ok(json!({
        "cluster-id": roster.identity.cluster_id,
        "member-id": roster.identity.member_id,
        "name": roster.me().get_name(),
        "has-leader": has_leader && fence.is_none(),
        "has-metadata": has_metadata,
        "is-changing-role": is_changing_role,
        "log": status.map_or((0, 0), |status| (status.hard_state.commit, status.log.1)),
        "floors": floors,
        "member-urls": roster.member_urls(),
        "status-addresses": status_addresses,
        "displaced-cluster": roster.displaced_cluster(),
        "awaits-import": transfer_api::awaits_import(roster),
        "copy-id": copy_id,
        "fence": fence,
        "master-key": roster.local.master_key,
        "protection": roster.local.protection,
    }))
}

/// Limits a new server to the admin of a new cluster. Such a server has no policy yet, so the gate
/// has admitted every certificate.
async fn guard_new_server<E: KvEngine>(
    State(roster): State<Arc<Roster<E>>>,
    request: Request,
    next: Next,
) -> Response {
    let has_new_store = roster.local.is_embedded() && roster.local.store_id().is_none();
    let is_new = roster.identity.cluster_id == 0 || has_new_store;

    // The request has a caller only with TLS.
    if let Some(caller) = request.extensions().get::<Caller>()
        && is_new
        && !caller.is_enforced()
        && !is_first_admin(caller)
    {
        let reason = format!(
            "{REJECTION_WORDS} {:?}: this server has no access policy yet, so the request needs a \
             certificate named {FIRST_ADMIN}, or that of a node",
            caller.name()
        );
        return (StatusCode::FORBIDDEN, axum::Json(reason)).into_response();
    }

    next.run(request).await
}

/// Returns whether `caller` may administer a new cluster.
fn is_first_admin(caller: &Caller) -> bool {
    caller.rights().is_node() || caller.names().iter().any(|name| name == FIRST_ADMIN)
}

/// Handles `tikv-ctl init`.
fn allow_founding<E: KvEngine>(roster: &Roster<E>) -> Result<Value> {
    let cluster_id = roster.identity.cluster_id;
    if cluster_id != 0 {
        let reason = format!("this server already belongs to cluster {cluster_id}");
        return Err(Error::Refused(reason));
    }

    if let Some(older) = roster.displaced_cluster() {
        let reason = format!("servers of cluster {older} look for their PD here");
        return Err(Error::Refused(reason));
    }

    if roster.may_have_missed_stores() {
        let reason = "this server has just started, and listens for stores of an existing cluster";
        return Err(Error::Refused(reason.to_owned()));
    }

    roster.local.record_init();
    Ok(json!("This server may now found a cluster."))
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct Wanted {
    cluster_id: u64,
    floors: Floors,
    /// The surviving stores, if PD has no metadata.
    store_ids: Option<BTreeSet<u64>>,
}

/// Fails if the cluster of this server has a PD leader, or can elect one.
pub(crate) async fn check_quorum_is_lost<E: KvEngine>(roster: &Roster<E>) -> Result<()> {
    let responses = roster.greet(&roster.local.seeds()).await;
    let cluster_id = roster.identity.cluster_id;
    let hellos: Vec<_> = responses
        .values()
        .flatten()
        .filter(|it| it.cluster_id == cluster_id)
        .collect();
    let voters = force::voters(roster.engine())?;
    let runs = |id: &&u64| {
        **id == roster.identity.member_id || hellos.iter().any(|hello| hello.member_id == **id)
    };
    let has_quorum = voters.len() > 1 && voters.iter().filter(runs).count() * 2 > voters.len();
    match has_quorum || hellos.iter().any(|it| it.leads_in.is_some()) {
        true => Err(Error::Refused(
            "cannot force a new cluster: a quorum of the PD members is running; to drop a lost one, run: tikv-ctl members remove NAME".to_owned(),
        )),
        false => Ok(()),
    }
}

async fn force_new_cluster<E: KvEngine>(roster: &Roster<E>, body: &[u8]) -> Result<Value> {
    let Wanted {
        cluster_id,
        floors,
        store_ids,
    } = serde_json::from_slice(body)
        .map_err(|error| Error::InvalidArgument(format!("invalid JSON: {error}")))?;
    let metadata = metadata(roster.engine())?;
    let (ours, has_metadata) = (
        roster.identity.cluster_id,
        pd_core::recovery::is_bootstrapped(&metadata)?,
    );
    // A new standalone PD has drawn an id that no store knows yet.
    let is_new =
        !has_metadata && (ours == 0 || roster.is_serving()) && roster.local.store_id().is_none();
    if cluster_id == 0 || (cluster_id != ours && !is_new) {
        return Err(Error::Refused(format!(
            "this server belongs to cluster {ours}, not to cluster {cluster_id}"
        )));
    }
    if has_metadata && roster.is_serving() {
        return Err(Error::Refused(
            "cannot force a new cluster: this server is the PD leader".to_owned(),
        ));
    }
    if is_new && roster.members()?.len() > 1 {
        let text = "cannot restore a cluster into a PD group: start one pd-server alone, and let the others join afterwards";
        return Err(Error::Refused(text.to_owned()));
    }
    if !has_metadata && floors.max(roster.local.floors()).tso_ms == 0 {
        let text = "no server knows the cluster's newest timestamp, so commits could become \
                    invisible: upgrade the stores and tikv-ctl, and run: tikv-ctl recover --stores";
        return Err(Error::Refused(text.to_owned()));
    }
    check_quorum_is_lost(roster).await?;
    // Rejects floors that are out of range, while nothing has changed yet.
    pd_core::recovery::plan(&metadata, cluster_id, floors, 0)?;

    // The checks above say nothing about the PD that an earlier request is starting.
    if roster.is_forced.swap(true, Ordering::SeqCst) {
        let text = "an earlier request is making this server the only member; try again";
        return Err(Error::Refused(text.to_owned()));
    }

    let (done, result) = oneshot::channel();
    roster.local.interrupt(Interruption::Force(Force {
        cluster_id,
        floors,
        store_ids,
        done,
    }));
    result.await.map_err(|_| Error::Stopped)?;
    Ok(json!("This server is now the only PD member."))
}
