//! The parts of GC that depend on the rest of the state: the scope of a keyspace, the limit from
//! running transactions, and the copy of the safe point that clients read through etcd.

use pd_etcd::{Error, Result, requests};

use super::PdState;
use crate::change::Change;
use crate::etcd_writes;
use crate::gc::{
    Advanced, Barrier, Limit, Moment, NULL_KEYSPACE, Place, Points, ServiceReply, ServiceUpdate,
};
use crate::keyspaces::has_own_gc;

/// The prefix under which SQL servers publish the `start_ts` of their oldest transaction, as
/// decimal text.
const MIN_START_TS: &str = "/tidb/server/minstartts/";
/// The prefix under which SQL servers register, unless they run in a keyspace.
const SERVER_INFO: &str = "/tidb/server/info/";
/// Clients poll it: the txn safe point as decimal text.
const SAVED_SAFE_POINT: &str = "/tidb/store/gcworker/saved_safe_point";
/// Ids of keyspaces have 24 bits. Above, a number means the null keyspace.
const KEYSPACE_ID_MAX: u32 = (1 << 24) - 1;

/// The role of a caller, which determines how a keyspace without keyspace-level GC is handled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Caller {
    /// A user of snapshots, which is served by the null keyspace.
    User,
    /// A collector that advances safe points, which is rejected.
    Collector,
}

impl PdState {
    /// Returns the GC scope of a keyspace; `None` is the null keyspace.
    pub fn gc_scope(&self, keyspace_id: Option<u32>, caller: Caller) -> Result<u32> {
        let id = match keyspace_id {
            Some(id) if id <= KEYSPACE_ID_MAX => id,
            _ => return Ok(NULL_KEYSPACE),
        };
        let keyspace = self.keyspaces.by_id(id)?;
        match caller {
            _ if has_own_gc(keyspace) => Ok(id),
            Caller::User => Ok(NULL_KEYSPACE),
            Caller::Collector => Err(Error::Refused(format!(
                "keyspace {id} has no garbage collection of its own"
            ))),
        }
    }

    /// See `GcState::plan_update`.
    pub fn plan_gc_update(
        &self,
        scope: u32,
        target: u64,
        now: Moment,
    ) -> Result<(Vec<Change>, u64)> {
        let limit = self.min_start_ts(scope);
        let (changes, reached) = self.gc.plan_update(scope, target, limit, now)?;
        Ok((self.with_copy(changes), reached))
    }

    /// See `GcState::plan_advance_txn`.
    pub fn plan_gc_advance_txn(
        &self,
        scope: u32,
        target: u64,
        now: Moment,
    ) -> Result<(Vec<Change>, Advanced)> {
        let limit = self.min_start_ts(scope);
        let (changes, advanced) = self.gc.plan_advance_txn(scope, target, limit, now)?;
        Ok((self.with_copy(changes), advanced))
    }

    /// See `GcState::plan_service_update`.
    pub fn plan_gc_service(
        &self,
        scope: u32,
        update: ServiceUpdate<'_>,
        now: Moment,
    ) -> Result<(Vec<Change>, ServiceReply)> {
        let limit = self.min_start_ts(scope);
        let (changes, reply) = self.gc.plan_service_update(scope, update, limit, now)?;
        Ok((self.with_copy(changes), reply))
    }

    /// See `GcState::plan_delete_barrier`. For callers
    /// that know only the service id: the barrier may be in the null keyspace or global.
    pub fn plan_gc_delete_service(&self, id: &str) -> Result<(Vec<Change>, Option<Barrier>)> {
        let (mut changes, scoped) = self
            .gc
            .plan_delete_barrier(Place::Scope(NULL_KEYSPACE), id)?;
        let (more, global) = self.gc.plan_delete_barrier(Place::Global, id)?;
        changes.extend(more);
        Ok((changes, scoped.or(global)))
    }

