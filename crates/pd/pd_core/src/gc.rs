//! GC safe points and the barriers that hold them back. No IO, no clock.
//!
//! Every *scope* has two safe points, `gc <= txn`: no transaction may start below `txn`, and old
//! versions below `gc` may be deleted. The null keyspace is the scope of all keyspaces without
//! keyspace-level GC. Two things hold `txn` back:
//!
//! - Barriers of the scope and global barriers, which services set with a TTL. The TTL follows the
//!   system clock, because timestamps may be moved ahead by hours while a backup runs, and it is
//!   never shorter than requested. An expired barrier is deleted at the next advance of `txn` and
//!   never becomes live again.
//! - An external [`Limit`]: running transactions.
//!
//! The component that runs GC advances the safe points. Until a client has *claimed* GC, that is PD
//! itself; see `gc_worker`.

use std::collections::BTreeMap;

use pd_etcd::{Error, Result};

use crate::change::Change;

/// The service id that advances the txn safe point through `UpdateServiceGCSafePoint`.
pub const GC_WORKER: &str = "gc_worker";
/// The service whose barrier applies to all keyspaces when it is set in the null keyspace.
pub const NATIVE_BR: &str = "native_br";
/// The TTL, in seconds, that never expires.
pub const FOREVER: i64 = i64::MAX;
/// The scope of all data without keyspace-level GC.
pub const NULL_KEYSPACE: u32 = u32::MAX;

/// The maximum bytes of a service id.
const SERVICE_ID_BYTES_MAX: usize = 256;
/// The maximum number of barriers in one scope, and of global barriers.
const BARRIERS_MAX: usize = 10_000;

/// A GC barrier: a service's hold on the txn safe point.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Barrier {
    /// The timestamp that `txn` may reach, but not pass.
    pub ts: u64,
    /// The last second since the Unix epoch at which it holds; [`FOREVER`] never expires.
    pub expires_at: i64,
}

impl Barrier {
    fn new(ts: u64, ttl: i64, now: Moment) -> Barrier {
        Barrier {
            ts,
            expires_at: now.seconds.saturating_add(ttl),
        }
    }

    fn is_live(&self, now_seconds: i64) -> bool {
        self.expires_at >= now_seconds
    }

    /// Returns the remaining TTL in seconds, given the current [`seconds`](Moment::seconds).
    pub fn remaining(&self, now_seconds: i64) -> i64 {
        if self.expires_at == FOREVER {
            FOREVER
        } else {
            self.expires_at.saturating_sub(now_seconds).max(0)
        }
    }
}

/// The scopes to which a barrier applies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Place {
    /// One scope.
    Scope(u32),
    /// Every scope.
    Global,
}

/// The time of a request, by the TSO and by the system clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Moment {
    /// The highest timestamp allocated so far.
    pub ts: u64,
    /// Seconds since the Unix epoch by the system clock, rounded up so that a TTL in whole seconds
    /// never ends early.
    pub seconds: i64,
}

/// A bound on `txn` other than a barrier.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Limit {
    /// The timestamp that `txn` may reach.
    pub ts: u64,
    /// A readable description of its source.
    pub owner: String,
}

/// The response to a service safe point update.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServiceReply {
    /// The service that determines the safe point.
    pub service_id: String,
    /// The remaining TTL of that service, in seconds.
    pub ttl: i64,
    /// The safe point reached.
    pub safe_point: u64,
}

/// The result of advancing a safe point.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Advanced {
    /// The previous value.
    pub old: u64,
    /// The new value.
    pub new: u64,
    /// A description of the blocker that kept it from its target; empty if there was none.
    pub blocker: String,
}

/// The safe points of a scope.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Points {
    /// The txn safe point. No transaction may start below it.
    pub txn: u64,
    /// The GC safe point. Old versions below it may be deleted.
    pub gc: u64,
}

type Barriers = BTreeMap<String, Barrier>;

/// The safe points and barriers of all scopes.
#[derive(Debug, Default)]
pub struct GcState {
    /// Scopes whose points ever moved.
    points: BTreeMap<u32, Points>,
    /// Never an empty map.
    barriers: BTreeMap<Place, Barriers>,
    claimed: bool,
}

