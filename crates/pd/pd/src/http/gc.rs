//! Routes for GC: the safe points, the collector that advances them, and deleting a service safe
//! point.

use axum::extract::{Path, State};
use pd_core::gc::{FOREVER, GC_WORKER, NULL_KEYSPACE, Place};
use pd_core::state::PdState;
use serde_json::{Value, json};

use super::{Http, HttpResult, Json};

pub(super) async fn all(State(http): State<Http>) -> HttpResult<Json<Value>> {
    let now = http.shared().oracle.moment();
    let look = |state: &PdState| -> crate::Result<Value> {
        let points = state.gc().points(NULL_KEYSPACE);
        let places = [Place::Scope(NULL_KEYSPACE), Place::Global];
        let barriers = places
            .into_iter()
            .flat_map(|place| state.gc().live_barriers(place, now))
            .map(|(id, barrier)| (id, barrier.expires_at, barrier.ts));
        // The collector shows itself as one of the services, as it once was.
        let mut services = vec![(GC_WORKER, FOREVER, points.txn)];
        services.extend(barriers);
        let lowest = services.iter().map(|(_, _, ts)| *ts).min().unwrap_or(0);
        let services: Vec<Value> = services
            .into_iter()
            .map(|(id, expires_at, ts)| {
                json!({ "service_id": id, "expired_at": expires_at, "safe_point": ts })
            })
            .collect();
        Ok(json!({
            "service_gc_safe_points": services,
            "min_service_gc_safe_point": lowest,
            "gc_safe_point": points.gc,
        }))
    };
    let mut response = http.read(look).await?;
    // In addition to upstream PD's fields: the collector, and the outcome of the last run.
    response["collector"] = collector(&http);
    if let Some(last_run) = http.shared().gc_reports.last() {
        response["last_run"] = last_run;
    }
    Ok(Json(response))
}

/// Returns the GC safe point in milliseconds, the collector and the last run, for the dashboard.
pub(super) fn progress(http: &Http) -> Value {
    let shared = http.shared();
    let points = shared
        .cluster
        .read(|state| state.gc().points(NULL_KEYSPACE));
    let mut last_run = shared.gc_reports.last();
    if let Some(start_ts) = last_run
        .as_mut()
        .and_then(|it| it.pointer_mut("/held_by/start_ts"))
    {
        *start_ts = start_ts.to_string().into();
    }
    json!({
        "safe-point-ms": points.gc >> 18,
        "life-time-seconds": shared.gc_schedule.lock().life_time.as_secs(),
        "collector": collector(http),
        "last-run": last_run,
    })
}

fn collector(http: &Http) -> Value {
    let shared = http.shared();
    let claimed = shared.cluster.read(|state| state.gc().is_claimed());
    let kind = match claimed {
        true => "client",
        false if shared.gc_schedule.lock().life_time.is_zero() => "nobody",
        false => "placement driver",
    };
    let mut collector = json!({
        "who": kind,
        "quiet_seconds": shared.gc_reports.standstill().as_secs(),
    });
    let client = shared.gc_reports.client();
    if claimed && !client.is_empty() {
        collector["client"] = client.into();
    }
    collector
}

/// Takes GC back from a client that an operator declares gone.
pub(super) async fn reclaim(State(http): State<Http>) -> HttpResult<Json<&'static str>> {
    let reclaimed = pd_gc::reclaim(&http.shared().cluster).await?;
    Ok(Json(if reclaimed {
        "PD runs GC from now on."
    } else {
        "No client had taken garbage collection over."
    }))
}

pub(super) async fn release(
    State(http): State<Http>,
    Path(service_id): Path<String>,
) -> HttpResult<Json<&'static str>> {
    let plan = move |state: &PdState| {
        state.check_bootstrapped()?;
        state.plan_gc_delete_service(&service_id)
    };
    http.shared().cluster.mutate(plan).await?;
    Ok(Json("Delete service GC safepoint successfully."))
}
