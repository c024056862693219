//! Charges queueing time against the time budget that the client set for a request.
//!
//! Under overload this rejects the requests that would finish too late, instead of making all of
//! them late. Wherever a request waits before it reaches the storage, in a transport or in a queue
//! of its stream, [`spend`] deducts that time from its request context, and the storage enforces
//! the remainder.

use std::time::Duration;

use kvproto::kvrpcpb::Context;

use super::dispatch::Kind;

/// The reason why a request is no longer started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Late {
    /// Its deadline has passed.
    Over,
    /// The client would miss its deadline on the subsequent requests.
    TooLong(Duration),
    /// There is no memory to queue it.
    NoMemory,
}

impl From<Late> for storage::Error {
    fn from(late: Late) -> Self {
        match late {
            Late::Over => storage::Error::DeadlineExceeded,
            Late::TooLong(backoff) => storage::Error::FlowControl {
                reason: "the request waited too long for its deadline",
                backoff,
            },
            Late::NoMemory => storage::Error::SchedTooBusy,
        }
    }
}

/// Deducts `waited` from the deadline and the busy threshold in `context`, or returns why the
/// request is too late.
///
/// A request that starts a transaction may wait for only half of its time: its client has more
/// requests to send, and one late response wastes the others. A request that finishes a transaction
/// always runs, because other transactions wait for its locks.
pub(super) fn spend(kind: Kind, context: &mut Context, waited: Duration) -> Result<(), Late> {
    let waited_ms = u64::try_from(waited.as_millis()).unwrap_or(u64::MAX);
    if waited_ms == 0 || kind == Kind::End {
        return Ok(());
    }
    let allowed = context.get_max_execution_duration_ms();
    if allowed > 0 {
        if waited_ms >= allowed {
            return Err(Late::Over);
        }
        if matches!(kind, Kind::Begin | Kind::Lock) && waited_ms > allowed / 2 {
            return Err(Late::TooLong(waited));
        }
        context.set_max_execution_duration_ms(allowed - waited_ms);
    }
    let threshold = context.get_busy_threshold_ms();
    if threshold > 0 {
        let waited = u32::try_from(waited_ms).unwrap_or(u32::MAX);
        // Zero would disable the threshold.
        context.set_busy_threshold_ms(threshold.saturating_sub(waited).max(1));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the remaining time budget and busy threshold.
    fn left(
        kind: Kind,
        (allowed, threshold): (u64, u32),
        waited_ms: u64,
    ) -> Result<(u64, u32), Late> {
        let mut context = Context::default();
        context.set_max_execution_duration_ms(allowed);
        context.set_busy_threshold_ms(threshold);
        spend(kind, &mut context, Duration::from_millis(waited_ms))?;
        Ok((
            context.get_max_execution_duration_ms(),
            context.get_busy_threshold_ms(),
        ))
    }

    #[test]
    fn waiting_time_is_deducted_from_the_budget() {
        let cases = [
            ((0, 0), 5000, Ok((0, 0))),
            ((100, 30), 0, Ok((100, 30))),
            ((100, 30), 20, Ok((80, 10))),
            ((100, 30), 30, Ok((70, 1))),
            ((100, 30), 99, Ok((1, 1))),
            ((100, 30), 100, Err(Late::Over)),
            ((0, 30), u64::MAX, Ok((0, 1))),
        ];
        for (client, waited, expected) in cases {
            let left = left(Kind::Bulk, client, waited);
            assert_eq!(left, expected, "of {client:?} after {waited}");
        }
    }

    #[test]
    fn a_transaction_begins_within_half_of_its_time_and_ends_whenever_it_does() {
        for kind in [Kind::Begin, Kind::Lock] {
            assert_eq!(left(kind, (100, 0), 50), Ok((50, 0)));
            let too_long = Late::TooLong(Duration::from_millis(51));
            assert_eq!(left(kind, (100, 0), 51), Err(too_long));
            assert_eq!(left(kind, (100, 0), 100), Err(Late::Over));
            assert_eq!(left(kind, (0, 0), 5000), Ok((0, 0)));
        }
        assert_eq!(left(Kind::End, (100, 0), 5000), Ok((100, 0)));
    }
}