    /// Plans the start of PD's own GC run: `txn` of the null keyspace advances towards `target` as
    /// far as barriers and running transactions allow. Returns the new `txn` if `gc` is behind it:
    /// locks must be resolved up to there. Changes nothing once a client has claimed GC.
    ///
    /// The stores' min resolved ts is no limit: an abandoned lock holds it until GC resolves that
    /// lock, and a stale read below the safe point is rejected.
    pub fn plan_gc_begin(&self, target: u64, now: Moment) -> Result<(Vec<Change>, Option<u64>)> {
        let points = self.gc.points(NULL_KEYSPACE);
        if self.gc.is_claimed() || !self.is_bootstrapped() {
            return Ok((Vec::new(), None));
        }
        // TiDB owns GC even if its GC worker makes no call, as with `tidb_gc_enable` off.
        if self.etcd.range(&requests::below(SERVER_INFO))?.count > 0 {
            return Ok((vec![Change::GcClaimed(true)], None));
        }
        let mut changes = Vec::new();
        let mut reached = points.txn;
        if target > points.txn {
            let limit = self.min_start_ts(NULL_KEYSPACE);
            let planned = self
                .gc
                .plan_advance_txn(NULL_KEYSPACE, target, limit, now)?;
            changes = self.with_copy(planned.0);
            reached = planned.1.new;
        }
        Ok((changes, (reached > points.gc).then_some(reached)))
    }

    /// Plans the end of PD's own GC run: no lock at or before `resolved` remains, and `gc` advances
    /// to it. Changes nothing if a client has claimed GC meanwhile.
    pub fn plan_gc_end(&self, resolved: u64) -> Result<(Vec<Change>, Points)> {
        let points = self.gc.points(NULL_KEYSPACE);
        if self.gc.is_claimed() || resolved <= points.gc {
            return Ok((Vec::new(), points));
        }
        let (changes, advanced) = self.gc.plan_advance_gc(NULL_KEYSPACE, resolved)?;
        let gc = advanced.new;
        Ok((changes, Points { gc, ..points }))
    }

    /// The start of the oldest transaction of SQL servers. One that cannot be read holds everything
    /// back, because it may be any.
    fn min_start_ts(&self, scope: u32) -> Option<Limit> {
        let request = requests::below(&scoped_path(scope, MIN_START_TS));
        let Ok(found) = self.etcd.range(&request) else {
            let owner = format!("unreadable keys below {MIN_START_TS:?}");
            return Some(Limit { ts: 0, owner });
        };
        let limits = found.get_kvs().iter().map(|kv| {
            let text = std::str::from_utf8(kv.get_value()).ok();
            let key = kv.get_key().escape_ascii();
            match text.and_then(|text| text.trim().parse().ok()) {
                Some(ts) => Limit {
                    ts,
                    owner: format!("min start ts {key}"),
                },
                None => Limit {
                    ts: 0,
                    owner: format!("unreadable min start ts {key}"),
                },
            }
        });
        limits.min_by_key(|limit| limit.ts)
    }

    /// Adds the etcd copy of a txn safe point that advances. A full etcd store does not block GC:
    /// an older copy only makes readers more careful.
    fn with_copy(&self, mut changes: Vec<Change>) -> Vec<Change> {
        let moved = changes.iter().find_map(|change| match change {
            Change::GcPoints(scope, to) if to.txn != self.gc.points(*scope).txn => {
                Some((*scope, to.txn))
            }
            _ => None,
        });
        let Some((scope, txn)) = moved else {
            return changes;
        };

        match etcd_writes::plan_put(&self.etcd, saved_safe_point_key(scope), txn.to_string()) {
            Ok(copy) => changes.extend(copy),
            Err(error) => {
                tracing::warn!(%error, "failed to update the etcd copy of the safe point")
            }
        }
        changes
    }
}

/// Returns the etcd key under which clients read the txn safe point of a scope.
pub fn saved_safe_point_key(scope: u32) -> String {
    scoped_path(scope, SAVED_SAFE_POINT)
}

/// Returns the etcd path for a scope.
fn scoped_path(scope: u32, path: &str) -> String {
    match scope {
        NULL_KEYSPACE => path.to_owned(),
        _ => format!("/keyspaces/tidb/{scope}{path}"),
    }
}
