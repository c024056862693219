//! Deprecated aliases of renamed public items. They keep the former names compiling.

use std::collections::BTreeSet;
use std::time::Duration;

use runtime::Instant;

use crate::{Heartbeat, HeartbeatResponse, Liveness, Settings, SupportChanges, Supporter};

#[doc(hidden)]
#[deprecated(note = "renamed to `HeartbeatError`")]
pub use crate::HeartbeatError as NoAnswer;
#[doc(hidden)]
#[deprecated(note = "renamed to `SUPPORT_DURATION_MAX`")]
pub use crate::SUPPORT_DURATION_MAX as PROMISE_MAX;
#[doc(hidden)]
#[deprecated(note = "renamed to `Transport`")]
pub use crate::Transport as Ways;

#[doc(hidden)]
#[deprecated(note = "renamed to `HeartbeatResponse`")]
pub type Answer = HeartbeatResponse;

#[doc(hidden)]
#[deprecated(note = "renamed to `Supporter`")]
pub type Backer = Supporter;

#[doc(hidden)]
#[deprecated(note = "renamed to `Heartbeat`")]
pub type Beat = Heartbeat;

#[doc(hidden)]
#[deprecated(note = "renamed to `SupportChanges`")]
pub type News = SupportChanges;

impl Liveness {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_response`")]
    pub fn answered(
        &self,
        store_id: u64,
        number: u64,
        sent_at: Instant,
        response: HeartbeatResponse,
    ) {
        self.handle_response(store_id, number, sent_at, response);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `request_support_from`")]
    pub fn ask_only(&self, stores: &[u64]) {
        self.request_support_from(stores);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `supporter`")]
    pub fn backer(&self, store_id: u64, support: HeartbeatResponse) -> Option<Supporter> {
        self.supporter(store_id, support)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `next_heartbeat`")]
    pub fn beat(&self, to: u64) -> Heartbeat {
        self.next_heartbeat(to)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `begin_work`")]
    pub fn begin(&self, now: Instant) {
        self.begin_work(now);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `end_work`")]
    pub fn end(&self) {
        self.end_work();
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `has_withdrawn_support`")]
    pub fn has_given_up(&self, store_id: u64, other: (u64, u64)) -> bool {
        self.has_withdrawn_support(store_id, other)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `handle_heartbeat`")]
    pub fn heard(&self, heartbeat: &Heartbeat, now: Instant) -> HeartbeatResponse {
        self.handle_heartbeat(heartbeat, now)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `lacks_liveness`")]
    pub fn is_foreign(&self, store_id: u64) -> bool {
        self.lacks_liveness(store_id)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `mark_lacks_liveness`")]
    pub fn is_foreign_to(&self, store_id: u64) {
        self.mark_lacks_liveness(store_id);
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `still_supports`")]
    pub fn keeps(&self, store_id: u64, support: HeartbeatResponse) -> bool {
        self.still_supports(store_id, support)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `missing_supporters`")]
    pub fn lacking(&self) -> BTreeSet<u64> {
        self.missing_supporters()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `incarnation`")]
    pub fn life(&self) -> u64 {
        self.incarnation()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `take_changes`")]
    pub fn news(&self) -> SupportChanges {
        self.take_changes()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `support_for`")]
    pub fn promised_to(&self, store_id: u64, incarnation: u64) -> Option<HeartbeatResponse> {
        self.support_for(store_id, incarnation)
    }
}

impl Settings {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `lease_duration`")]
    #[must_use]
    pub fn counted(&self) -> Duration {
        self.lease_duration()
    }
}
