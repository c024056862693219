//! Writes in flight: their Raft requests, the events sent to the caller, and the write quota.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use kv::in_memory_locks::LocksInWrite;
use kv::{Error, Modify, Subscribed, WriteEvent, region_error};
use kvproto::raft_cmdpb::{CmdType, Request};
use raftstore::{Done, Rejection, Reply};
use runtime::{Clock, Instant};

use crate::metrics;

use engine_traits::Cf;

/// Limits the total bytes of writes in flight.
pub(crate) struct WriteQuota {
    max_bytes: AtomicUsize,
    bytes: AtomicUsize,
}

impl WriteQuota {
    pub(crate) fn new(max_bytes: usize) -> Arc<Self> {
        Arc::new(WriteQuota {
            max_bytes: max_bytes.into(),
            bytes: 0.into(),
        })
    }

    pub(crate) fn set_max_bytes(&self, max_bytes: usize) {
        self.max_bytes.store(max_bytes, Ordering::Relaxed);
    }

    /// Returns a permit if the write fits the quota. A write of any size fits if no other is in
    /// flight.
    pub(crate) fn take(self: &Arc<Self>, bytes: usize) -> Option<WritePermit> {
        let before = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        let permit = WritePermit {
            quota: self.clone(),
            bytes,
        };
        let fits = before == 0 || before + bytes <= self.max_bytes.load(Ordering::Relaxed);
        fits.then_some(permit)
    }
}

/// A share of the write quota, released on drop.
pub(crate) struct WritePermit {
    quota: Arc<WriteQuota>,
    bytes: usize,
}

impl Drop for WritePermit {
    fn drop(&mut self) {
        self.quota.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The reply channel of a write.
pub(crate) struct WriteReply {
    events: UnboundedSender<WriteEvent>,
    subscribed: Subscribed,
    locks: Option<LocksInWrite>,
    /// See [`Reply::needs_outcome`].
    pub(crate) needs_outcome: bool,
    _permit: Option<WritePermit>,
    timing: Option<Timing>,
}

/// The times of a submitted write, for the metrics.
struct Timing {
    clock: Clock,
    submitted: Instant,
    committed: Option<Instant>,
}

impl Timing {
    fn observe(self) {
        let now = self.clock.now();
        metrics::WRITE_SECONDS.observe((now - self.submitted).as_secs_f64());
        if let Some(committed) = self.committed {
            metrics::APPLY_SECONDS.observe((now - committed).as_secs_f64());
        }
    }
}

impl WriteReply {
    /// Creates a reply and the caller's event stream. If the reply is dropped without a result, the
    /// stream ends without `WriteEvent::Finished`.
    pub(crate) fn new(
        subscribed: Subscribed,
        locks: Option<LocksInWrite>,
    ) -> (Self, UnboundedReceiver<WriteEvent>) {
        let (events, receiver) = unbounded();
        let reply = WriteReply {
            events,
            subscribed,
            locks,
            needs_outcome: false,
            _permit: None,
            timing: None,
        };
        (reply, receiver)
    }

    /// Attaches the write's permit, which is released when it finishes.
    pub(crate) fn holding(self, permit: WritePermit, clock: &Clock) -> Self {
        WriteReply {
            _permit: Some(permit),
            timing: Some(Timing {
                clock: clock.clone(),
                submitted: clock.now(),
                committed: None,
            }),
            ..self
        }
    }

    fn send(&self, event: WriteEvent) {
        // The caller may have dropped the stream.
        let _ = self.events.unbounded_send(event);
    }
}

impl Reply for WriteReply {
    fn proposed(&mut self) {
        if std::mem::take(&mut self.subscribed.proposed) {
            self.send(WriteEvent::Proposed);
        }
    }

    fn committed(&mut self) {
        if let Some(timing) = &mut self.timing {
            timing.committed = Some(timing.clock.now());
        }
        if std::mem::take(&mut self.subscribed.committed) {
            self.send(WriteEvent::Committed);
        }
    }

    fn finish(mut self: Box<Self>, outcome: Result<Done, Rejection>) {
        self.timing.take().into_iter().for_each(Timing::observe);
        let locks = self.locks.take();
        if outcome.is_ok() {
            // Success implies both stages, so send those not reported yet.
            self.proposed();
            self.committed();
            locks.into_iter().for_each(LocksInWrite::applied);
        } else {
            locks.into_iter().for_each(LocksInWrite::failed);
        }
        self.send(WriteEvent::Finished(outcome.map(drop).map_err(Error::from)));
    }

    fn needs_outcome(&self) -> bool {
        self.needs_outcome
    }

    /// The latches of the write's keys can be released: the next write is evaluated against the
    /// state that it finds.
    fn overtaken(mut self: Box<Self>) {
        self.locks.take().into_iter().for_each(LocksInWrite::failed);
        let error = Error::NotInEffect(Box::new(region_error::undetermined_locally()));
        self.send(WriteEvent::Finished(Err(error)));
    }
}

/// Returns the event stream of a write that has nothing to write.
pub(crate) fn nothing_to_write(subscribed: Subscribed) -> UnboundedReceiver<WriteEvent> {
    let (reply, receiver) = WriteReply::new(subscribed, None);
    Box::new(reply).finish(Ok(Done::Written));
    receiver
}

/// Returns the event stream of a write that is rejected immediately.
pub(crate) fn rejected(error: Error) -> UnboundedReceiver<WriteEvent> {
    let (reply, receiver) = WriteReply::new(Subscribed::default(), None);
    reply.send(WriteEvent::Finished(Err(error)));
    receiver
}

pub(crate) fn requests(modifies: Vec<Modify>) -> Vec<Request> {
    modifies.into_iter().map(request).collect()
}

fn request(modify: Modify) -> Request {
    let mut request = Request::default();
    match modify {
        Modify::Put(cf, key, value) => {
            request.set_cmd_type(CmdType::Put);
            let put = request.mut_put();
            put.set_cf(name(cf));
            put.set_key(key.into_encoded());
            put.set_value(value);
        }
        Modify::Delete(cf, key) => {
            request.set_cmd_type(CmdType::Delete);
            let delete = request.mut_delete();
            delete.set_cf(name(cf));
            delete.set_key(key.into_encoded());
        }
        Modify::DeleteRange(cf, start, end) => {
            request.set_cmd_type(CmdType::DeleteRange);
            let range = request.mut_delete_range();
            range.set_cf(name(cf));
            range.set_start_key(start.into_encoded());
            range.set_end_key(end.into_encoded());
        }
    }
    request
}

/// Returns the name of `cf` in a request, which is empty for the default column family.
fn name(cf: Cf) -> String {
    match cf {
        Cf::Default => String::new(),
        cf => cf.name().to_owned(),
    }
}
