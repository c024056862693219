//! Batching of timestamp requests, without IO.
//!
//! Callers queue up; a batch takes the queued callers and requests the sum of their counts. Several
//! batches are in flight at once, and their responses arrive in order. A response has the highest
//! timestamp of its batch, and the batch's callers share the range up to it in queue order.
//!
//! When the stream breaks, the batches in flight return to the front of the queue. Any timestamps
//! that PD allocated for them are never used.

use std::collections::VecDeque;

use futures::channel::oneshot;
use kvproto::pdpb;
use txn_types::TimeStamp;

use crate::{Error, Result};

/// Callers that may wait at once.
pub(crate) const WAITERS_MAX: usize = 1 << 16;
/// The maximum timestamps in one batch. PD allocates at most 2^18 - 1 per millisecond.
pub(crate) const BATCH_TIMESTAMPS_MAX: u32 = 10_000;
/// The maximum number of batches in flight.
const BATCHES_MAX: usize = 8;
const METHOD: &str = "Tso";

/// One caller.
pub(crate) struct Waiter {
    /// The number of timestamps requested, from 1 to [`BATCH_TIMESTAMPS_MAX`].
    pub(crate) count: u32,
    /// Receives the result.
    pub(crate) deliver: oneshot::Sender<Result<TimeStamp>>,
}

/// Groups timestamp requests into batches and distributes the responses to their callers.
#[derive(Default)]
pub(crate) struct TsoBatcher {
    queued: VecDeque<Waiter>,
    in_flight: VecDeque<Vec<Waiter>>,
    /// The number of batches that have received a response.
    completed: u64,
    /// The highest timestamp ever received.
    last: u64,
}

impl TsoBatcher {
    /// Queues a caller, or returns it if too many are waiting.
    pub(crate) fn push(&mut self, waiter: Waiter) -> std::result::Result<(), Waiter> {
        // While PD is unreachable, no batch removes the callers that have timed out.
        let has_left = |oldest: &mut Waiter| oldest.deliver.is_canceled();
        while self.queued.pop_front_if(has_left).is_some() {}

        if self.queued.len() >= WAITERS_MAX {
            return Err(waiter);
        }
        self.queued.push_back(waiter);
        Ok(())
    }

    /// Marks the next batch as in flight and returns the number of timestamps to request.
    pub(crate) fn next_batch(&mut self) -> Option<u32> {
        if self.in_flight.len() >= BATCHES_MAX {
            return None;
        }
        let mut batch = Vec::new();
        let mut total = 0;
        while let Some(waiter) = self.queued.front() {
            if total + waiter.count > BATCH_TIMESTAMPS_MAX {
                break;
            }
            let Some(waiter) = self.queued.pop_front() else {
                break;
            };
            // A caller that gave up needs no timestamps.
            if !waiter.deliver.is_canceled() {
                total += waiter.count;
                batch.push(waiter);
            }
        }
        if batch.is_empty() {
            return None;
        }
        self.in_flight.push_back(batch);
        Some(total)
    }

    /// Returns the number of the batch whose response is due next, if any.
    pub(crate) fn oldest_batch(&self) -> Option<u64> {
        (!self.in_flight.is_empty()).then_some(self.completed)
    }

    /// Returns whether no caller is waiting.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && self.queued.is_empty()
    }

    /// Delivers a response to its batch. After an error the stream must not be used any more.
    pub(crate) fn on_response(&mut self, response: &pdpb::TsoResponse) -> Result<()> {
        let Some(batch) = self.in_flight.pop_front() else {
            return Err(bad_response("response without a request".to_owned()));
        };
        self.completed += 1;
        let range = self.check(&batch, response);
        let mut ts = match range {
            Ok(first) => first,
            Err(error) => {
                for waiter in batch {
                    let _ = waiter.deliver.send(Err(error.clone()));
                }
                return Err(error);
            }
        };
        for waiter in batch {
            ts += u64::from(waiter.count);
            // A caller that gave up leaves a gap, which is harmless.
            let _ = waiter.deliver.send(Ok(TimeStamp::from(ts - 1)));
        }
        self.last = ts - 1;
        Ok(())
    }

    /// Returns the first timestamp of the range, if the response matches the batch and time has
    /// advanced.
    fn check(&self, batch: &[Waiter], response: &pdpb::TsoResponse) -> Result<u64> {
        if response.get_header().has_error() {
            let error = response.get_header().get_error();
            return Err(Error::from_header(METHOD, error));
        }
        let requested: u32 = batch.iter().map(|waiter| waiter.count).sum();
        if response.get_count() != requested {
            let got = response.get_count();
            return Err(bad_response(format!(
                "requested {requested} timestamps, got {got}"
            )));
        }
        let timestamp = response.get_timestamp();
        let physical = u64::try_from(timestamp.get_physical()).ok();
        let logical = u64::try_from(timestamp.get_logical()).ok();
        let (Some(physical), Some(logical)) = (physical, logical) else {
            return Err(bad_response(format!("negative timestamp {timestamp:?}")));
        };
        let fits = physical < 1 << 46 && logical < 1 << 18 && logical + 1 >= u64::from(requested);
        if !fits {
            return Err(bad_response(format!("impossible timestamp {timestamp:?}")));
        }
        let highest = TimeStamp::compose(physical, logical).into_inner();
        let first = highest - u64::from(requested) + 1;
        if first <= self.last {
            return Err(Error::TsoRegressed {
                last: self.last,
                got: first,
            });
        }
        Ok(first)
    }

    /// Requeues the batches in flight, in their order, after the stream broke.
    pub(crate) fn on_stream_lost(&mut self) {
        while let Some(batch) = self.in_flight.pop_back() {
            for waiter in batch.into_iter().rev() {
                if !waiter.deliver.is_canceled() {
                    self.queued.push_front(waiter);
                }
            }
        }
        self.queued.retain(|waiter| !waiter.deliver.is_canceled());
    }

    /// Fails all waiting callers with `error`.
    pub(crate) fn fail_all(&mut self, error: &Error) {
        self.on_stream_lost();
        for waiter in self.queued.drain(..) {
            let _ = waiter.deliver.send(Err(error.clone()));
        }
    }
}

