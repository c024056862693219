//! Lets a change feed follow a region that this store leads: a snapshot, and every command that is
//! applied after it.
//!
//! 1. The listener is registered first. From then on it gets each applied command with its index.
//! 2. The leader's lease is checked, so that the entries of earlier terms are in the engine.
//! 3. An engine snapshot is taken, and its applied index is read from the snapshot itself.
//!
//! The engine has a command before the listener gets it. So the commands above that index follow
//! the snapshot without a gap, and the caller drops the others. Nothing goes through the Raft log,
//! and a hibernated region stays asleep.
//!
//! An observation ends with the leader's term or the region's epoch version.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use engine_traits::KvEngine;
use kv::RegionSnapshot;
use kv::in_memory_locks::RegionStamp;
use kvproto::metapb::{Peer, Region};
use kvproto::raft_cmdpb::RaftCmdRequest;
use kvproto::raft_serverpb::PeerState;
use parking_lot::Mutex;
use raftstore::{AppliedCommand, ApplyObserver, states};

use crate::commands::Command;
use crate::engine::RaftEngine;
use crate::regions::{RegionView, Regions};

/// The Raft threads rarely wait for each other with this many maps.
const PARTS: usize = 16;

/// Receives the commands of one region. The calls come from a Raft thread, and must not block.
pub trait RegionListener: Send + Sync {
    /// Called in log order, after the engine write and before the response to the client.
    fn applied(&self, index: u64, command: &Arc<RaftCmdRequest>);

    /// The last call.
    fn ended(&self, reason: Unobservable);
}

/// Why a region cannot be observed, or no longer.
#[derive(Clone, Debug, PartialEq)]
pub enum Unobservable {
    /// This store does not lead the region in the observed term. The leader may be known.
    NotLeader(Option<Peer>),
    /// The region has another epoch version. Its metadata may be known.
    EpochNotMatch(Option<Box<Region>>),
    /// This store has no usable replica of the region.
    RegionNotFound,
    /// Locks of the region were deleted without a command. A new observation may start at once.
    LocksDestroyed,
    /// The leader has no lease at the moment. A later attempt may succeed.
    NoLease,
}

struct Registration {
    id: u64,
    stamp: RegionStamp,
    listener: Box<dyn RegionListener>,
}

/// The listeners of a store, by region id.
#[derive(Default)]
pub(crate) struct Listeners {
    parts: [Mutex<HashMap<u64, Vec<Registration>>>; PARTS],
    /// The live [`Observation`]s. Without any, a command costs one load of this counter.
    count: AtomicUsize,
    next_id: AtomicU64,
}

impl Listeners {
    fn part(&self, region_id: u64) -> &Mutex<HashMap<u64, Vec<Registration>>> {
        &self.parts[raftstore::shard_of(region_id, PARTS)]
    }

    fn is_empty(&self) -> bool {
        self.count.load(Ordering::SeqCst) == 0
    }

    fn applied(&self, applied: &AppliedCommand<'_>) {
        if self.is_empty() {
            return;
        }

        let region_id = applied.region.get_id();
        let part = self.part(region_id).lock();
        for registration in part.get(&region_id).into_iter().flatten() {
            let listener = &registration.listener;
            listener.applied(applied.index, applied.shared_command);
        }
    }

    /// Ends the observations that a region's new view has outdated.
    pub(crate) fn view_replaced(&self, view: &RegionView, leader: Option<&Peer>) {
        let current = view.stamp();

        self.end_where(view.region_id, |observed| {
            if !view.leads || observed.term != current.term {
                return Some(Unobservable::NotLeader(leader.cloned()));
            }

            let region = || Box::new(view.region().clone());
            (observed != current).then(|| Unobservable::EpochNotMatch(Some(region())))
        });
    }

    /// Ends all observations of a region.
    pub(crate) fn end(&self, region_id: u64, reason: &Unobservable) {
        self.end_where(region_id, |_| Some(reason.clone()));
    }

    fn end_where(&self, region_id: u64, reason_for: impl Fn(RegionStamp) -> Option<Unobservable>) {
        if self.is_empty() {
            return;
        }

        self.retain(region_id, |registration| {
            let Some(reason) = reason_for(registration.stamp) else {
                return true;
            };
            registration.listener.ended(reason);
            false
        });
    }

    fn retain(&self, region_id: u64, is_kept: impl FnMut(&Registration) -> bool) {
        let mut part = self.part(region_id).lock();
        let Some(registrations) = part.get_mut(&region_id) else {
            return;
        };

        registrations.retain(is_kept);
        if registrations.is_empty() {
            part.remove(&region_id);
        }
    }
}

/// Passes each applied command to the store's own consumers.
pub(crate) struct Dispatcher {
    pub(crate) regions: Arc<Regions>,
}

impl ApplyObserver for Dispatcher {
    fn applied(&self, applied: &AppliedCommand<'_>) {
        let regions = &self.regions;
        let requests = applied.command.get_requests();

        regions
            .lock_trackers
            .apply(applied.region.get_id(), requests);
        regions.listeners.applied(applied);
    }
}

/// The registration of a listener, which ends when this is dropped.
pub struct Observation {
    regions: Arc<Regions>,
    /// The last known view with the observed term and epoch version.
    view: Arc<RegionView>,
    id: u64,
}

