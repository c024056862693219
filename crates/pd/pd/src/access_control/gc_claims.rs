//! What a request may do to GC, which all clients share: one call takes it over from PD, and one
//! barrier stops it for the whole cluster.
//!
//! A barrier belongs to the name that has first set it. PD records that in every mode, so that a
//! service keeps its barrier when the roles are enforced later. A barrier that was set without TLS
//! has no owner, and under `enforce` only an admin may change it.
//!
//! The owners are one document in the etcd store, so the barriers keep their format.

use std::collections::{BTreeMap, BTreeSet};

use access::{BARRIER_OWNERS_KEY, Denial, Need, Role};
use cluster_control::log_task;
use kvproto::pdpb;
use pd_core::gc::{GC_WORKER, Moment};
use pd_core::state::PdState;
use pd_scheduler::documents;
use security::{Caller, Rejection};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::service::Shared;

const TTL_DAYS_MAX: i64 = 7;
const SECONDS_PER_DAY: i64 = 24 * 60 * 60;

/// The barriers of one name, with those that it has set within the time of a reservation.
const BARRIERS_MAX: usize = 1024;
const ID_BYTES_MAX: usize = 256;

/// An id is reserved before its barrier is set. The reservation lasts this long without one.
const RESERVATION_SECONDS: i64 = 60;

/// What a request does to GC.
pub(crate) enum GcClaim {
    ReadsSafePoint,
    AdvancesSafePoint,
    /// With a TTL of 0 or less, it deletes the barrier.
    Barrier {
        id: String,
        ttl_seconds: i64,
    },
}

impl GcClaim {
    fn of_safe_point(target: u64) -> GcClaim {
        match target {
            0 => GcClaim::ReadsSafePoint,
            _ => GcClaim::AdvancesSafePoint,
        }
    }

    fn of_barrier(id: &[u8], ttl_seconds: i64) -> GcClaim {
        match String::from_utf8_lossy(id).into_owned() {
            id if id == GC_WORKER => GcClaim::AdvancesSafePoint,
            id => GcClaim::Barrier { id, ttl_seconds },
        }
    }
}

/// Implements the conversion of each request.
macro_rules! claims {
    ($($request:ty: |$req:ident| $claim:expr;)*) => {$(
        impl From<&$request> for GcClaim {
            fn from($req: &$request) -> GcClaim {
                $claim
            }
        }
    )*};
}