/// How far `txn` advances, and its blocker.
struct Advance {
    reached: u64,
    blocker: Option<Blocker>,
    changes: Vec<Change>,
}

enum Blocker {
    Barrier(String, Barrier),
    Limit(Limit),
}

impl Blocker {
    fn ts(&self) -> u64 {
        match self {
            Blocker::Barrier(_, barrier) => barrier.ts,
            Blocker::Limit(limit) => limit.ts,
        }
    }

    fn describe(&self) -> String {
        match self {
            Blocker::Barrier(id, barrier) => format!("gc barrier {id:?} at {}", barrier.ts),
            Blocker::Limit(limit) => format!("{} at {}", limit.owner, limit.ts),
        }
    }
}

/// Reading.
impl GcState {
    /// Returns the safe points of a scope.
    pub fn points(&self, scope: u32) -> Points {
        self.points.get(&scope).copied().unwrap_or_default()
    }

    /// Returns the unexpired barriers of all places.
    pub fn all_live_barriers(&self, now: Moment) -> impl Iterator<Item = (&str, &Barrier)> {
        self.barriers
            .keys()
            .flat_map(move |place| self.live_barriers(*place, now))
    }

    /// Returns the unexpired barriers of `place`.
    pub fn live_barriers(
        &self,
        place: Place,
        now: Moment,
    ) -> impl Iterator<Item = (&str, &Barrier)> {
        self.barriers
            .get(&place)
            .into_iter()
            .flatten()
            .filter(move |(_, barrier)| barrier.is_live(now.seconds))
            .map(|(id, barrier)| (id.as_str(), barrier))
    }

    /// Returns whether a client, rather than PD, advances the safe points of the null keyspace.
    pub fn is_claimed(&self) -> bool {
        self.claimed
    }
}

/// Planning.
impl GcState {
    /// Plans advancing both safe points as close to `target` as the barriers and `limit` allow. A
    /// lower target changes nothing. Returns the resulting GC safe point.
    pub(crate) fn plan_update(
        &self,
        scope: u32,
        target: u64,
        limit: Option<Limit>,
        now: Moment,
    ) -> Result<(Vec<Change>, u64)> {
        check_not_in_future(target, now)?;
        let points = self.points(scope);
        let advance = self.advance(scope, target.max(points.txn), limit, now);
        let gc = points.gc.max(target.min(advance.reached));
        let mut changes = advance.changes;
        let txn = advance.reached;
        changes.extend(moved(scope, points, Points { txn, gc }));
        Ok((changes, gc))
    }

    /// Plans advancing `txn` as close to `target` as the barriers and `limit` allow.
    pub(crate) fn plan_advance_txn(
        &self,
        scope: u32,
        target: u64,
        limit: Option<Limit>,
        now: Moment,
    ) -> Result<(Vec<Change>, Advanced)> {
        let (changes, advanced, _) = self.plan_txn(scope, target, limit, now)?;
        Ok((changes, advanced))
    }

    /// Plans advancing `gc` to `target`, which `txn` must have reached.
    pub fn plan_advance_gc(&self, scope: u32, target: u64) -> Result<(Vec<Change>, Advanced)> {
        let points = self.points(scope);
        if target < points.gc {
            return Err(Error::Refused(format!(
                "trying to decrease the gc safe point from {} to {target}",
                points.gc
            )));
        }
        if target > points.txn {
            return Err(Error::Refused(format!(
                "trying to move the gc safe point to {target}, beyond the txn safe point {}",
                points.txn
            )));
        }
        let to = Points {
            gc: target,
            ..points
        };
        let advanced = Advanced {
            old: points.gc,
            new: target,
            blocker: String::new(),
        };
        Ok((moved(scope, points, to).into_iter().collect(), advanced))
    }

    /// Plans setting or renewing a barrier.
    pub fn plan_set_barrier(
        &self,
        place: Place,
        id: &str,
        ts: u64,
        ttl: i64,
        now: Moment,
    ) -> Result<(Vec<Change>, Barrier)> {
        self.check_barrier(place, id)?;
        if ttl <= 0 {
            return Err(Error::Refused(format!(
                "ttl of gc barrier {id:?} must be positive, got {ttl}"
            )));
        }
        let txn = self.barrier_ts_min(place);
        if ts < txn {
            return Err(Error::Refused(format!(
                "trying to set gc barrier {id:?} at {ts}, behind the txn safe point {txn}"
            )));
        }
        let barrier = Barrier::new(ts, ttl, now);
        Ok((
            vec![Change::BarrierPut(place, id.to_owned(), barrier)],
            barrier,
        ))
    }

