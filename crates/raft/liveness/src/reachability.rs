//! Detects a store whose heartbeats arrive while those of this store do not reach it.
//!
//! Its port is then unreachable for Raft responses, and probably for clients too. Its active
//! leaders would step down for lack of a quorum. But a hibernating leader expects no response, and
//! would stay for as long as it has support.

use std::time::Duration;

use runtime::Instant;

use crate::settings::SUPPORT_DURATION_MAX;

/// A store loses its support when the heartbeats to it have been lost for this long. After a
/// partition or a restart, the two directions may reconnect seconds apart.
const LOSS_MAX: Duration = Duration::from_secs(5);
/// A loss is outdated after this time without another: this store has stopped sending.
const LOSS_VALIDITY: Duration = SUPPORT_DURATION_MAX.saturating_mul(2);

/// What has become of the last heartbeats to one store.
#[derive(Clone, Copy, Default)]
pub(crate) enum Reachability {
    #[default]
    Reachable,
    /// No response has arrived between these two losses.
    Failing { first: Instant, last: Instant },
}

impl Reachability {
    pub(crate) fn record_loss(&mut self, now: Instant) {
        let first = match *self {
            Reachability::Failing { first, last } if now < last + LOSS_VALIDITY => first,
            Reachability::Failing { .. } | Reachability::Reachable => now,
        };

        *self = Reachability::Failing { first, last: now };
    }

    pub(crate) fn is_unreachable(self, now: Instant) -> bool {
        match self {
            Reachability::Reachable => false,
            Reachability::Failing { first, last } => {
                last >= first + LOSS_MAX && now < last + LOSS_VALIDITY
            }
        }
    }
}