claims! {
    pdpb::UpdateGCSafePointRequest: |req| GcClaim::of_safe_point(req.safe_point);
    pdpb::UpdateGCSafePointV2Request: |req| GcClaim::of_safe_point(req.safe_point);
    pdpb::UpdateServiceGCSafePointRequest: |req| GcClaim::of_barrier(&req.service_id, req.TTL);
    pdpb::UpdateServiceSafePointV2Request: |req| GcClaim::of_barrier(&req.service_id, req.ttl);
    pdpb::SetGCBarrierRequest: |req| GcClaim::of_barrier(req.barrier_id.as_bytes(), req.ttl_seconds);
    pdpb::SetGlobalGCBarrierRequest: |req| GcClaim::of_barrier(req.barrier_id.as_bytes(), req.ttl_seconds);
    pdpb::DeleteGCBarrierRequest: |req| GcClaim::of_barrier(req.barrier_id.as_bytes(), 0);
    pdpb::DeleteGlobalGCBarrierRequest: |req| GcClaim::of_barrier(req.barrier_id.as_bytes(), 0);
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Owner {
    name: String,
    /// In seconds since the Unix epoch.
    reserved_at: i64,
}

/// Returns the owners of the live barriers and of the reserved ids.
fn owners(state: &PdState, now: Moment) -> BTreeMap<String, Owner> {
    // Only PD writes the document.
    let stored = documents::read(state.etcd(), BARRIER_OWNERS_KEY.as_bytes());
    let mut owners: BTreeMap<String, Owner> = stored.ok().flatten().unwrap_or_default();

    let live = BTreeSet::from_iter(state.gc().all_live_barriers(now).map(|(id, _)| id));
    owners.retain(|id, owner| {
        live.contains(id.as_str()) || now.seconds < owner.reserved_at + RESERVATION_SECONDS
    });
    owners
}

fn is_live(state: &PdState, id: &str, now: Moment) -> bool {
    let mut barriers = state.gc().all_live_barriers(now);

    barriers.any(|(live_id, _)| live_id == id)
}

fn is_of_log_backup(id: &str) -> bool {
    let pause_suffix = log_task::TaskName(String::new()).pause_barrier();

    id == log_task::ADVANCER_BARRIER
        || log_task::is_barrier_of_store(id)
        || id.ends_with(&pause_suffix)
}

impl Shared {
    /// Fails unless `caller` may do this to GC. The gate has checked its role for a barrier.
    pub(crate) async fn authorize_gc(
        &self,
        mut caller: Caller,
        call: &str,
        claim: GcClaim,
    ) -> Result<(), Rejection> {
        let (id, ttl_seconds) = match claim {
            GcClaim::ReadsSafePoint => return Ok(()),
            GcClaim::AdvancesSafePoint => return caller.require(call, Need::ADMIN),
            GcClaim::Barrier { id, ttl_seconds } => (id, ttl_seconds),
        };

        let too_long = Denial::BarrierTtl {
            days_max: TTL_DAYS_MAX,
        };
        caller.check_details(call, |_| {
            match ttl_seconds > TTL_DAYS_MAX * SECONDS_PER_DAY {
                true => Err(too_long),
                false => Ok(()),
            }
        })?;

        // These have no owner: PD sets one itself, and any caller that may stop a log needs them.
        if is_of_log_backup(&id) {
            let need = Need::OnAllKeys(&[Role::Backup]);
            return caller.check_details(call, |roles| roles.require(need));
        }

        let now = self.oracle.moment();
        let (mut owners, exists) = self
            .cluster
            .read(|state| (owners(state, now), is_live(state, &id, now)));

        // A renewal is no safer than a deletion: it can move the barrier, and makes its sender the
        // owner.
        if exists && !owners.contains_key(&id) {
            caller.check_details(call, |_| Err(Denial::BarrierOwner))?;
        }

        let owner = match owners.remove(&id) {
            Some(owner) => owner.name,
            None if ttl_seconds > 0 => {
                let own = owners.values().filter(|owner| owner.name == caller.name());

                if own.count() >= BARRIERS_MAX || id.len() > ID_BYTES_MAX {
                    let denial = Denial::Quota {
                        what: "GC barriers with ids",
                        count_max: BARRIERS_MAX,
                        bytes_max: ID_BYTES_MAX,
                    };
                    caller.check_details(call, |_| Err(denial))?;
                }
                self.reserve_barrier(&id, caller.name(), now).await
            }
            None => return Ok(()),
        };

        let is_owner = caller.names().contains(&owner);
        caller.check_details(call, |_| match is_owner {
            true => Ok(()),
            false => Err(Denial::BarrierOwner),
        })
    }

    /// Gives `id` to `name`, unless another request has been first. Returns the owner.
    async fn reserve_barrier(&self, id: &str, name: &str, now: Moment) -> String {
        let id = id.to_owned();
        let candidate = Owner {
            name: name.to_owned(),
            reserved_at: now.seconds,
        };

        let plan = move |state: &PdState| {
            let mut owners = owners(state, now);
            let owner = owners.entry(id).or_insert(candidate).name.clone();

            let changes =
                documents::plan_put(state.etcd(), BARRIER_OWNERS_KEY.into(), &json!(owners))?;
            Ok((changes, owner))
        };

        // If the etcd store is full, a barrier without an owner is better than none.
        let reserved = self.cluster.mutate(plan).await;
        reserved.unwrap_or_else(|_| name.to_owned())
    }
}