    /// Plans deleting a barrier, and returns the barrier if it existed.
    pub fn plan_delete_barrier(
        &self,
        place: Place,
        id: &str,
    ) -> Result<(Vec<Change>, Option<Barrier>)> {
        check_id(id)?;
        let barrier = self.barriers.get(&place).and_then(|all| all.get(id));
        let change = barrier.map(|_| Change::BarrierDelete(place, id.to_owned()));
        Ok((change.into_iter().collect(), barrier.copied()))
    }

    /// Plans a service safe point update. [`GC_WORKER`] advances `txn`. Any other service sets a
    /// barrier, or deletes it with a TTL of 0 or less.
    pub(crate) fn plan_service_update(
        &self,
        scope: u32,
        update: ServiceUpdate<'_>,
        limit: Option<Limit>,
        now: Moment,
    ) -> Result<(Vec<Change>, ServiceReply)> {
        let ServiceUpdate {
            service_id,
            ttl,
            safe_point,
        } = update;
        if service_id == GC_WORKER {
            return self.plan_worker(scope, ttl, safe_point, limit, now);
        }
        let place = if service_id == NATIVE_BR && scope == NULL_KEYSPACE {
            Place::Global
        } else {
            Place::Scope(scope)
        };
        let changes = if ttl <= 0 {
            self.plan_delete_barrier(place, service_id)?.0
        } else {
            self.check_barrier(place, service_id)?;
            // A barrier below the safe point is not stored: the caller sees that from the reply.
            let fits = safe_point >= self.barrier_ts_min(place);
            let barrier = Barrier::new(safe_point, ttl, now);
            fits.then(|| Change::BarrierPut(place, service_id.to_owned(), barrier))
                .into_iter()
                .collect()
        };
        let reply = ServiceReply {
            service_id: GC_WORKER.to_owned(),
            ttl: FOREVER,
            // The lowest timestamp allowed for a barrier here, so that a late caller can detect
            // it.
            safe_point: self.barrier_ts_min(place),
        };
        Ok((changes, reply))
    }

    fn plan_worker(
        &self,
        scope: u32,
        ttl: i64,
        target: u64,
        limit: Option<Limit>,
        now: Moment,
    ) -> Result<(Vec<Change>, ServiceReply)> {
        if ttl != FOREVER {
            return Err(Error::Refused(format!(
                "ttl of {GC_WORKER} must be {FOREVER}, got {ttl}"
            )));
        }
        let (changes, advanced, blocker) = self.plan_txn(scope, target, limit, now)?;
        let (service_id, ttl) = match blocker {
            Some(Blocker::Barrier(id, barrier)) => (id, barrier.remaining(now.seconds)),
            Some(Blocker::Limit(limit)) => (limit.owner, FOREVER),
            None => (GC_WORKER.to_owned(), FOREVER),
        };
        let reply = ServiceReply {
            service_id,
            ttl,
            safe_point: advanced.new,
        };
        Ok((changes, reply))
    }

    fn plan_txn(
        &self,
        scope: u32,
        target: u64,
        limit: Option<Limit>,
        now: Moment,
    ) -> Result<(Vec<Change>, Advanced, Option<Blocker>)> {
        let points = self.points(scope);
        if target < points.txn {
            return Err(Error::Refused(format!(
                "trying to decrease the txn safe point from {} to {target}",
                points.txn
            )));
        }
        check_not_in_future(target, now)?;
        let advance = self.advance(scope, target, limit, now);
        let to = Points {
            txn: advance.reached,
            ..points
        };
        let mut changes = advance.changes;
        changes.extend(moved(scope, points, to));
        let advanced = Advanced {
            old: points.txn,
            new: to.txn,
            blocker: advance
                .blocker
                .as_ref()
                .map_or_else(String::new, Blocker::describe),
        };
        Ok((changes, advanced, advance.blocker))
    }

