//! The support that this store has received from other stores.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use runtime::Instant;

use crate::messages::HeartbeatResponse;
use crate::pacing::Pacing;
use crate::settings::Settings;

/// The number of recent heartbeats whose support durations are remembered.
const REQUESTS_MAX: usize = 16;
/// The heartbeat intervals that a store has for its first support, which takes several round trips.
const FIRST_SUPPORT_INTERVALS: u32 = 20;

/// One generation of another store's support, across its renewals. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Supporter(Arc<SupporterState>);

#[derive(Debug, Default)]
struct SupporterState {
    /// Until when this store may rely on the support.
    until: AtomicU64,
    /// The support is no longer renewed.
    is_over: AtomicBool,
}

impl Supporter {
    /// Returns whether this store could rely on the support at `time`.
    #[must_use]
    pub fn held_at(&self, time: Instant) -> bool {
        time.as_nanos() < self.0.until.load(Ordering::SeqCst)
    }

    /// Returns whether the support is no longer renewed. It may still hold until it expires.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.0.is_over.load(Ordering::SeqCst)
    }

    fn end(&self) {
        self.0.is_over.store(true, Ordering::SeqCst);
    }
}

/// A store that this store sends heartbeats to.
#[derive(Default)]
struct RemoteStore {
    /// The sequence number of the last heartbeat sent to it.
    sent: u64,
    /// The sequence number of the last heartbeat that it responded to.
    acked: u64,
    /// The support that it granted last.
    response: HeartbeatResponse,
    supporter: Option<Supporter>,
    /// It has reported that it does not implement store liveness.
    lacks_liveness: bool,
    /// The last heartbeat to it failed because the connection was refused or closed.
    refuses_connections: bool,
    /// The heartbeat intervals left in which it may grant its first support.
    grace: u32,
    pacing: Pacing,
    /// The support durations of the last heartbeats, newest first.
    requested: VecDeque<Duration>,
}

/// The received support, by the id of the supporting store.
#[derive(Default)]
pub(crate) struct ReceivedSupport {
    by: BTreeMap<u64, RemoteStore>,
    /// The highest sequence number sent to any store that has since been dropped from the map. A
    /// receiver remembers the last number and ignores heartbeats that do not exceed it.
    numbers_used: u64,
}

impl ReceivedSupport {
    /// Restricts heartbeats to `stores`. Support from any other store is left to expire.
    pub(crate) fn request_support_from(&mut self, stores: &[u64]) {
        let numbers_used = &mut self.numbers_used;
        self.by.retain(|store_id, remote| {
            let stays = stores.contains(store_id);
            if !stays {
                *numbers_used = remote.sent.max(*numbers_used);
            }
            if let Some(supporter) = remote.supporter.as_ref().filter(|_| !stays) {
                supporter.end();
            }
            stays
        });
        for store_id in stores {
            self.remote(*store_id);
        }
    }

    fn remote(&mut self, store_id: u64) -> &mut RemoteStore {
        let used = self.numbers_used;
        self.by.entry(store_id).or_insert_with(|| RemoteStore {
            sent: used,
            acked: used,
            grace: FIRST_SUPPORT_INTERVALS,
            ..RemoteStore::default()
        })
    }

    pub(crate) fn targets(&self) -> Vec<u64> {
        self.by.keys().copied().collect()
    }

    /// Counts a heartbeat interval, and returns the stores whose heartbeat is due.
    pub(crate) fn due_targets(&mut self, settings: &Settings) -> Vec<u64> {
        for remote in self.by.values_mut() {
            remote.grace = remote.grace.saturating_sub(1);
        }
        let all = self.by.iter_mut();
        let due = all.filter_map(|(id, remote)| remote.pacing.tick(settings).then_some(*id));
        due.collect()
    }

    /// Returns whether every store supports this one, without delays that extend the support.
    pub(crate) fn has_only_good_links(&self, settings: &Settings) -> bool {
        let is_good = |remote: &RemoteStore| {
            let support = remote.pacing.duration(settings);
            remote.supporter.is_some()
                && support < settings.support_duration + settings.beat_interval
        };

        self.by.values().all(is_good)
    }

    pub(crate) fn pacing(&self, store_id: u64) -> Option<&Pacing> {
        self.by.get(&store_id).map(|remote| &remote.pacing)
    }

    /// Returns the pacing of a store if heartbeat `number` is newer than all that it acknowledged.
    pub(crate) fn pacing_if_newest(&mut self, store_id: u64, number: u64) -> Option<&mut Pacing> {
        let remote = self.by.get_mut(&store_id)?;
        (number > remote.acked).then_some(&mut remote.pacing)
    }

