//! The support that this store has granted to other stores.

use std::collections::BTreeMap;
use std::time::Duration;

use runtime::Instant;

use crate::messages::Heartbeat;
use crate::reachability::Reachability;
use crate::settings::SUPPORT_DURATION_MAX;

/// Support is no longer renewed when the sender has missed the responses to more heartbeats than
/// this.
const UNACKED_MAX: u64 = 3;
/// For this long after a heartbeat, one with a lower sequence number is treated as reordered.
const REORDER_WINDOW: Duration = SUPPORT_DURATION_MAX.saturating_mul(2);

#[derive(Default)]
struct Grant {
    /// The supported incarnation of the store.
    incarnation: u64,
    /// `None` if the support has expired or was never granted.
    until: Option<Instant>,
    /// Leaders and followers identify the support by its generation.
    generation: u64,
    /// The highest sequence number received from this incarnation.
    number: u64,
    /// When that heartbeat arrived.
    received_at: Option<Instant>,
    /// The sequence number from which the heartbeats went backwards, and when.
    went_back: Option<(u64, Instant)>,
    /// The stores that the sender supports, according to its last heartbeat.
    supports: Vec<(u64, u64)>,
    /// Whether the heartbeats of this store reach the sender.
    reachability: Reachability,
}

impl Grant {
    /// Returns whether the sender has been silent for longer than any support lasts.
    fn is_silent(&self, now: Instant) -> bool {
        self.received_at
            .is_none_or(|received_at| now > received_at + SUPPORT_DURATION_MAX)
    }
}

/// The granted support, by the id of the supported store.
#[derive(Default)]
pub(crate) struct GrantedSupport {
    to: BTreeMap<u64, Grant>,
}

impl GrantedSupport {
    /// Ends expired support for good. Returns the store ids and incarnations that lost it.
    pub(crate) fn expire(&mut self, now: Instant) -> Vec<(u64, u64)> {
        let mut ended = Vec::new();
        for (store_id, grant) in &mut self.to {
            if grant.until.take_if(|until| *until <= now).is_some() {
                ended.push((*store_id, grant.incarnation));
            }
        }
        ended
    }

    /// Handles a heartbeat. Returns the generation of the granted or renewed support, or 0 if there
    /// is none.
    pub(crate) fn handle_heartbeat(&mut self, heartbeat: &Heartbeat, now: Instant) -> u64 {
        let grant = self.to.entry(heartbeat.store_id).or_default();
        if grant.incarnation != heartbeat.incarnation {
            if grant.until.is_some() {
                // This is either a new incarnation or a delayed heartbeat of an old one. Only the
                // expiry of the current support settles which.
                return 0;
            }
            grant.incarnation = heartbeat.incarnation;
            (grant.number, grant.went_back) = (0, None);
        }
        if heartbeat.number <= grant.number {
            // The heartbeat was reordered. But if no newer one arrives, the recorded sequence
            // number was wrong.
            if grant
                .received_at
                .is_none_or(|received_at| now < received_at + REORDER_WINDOW)
            {
                return 0;
            }
            grant.went_back = grant.went_back.or(Some((grant.number, now)));
        }
        // A starved process delivers old heartbeats late, but the newer ones follow at once.
        let is_due = |(before, at): &mut (u64, Instant)| {
            heartbeat.number > *before || now >= *at + REORDER_WINDOW
        };
        if let Some((before, _)) = grant
            .went_back
            .take_if(is_due)
            .filter(|it| heartbeat.number <= it.0)
        {
            tracing::warn!(
                store_id = heartbeat.store_id,
                number = heartbeat.number,
                before,
                "liveness heartbeat sequence went backwards; if this repeats, check for a cloned machine with the same store id"
            );
        }

        // The losses during a crash or a full partition say nothing about the sender's port now.
        if grant.is_silent(now) {
            grant.reachability = Reachability::Reachable;
        }

        grant.number = heartbeat.number;
        grant.received_at = Some(now);
        grant.supports.clone_from(&heartbeat.supports);

        let unacked = heartbeat.number.saturating_sub(heartbeat.answered);
        if unacked > UNACKED_MAX || grant.reachability.is_unreachable(now) {
            return 0;
        }
        if grant.until.is_none() {
            grant.generation += 1;
        }
        let until = now + heartbeat.support_duration.min(SUPPORT_DURATION_MAX);
        grant.until = grant.until.max(Some(until));
        grant.generation
    }

    /// Records that a store has responded to a heartbeat of this one.
    pub(crate) fn record_response(&mut self, store_id: u64) {
        if let Some(grant) = self.to.get_mut(&store_id) {
            grant.reachability = Reachability::Reachable;
        }
    }

    /// Records that a heartbeat to a store has got no response.
    pub(crate) fn record_loss(&mut self, store_id: u64, now: Instant) {
        let Some(grant) = self.to.get_mut(&store_id) else {
            return;
        };

        let was_unreachable = grant.reachability.is_unreachable(now);
        grant.reachability.record_loss(now);

        if !was_unreachable && grant.reachability.is_unreachable(now) && !grant.is_silent(now) {
            tracing::warn!(
                store_id,
                "store is running but unreachable, so it loses its support; check its advertised address and the firewall"
            );
        }
    }

    /// Returns the supported incarnation of a store and the generation of the support.
    pub(crate) fn support_for(&self, store_id: u64) -> Option<(u64, u64)> {
        let grant = self.to.get(&store_id)?;
        grant.until.map(|_| (grant.incarnation, grant.generation))
    }

    /// Returns whether a store has requested support before and has none now.
    pub(crate) fn has_expired(&self, store_id: u64) -> bool {
        self.to.get(&store_id).is_some_and(|it| it.until.is_none())
    }

    /// Returns the earliest expiry of any granted support.
    pub(crate) fn next_end(&self) -> Option<Instant> {
        self.to.values().filter_map(|grant| grant.until).min()
    }

    /// Returns the store ids and incarnations that this store supports.
    pub(crate) fn supported(&self) -> Vec<(u64, u64)> {
        let supported = self.to.iter().filter(|(_, grant)| grant.until.is_some());
        supported
            .map(|(store_id, grant)| (*store_id, grant.incarnation))
            .collect()
    }

    /// Returns the stores that another store supports, according to its last heartbeat.
    pub(crate) fn supported_by(&self, store_id: u64) -> Vec<(u64, u64)> {
        let grant = self.to.get(&store_id);
        grant.map(|it| it.supports.clone()).unwrap_or_default()
    }

    /// Returns whether a store is live and has withdrawn its support from the incarnation `other`.
    pub(crate) fn has_withdrawn_support(&self, store_id: u64, other: (u64, u64)) -> bool {
        let grant = self.to.get(&store_id);
        grant.is_some_and(|it| it.until.is_some() && !it.supports.contains(&other))
    }
}