    fn advance(&self, scope: u32, target: u64, limit: Option<Limit>, now: Moment) -> Advance {
        let mut blocker = limit.filter(|limit| limit.ts < target).map(Blocker::Limit);
        let mut changes = Vec::new();
        for place in [Place::Scope(scope), Place::Global] {
            for (id, barrier) in self.barriers.get(&place).into_iter().flatten() {
                if !barrier.is_live(now.seconds) {
                    changes.push(Change::BarrierDelete(place, id.clone()));
                } else if barrier.ts < blocker.as_ref().map_or(target, Blocker::ts) {
                    blocker = Some(Blocker::Barrier(id.clone(), *barrier));
                }
            }
        }
        let allowed = blocker.as_ref().map_or(target, Blocker::ts);
        let reached = allowed.max(self.points(scope).txn);
        Advance {
            reached,
            // A blocker below the safe point does not prevent staying at the safe point.
            blocker: blocker.filter(|_| reached < target),
            changes,
        }
    }

    /// Returns the lowest timestamp allowed for a barrier of `place`.
    fn barrier_ts_min(&self, place: Place) -> u64 {
        match place {
            Place::Scope(scope) => self.points(scope).txn,
            Place::Global => {
                let all = self.points.values().map(|points| points.txn);
                all.max().unwrap_or_default()
            }
        }
    }

    fn check_barrier(&self, place: Place, id: &str) -> Result<()> {
        check_id(id)?;
        let known = self.barriers.get(&place);
        if known.is_some_and(|all| all.len() >= BARRIERS_MAX && !all.contains_key(id)) {
            return Err(Error::Refused(format!(
                "there are {BARRIERS_MAX} gc barriers already"
            )));
        }
        Ok(())
    }
}

/// A service safe point update.
#[derive(Clone, Copy, Debug)]
pub struct ServiceUpdate<'a> {
    /// The calling service.
    pub service_id: &'a str,
    /// The TTL in seconds.
    pub ttl: i64,
    /// The requested safe point.
    pub safe_point: u64,
}

/// Applying.
impl GcState {
    /// Applies new safe points.
    pub(crate) fn set_points(&mut self, scope: u32, to: Points) {
        let from = self.points(scope);
        assert!(to.gc <= to.txn, "gc never passes txn");
        assert!(
            to.gc >= from.gc && to.txn >= from.txn,
            "safe points only grow"
        );
        self.points.insert(scope, to);
    }

    /// Applies a new or renewed barrier.
    pub(crate) fn put_barrier(&mut self, place: Place, id: String, barrier: Barrier) {
        self.barriers.entry(place).or_default().insert(id, barrier);
    }

    /// Applies the deletion of a barrier.
    pub(crate) fn delete_barrier(&mut self, place: Place, id: &str) {
        if let Some(all) = self.barriers.get_mut(&place) {
            all.remove(id);
            if all.is_empty() {
                self.barriers.remove(&place);
            }
        }
    }

    /// Records whether a client has claimed GC.
    pub(crate) fn set_claimed(&mut self, claimed: bool) {
        self.claimed = claimed;
    }
}

fn moved(scope: u32, from: Points, to: Points) -> Option<Change> {
    (from != to).then_some(Change::GcPoints(scope, to))
}

fn check_id(id: &str) -> Result<()> {
    match id {
        "" => Err(Error::Refused("gc barrier id must not be empty".to_owned())),
        GC_WORKER => Err(Error::Refused(format!(
            "{GC_WORKER:?} is a reserved gc barrier id"
        ))),
        _ if id.len() > SERVICE_ID_BYTES_MAX => Err(Error::Refused(format!(
            "gc barrier id has {} bytes, the maximum is {SERVICE_ID_BYTES_MAX}",
            id.len()
        ))),
        _ => Ok(()),
    }
}

/// A safe point above every allocated timestamp would make every new transaction too old.
fn check_not_in_future(target: u64, now: Moment) -> Result<()> {
    if target > now.ts {
        return Err(Error::Refused(format!(
            "safe point {target} is above the newest timestamp {}",
            now.ts
        )));
    }
    Ok(())
}

#[cfg(test)]
mod properties;
#[cfg(test)]
mod tests;