    /// Returns the support duration that heartbeat `number` has requested, if it is still known.
    pub(crate) fn requested(&self, store_id: u64, number: u64) -> Option<Duration> {
        let remote = self.by.get(&store_id)?;
        let age = usize::try_from(remote.sent.checked_sub(number)?).ok()?;
        remote.requested.get(age).copied()
    }

    /// Returns the sequence numbers of the next heartbeat to a store and of the last one that it
    /// responded to, and the support duration to request.
    pub(crate) fn next_request(
        &mut self,
        store_id: u64,
        settings: &Settings,
    ) -> (u64, u64, Duration) {
        let remote = self.remote(store_id);
        let duration = remote.pacing.duration(settings);
        remote.sent += 1;
        remote.requested.truncate(REQUESTS_MAX - 1);
        remote.requested.push_front(duration);
        (remote.sent, remote.acked, duration)
    }

    /// Handles a store's response to heartbeat `number`. Returns whether it grants new support
    /// instead of renewing the previous one.
    pub(crate) fn handle_response(
        &mut self,
        store_id: u64,
        number: u64,
        response: HeartbeatResponse,
        until: Instant,
    ) -> bool {
        let Some(remote) = self.by.get_mut(&store_id) else {
            return false;
        };
        remote.lacks_liveness = false;
        if number <= remote.acked {
            return false;
        }
        remote.acked = number;
        if response.generation == 0 {
            return false;
        }
        let current = remote.supporter.as_ref();
        let current = current.filter(|it| remote.response == response && !it.is_over());
        if let Some(supporter) = current {
            supporter
                .0
                .until
                .fetch_max(until.as_nanos(), Ordering::SeqCst);
            return false;
        }
        if let Some(before) = &remote.supporter {
            before.end();
        }
        (remote.response, remote.grace) = (response, 0);
        let supporter = Supporter::default();
        supporter.0.until.store(until.as_nanos(), Ordering::SeqCst);
        remote.supporter = Some(supporter);
        true
    }

    /// Ends expired support and returns the stores that had granted it.
    pub(crate) fn expire(&mut self, now: Instant) -> Vec<u64> {
        let mut lost = Vec::new();
        for (store_id, remote) in &mut self.by {
            if let Some(supporter) = remote.supporter.take_if(|it| !it.held_at(now)) {
                supporter.end();
                lost.push(*store_id);
            }
        }
        lost
    }

    /// Returns the handle for the support that binds a follower on another store, if that support
    /// is the one being renewed.
    pub(crate) fn supporter(&self, store_id: u64, support: HeartbeatResponse) -> Option<Supporter> {
        let remote = self.by.get(&store_id)?;
        let supporter = remote.supporter.as_ref()?;
        (remote.response == support && !supporter.is_over()).then(|| supporter.clone())
    }

    pub(crate) fn missing_supporters(&self) -> BTreeSet<u64> {
        let all = self.by.iter();
        let missing = all.filter(|(_, it)| it.supporter.is_none() && !it.lacks_liveness);
        missing.map(|(store_id, _)| *store_id).collect()
    }

    pub(crate) fn unreachable_stores(&self) -> BTreeSet<u64> {
        let mut missing = self.missing_supporters();
        missing.retain(|store_id| self.by[store_id].grace == 0);
        missing
    }

    pub(crate) fn mark_lacks_liveness(&mut self, store_id: u64) {
        if let Some(remote) = self.by.get_mut(&store_id) {
            remote.lacks_liveness = true;
        }
    }

    /// Records whether a store has refused the connection for a heartbeat.
    pub(crate) fn set_refuses_connections(&mut self, store_id: u64, is_refused: bool) {
        if let Some(remote) = self.by.get_mut(&store_id) {
            remote.refuses_connections = is_refused;
        }
    }

    pub(crate) fn refuses_connections(&self, store_id: u64) -> bool {
        let remote = self.by.get(&store_id);

        remote.is_some_and(|remote| remote.refuses_connections)
    }

    pub(crate) fn lacks_liveness(&self, store_id: u64) -> bool {
        self.by.get(&store_id).is_some_and(|it| it.lacks_liveness)
    }
}

#[cfg(test)]
mod tests {
    use runtime::VirtualClock;

    use super::*;

    #[test]
    fn store_is_unreachable_once_its_support_expires_or_its_first_support_is_overdue() {
        let (mut received, now) = (ReceivedSupport::default(), VirtualClock::new().now());
        received.request_support_from(&[2, 3]);
        assert_eq!(received.unreachable_stores(), [].into());
        let response = HeartbeatResponse {
            incarnation: 1,
            generation: 1,
        };
        received.handle_response(2, 1, response, now);
        received.expire(now);
        for _ in 0..FIRST_SUPPORT_INTERVALS {
            assert_eq!(received.unreachable_stores(), [2].into());
            received.due_targets(&Settings::default());
        }
        assert_eq!(received.unreachable_stores(), [2, 3].into());
    }
}