fn bad_response(detail: String) -> Error {
    Error::BadResponse {
        method: METHOD,
        detail,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Pending = oneshot::Receiver<Result<TimeStamp>>;

    fn ask(batcher: &mut TsoBatcher, count: u32) -> Pending {
        let (deliver, receiver) = oneshot::channel();
        assert!(batcher.push(Waiter { count, deliver }).is_ok());
        receiver
    }

    fn response(count: u32, physical: i64, logical: i64) -> pdpb::TsoResponse {
        let mut response = pdpb::TsoResponse::default();
        response.set_count(count);
        response.mut_timestamp().set_physical(physical);
        response.mut_timestamp().set_logical(logical);
        response
    }

    fn got(receiver: &mut Pending) -> u64 {
        receiver.try_recv().unwrap().unwrap().unwrap().into_inner()
    }

    #[test]
    fn a_batch_shares_its_range_in_order() {
        let mut batcher = TsoBatcher::default();
        let mut receivers = [1, 3, 2].map(|count| ask(&mut batcher, count));
        assert_eq!(batcher.next_batch(), Some(6));
        assert_eq!(batcher.next_batch(), None);
        batcher.on_response(&response(6, 1, 10)).unwrap();
        let base = 1 << 18;
        let [first, second, third] = &mut receivers;
        assert_eq!(
            [got(first), got(second), got(third)],
            [base + 5, base + 8, base + 10]
        );
        assert!(batcher.is_idle());
    }

    #[test]
    fn lost_stream_retries_in_order_without_cancelled_callers() {
        let mut batcher = TsoBatcher::default();
        let mut first = ask(&mut batcher, 1);
        assert_eq!(batcher.next_batch(), Some(1));
        let second = ask(&mut batcher, 5);
        assert_eq!(batcher.next_batch(), Some(5));
        let mut third = ask(&mut batcher, 2);
        drop(second);
        batcher.on_stream_lost();
        assert_eq!(batcher.next_batch(), Some(3));
        batcher.on_response(&response(3, 5, 3)).unwrap();
        assert!(got(&mut first) < got(&mut third));
    }

    #[test]
    fn invalid_responses_reach_the_callers_as_errors() {
        for wrong in [
            response(2, 5, 9),
            response(1, -1, 9),
            response(1, 5, -9),
            response(1, 5, 1 << 18),
            response(1, 1 << 46, 1),
            response(1, 4, 0),
        ] {
            let mut batcher = TsoBatcher::default();
            let mut before = ask(&mut batcher, 1);
            batcher.next_batch();
            batcher.on_response(&response(1, 4, 1)).unwrap();
            got(&mut before);
            let mut receiver = ask(&mut batcher, 1);
            batcher.next_batch();
            assert!(batcher.on_response(&wrong).is_err(), "{wrong:?}");
            assert!(receiver.try_recv().unwrap().unwrap().is_err());
        }
        assert!(
            TsoBatcher::default()
                .on_response(&response(1, 4, 1))
                .is_err()
        );
    }

    #[test]
    fn callers_that_have_left_do_not_fill_the_queue() {
        let mut batcher = TsoBatcher::default();
        for _ in 0..WAITERS_MAX {
            drop(ask(&mut batcher, 1));
        }

        let _waiting = ask(&mut batcher, 3);
        assert_eq!(batcher.next_batch(), Some(3));
    }

    #[test]
    fn the_queue_and_the_batches_are_bounded() {
        let mut batcher = TsoBatcher::default();
        let mut receivers: Vec<Pending> = Vec::new();
        for _ in 0..WAITERS_MAX {
            receivers.push(ask(&mut batcher, BATCH_TIMESTAMPS_MAX));
        }
        let (deliver, _receiver) = oneshot::channel();
        assert!(batcher.push(Waiter { count: 1, deliver }).is_err());
        for _ in 0..BATCHES_MAX {
            assert_eq!(batcher.next_batch(), Some(BATCH_TIMESTAMPS_MAX));
        }
        assert_eq!(batcher.next_batch(), None);
        batcher.fail_all(&Error::Closed);
        assert!(batcher.is_idle());
        assert_eq!(
            receivers[9].try_recv().unwrap().unwrap(),
            Err(Error::Closed)
        );
    }
}
