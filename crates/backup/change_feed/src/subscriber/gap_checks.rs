//! Finds the gaps in the gap log that were not pushed to a subscription.

use cluster_control::gap_records::Gap;
use engine_traits::KvEngine;
use txn_types::{KeyRange, TimeStamp};

use super::{GapCheck, Round, Subscriber};
use crate::destroyed::{Destroyed, repeatable_after};
use crate::event::{Event, Gaps, SubscriptionId};
use crate::gaps::Recorded;
use crate::subscription::Phase;

impl<E: KvEngine> Subscriber<E> {
    pub(super) fn check_gaps(&mut self) {
        match std::mem::replace(&mut self.gap_check, GapCheck::Idle) {
            GapCheck::Idle => {}
            GapCheck::Read(ids, gaps) => self.initialize(&ids, &gaps),
            reading => {
                self.gap_check = reading;
                return;
            }
        }

        let ids = std::mem::take(&mut self.unchecked);
        let subscriptions = ids.iter().filter_map(|id| self.started.get(id));
        let ranges = subscriptions
            .clone()
            .filter_map(|subscription| subscription.range.clone());
        let checkpoints = subscriptions.map(|subscription| subscription.checkpoint);

        if let Some(oldest) = checkpoints.min() {
            let read = self
                .hub
                .read_gap_log(repeatable_after(oldest), ranges.collect());
            self.gap_check = GapCheck::Reading(ids, read);
        }
    }

    fn initialize(&mut self, ids: &[SubscriptionId], recorded: &Recorded) {
        for id in ids {
            let Some(subscription) = self.started.get_mut(id) else {
                continue;
            };
            let checkpoint = subscription.checkpoint;
            if let Some(range) = &subscription.range {
                subscription.destroyed = Destroyed::new(&recorded.gaps, range, checkpoint);
            }

            // Any key may differ from what a watch has seen in another history. The checkpoint of
            // the log is in PD, and so goes back with the cluster.
            let resumed_at = recorded.tso_pauses.end_of_foreign(checkpoint);
            let resumed_at = resumed_at.filter(|_| self.gaps == Gaps::Reported);
            let other_history = resumed_at.map(|ts| Gap::at(KeyRange::default(), ts));

            let gaps = other_history.iter().chain(&recorded.gaps);
            for gap in gaps.filter(|gap| gap.end > Some(checkpoint)) {
                let event = subscription.handle_gap(gap, self.gaps);
                self.events.extend(event.map(|event| (*id, event)));
            }
            if subscription.is_spoiled {
                continue;
            }

            subscription.phase = Phase::Live;
            self.events.push((*id, Event::Initialized));
        }
    }

    /// Returns from where the next round must read the gap log, if it must.
    pub(super) fn oldest_position_in_destroyed_ranges(&mut self) -> Option<TimeStamp> {
        if self.gaps != Gaps::Reported {
            return None;
        }

        for subscription in self.started.values_mut() {
            subscription.destroyed.expire(subscription.complete_until());
        }

        let subscriptions = self.started.values();
        let concerned = subscriptions.filter(|subscription| !subscription.destroyed.is_empty());
        concerned
            .map(|subscription| subscription.complete_until())
            .min()
    }

    pub(super) fn find_late_destructions(&mut self) {
        let Round::Closed(_, recorded) = &self.round else {
            return;
        };

        // The store's own gaps come through the inbox, in order with the commands.
        let own_gaps = self.hub.gaps().in_flight();
        let is_elsewhere = |gap: &&Gap| own_gaps.iter().all(|own| own.within(&gap.range).is_none());

        for gap in recorded.iter().filter(is_elsewhere) {
            for (id, subscription) in &mut self.started {
                if let Some(event) = subscription.handle_late_destruction(gap) {
                    self.events.push((*id, event));
                }
            }
        }
    }
}