impl Observation {
    fn register(
        regions: &Arc<Regions>,
        view: Arc<RegionView>,
        listener: Box<dyn RegionListener>,
    ) -> Observation {
        let listeners = &regions.listeners;
        let id = listeners.next_id.fetch_add(1, Ordering::Relaxed);
        let registration = Registration {
            id,
            stamp: view.stamp(),
            listener,
        };

        listeners.count.fetch_add(1, Ordering::SeqCst);
        let mut part = listeners.part(view.region_id).lock();
        part.entry(view.region_id).or_default().push(registration);
        drop(part);

        Observation {
            regions: regions.clone(),
            view,
            id,
        }
    }

    /// Returns the observed region.
    #[must_use]
    pub fn region(&self) -> &Region {
        self.view.region()
    }

    /// Returns the observed term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.view.stamp().term
    }

    /// Follows changes of the view that end no observation, such as a conf change.
    fn refresh_view(&mut self) {
        if !self.view.is_current()
            && let Some(view) = self.regions.get(self.view.region_id)
            && view.stamp() == self.view.stamp()
        {
            self.view = view;
        }
    }
}

impl Drop for Observation {
    fn drop(&mut self) {
        let listeners = &self.regions.listeners;

        listeners.retain(self.view.region_id, |other| other.id != self.id);
        listeners.count.fetch_sub(1, Ordering::SeqCst);
    }
}

/// The start of an observation.
pub struct Observed<S> {
    /// Keeps the listener registered.
    pub observation: Observation,
    /// The whole engine, with the data prefix in its keys.
    pub snapshot: S,
    /// The commands up to this index are in the snapshot.
    pub applied_index: u64,
}

impl<E: KvEngine> RaftEngine<E> {
    /// Starts to observe a region at an epoch version. It may read from disk.
    pub fn observe(
        &self,
        region_id: u64,
        version: u64,
        listener: Box<dyn RegionListener>,
    ) -> Result<Observed<E::Snapshot>, Unobservable> {
        let regions = &self.inner.regions;

        let view = regions.get(region_id).ok_or(Unobservable::RegionNotFound)?;
        if !view.leads {
            return Err(Unobservable::NotLeader(None));
        }
        if view.stamp().version != version {
            let region = Box::new(view.region().clone());
            return Err(Unobservable::EpochNotMatch(Some(region)));
        }

        // The lease check also proves that the view is still current after the registration. So the
        // listener learns of its replacement.
        let observation = Observation::register(regions, view, listener);
        if !self.check_lease(&observation.view) {
            return Err(Unobservable::NoLease);
        }

        let snapshot = self.checked_snapshot(&observation)?;
        let apply_state = states::apply_state(&snapshot, region_id).ok().flatten();
        let apply_state = apply_state.ok_or(Unobservable::RegionNotFound)?;

        Ok(Observed {
            observation,
            snapshot,
            applied_index: apply_state.get_applied_index(),
        })
    }

    /// Returns whether this store still leads the observed region, and serves ordinary writes
    /// there.
    pub fn confirm_leader(&self, observation: &mut Observation) -> bool {
        observation.refresh_view();

        observation.view.is_serving() && self.check_lease(&observation.view)
    }

    /// Returns the current data of the observed region, which may be ahead of the listener.
    pub fn read_observed(
        &self,
        observation: &Observation,
    ) -> Result<RegionSnapshot<E::Snapshot>, Unobservable> {
        let snapshot = self.checked_snapshot(observation)?;

        let view = &observation.view;
        let locks = observation.regions.no_locks(view.stamp());
        Ok(RegionSnapshot::new(
            snapshot,
            view.bounds.clone(),
            view.term(),
            locks,
        ))
    }

    /// Returns the regions that this store leads, unless none has changed since the call that left
    /// its count in `changes`.
    pub fn led_regions_if_changed(&self, changes: &mut Option<u64>) -> Option<Vec<Region>> {
        let regions = &self.inner.regions;

        let current = Some(regions.change_count());
        if std::mem::replace(changes, current) == current {
            return None;
        }

        let views = regions.listed();
        let led = views.iter().filter(|view| view.leads);
        Some(led.map(|view| view.region().clone()).collect())
    }

    /// Like `holds_lease`, but also asks for a time-based lease that has expired.
    fn check_lease(&self, view: &RegionView) -> bool {
        let inner = &*self.inner;
        if view.leads && inner.holds_lease(view) {
            return true;
        }

        if view.lease.needs_renewal_by(inner.clock.now()) && view.request_renewal() {
            inner
                .commands
                .submit(Command::RenewLease(view.region_id), 0);
        }
        false
    }

    /// Takes a snapshot that has all data of the observed region. The engine may be ahead of the
    /// view, so the snapshot's own region state decides.
    pub fn checked_snapshot(&self, observation: &Observation) -> Result<E::Snapshot, Unobservable> {
        let view = &observation.view;
        let snapshot = self.inner.engine.snapshot();

        let state = states::region_state(&snapshot, view.region_id)
            .ok()
            .flatten();
        let state = state.ok_or(Unobservable::RegionNotFound)?;

        if !matches!(state.get_state(), PeerState::Normal | PeerState::Merging) {
            return Err(Unobservable::RegionNotFound);
        }
        if state.get_region().get_region_epoch().get_version() != view.stamp().version {
            return Err(Unobservable::EpochNotMatch(None));
        }
        Ok(snapshot)
    }
}
