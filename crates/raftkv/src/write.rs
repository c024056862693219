//! A write on its way: what the region is asked, what the caller hears, and how much of that there may be at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use kv::in_memory_locks::LocksInWrite;
use kv::space::{Deleted, DestroyQueue};
use kv::{Error, Modify, Subscribed, WriteEvent, region_error};
use kvproto::raft_cmdpb::{CmdType, Request};
use raftstore::{Done, Refusal, Reply};

use engine_traits::Cf;

/// How many bytes of writes may be under way.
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

    /// A place for a write. One of any size has it when nothing else is under way.
    pub(crate) fn take(self: &Arc<Self>, bytes: usize) -> Option<Place> {
        let before = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        let place = Place {
            quota: self.clone(),
            bytes,
        };
        let fits = before == 0 || before + bytes <= self.max_bytes.load(Ordering::Relaxed);
        fits.then_some(place)
    }
}

/// Is given back when it is dropped.
pub(crate) struct Place {
    quota: Arc<WriteQuota>,
    bytes: usize,
}

impl Drop for Place {
    fn drop(&mut self) {
        self.quota.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Ranges that a write deletes, whose space is given back afterwards.
pub(crate) struct FreedRanges {
    pub(crate) ranges: Vec<Deleted>,
    pub(crate) destroy: Arc<DestroyQueue>,
}

/// Who waits for a write.
pub(crate) struct Answer {
    events: UnboundedSender<WriteEvent>,
    subscribed: Subscribed,
    locks: Option<LocksInWrite>,
    freed: Option<FreedRanges>,
    _place: Option<Place>,
}

impl Answer {
    /// An answer, and where its caller hears it. When nobody tells how a write ended the stream ends without saying so.
    pub(crate) fn new(
        subscribed: Subscribed,
        locks: Option<LocksInWrite>,
    ) -> (Self, UnboundedReceiver<WriteEvent>) {
        let (events, told) = unbounded();
        let answer = Answer {
            events,
            subscribed,
            locks,
            freed: None,
            _place: None,
        };
        (answer, told)
    }

    /// The same, which gives back what the write has taken.
    pub(crate) fn holding(self, place: Place, freed: Option<FreedRanges>) -> Self {
        Answer {
            freed,
            _place: Some(place),
            ..self
        }
    }

    fn tell(&self, event: WriteEvent) {
        // Whoever does not listen any more need not hear it.
        let _ = self.events.unbounded_send(event);
    }
}

impl Reply for Answer {
    fn proposed(&mut self) {
        if std::mem::take(&mut self.subscribed.proposed) {
            self.tell(WriteEvent::Proposed);
        }
    }

    fn committed(&mut self) {
        if std::mem::take(&mut self.subscribed.committed) {
            self.tell(WriteEvent::Committed);
        }
    }

    fn finish(mut self: Box<Self>, outcome: Result<Done, Refusal>) {
        let locks = self.locks.take();
        if outcome.is_ok() {
            // What was not certain before is so now.
            self.proposed();
            self.committed();
            locks.into_iter().for_each(LocksInWrite::applied);
            if let Some(FreedRanges { ranges, destroy }) = self.freed.take() {
                ranges.into_iter().for_each(|range| destroy.deleted(range));
            }
        } else {
            locks.into_iter().for_each(LocksInWrite::failed);
        }
        self.tell(WriteEvent::Finished(outcome.map(drop).map_err(Error::from)));
    }

    /// The latches of its keys need not be kept: the next write decides on what it finds.
    fn overtaken(mut self: Box<Self>) {
        self.locks.take().into_iter().for_each(LocksInWrite::failed);
        let error = Error::NotInEffect(Box::new(region_error::decided_elsewhere()));
        self.tell(WriteEvent::Finished(Err(error)));
    }
}

/// The stages of a write that has nothing to do.
pub(crate) fn nothing_to_write(subscribed: Subscribed) -> UnboundedReceiver<WriteEvent> {
    let (answer, told) = Answer::new(subscribed, None);
    Box::new(answer).finish(Ok(Done::Written));
    told
}

/// The stages of a write that is refused at once.
pub(crate) fn refused(error: Error) -> UnboundedReceiver<WriteEvent> {
    let (answer, told) = Answer::new(Subscribed::default(), None);
    answer.tell(WriteEvent::Finished(Err(error)));
    told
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

/// The default column family needs no name.
fn name(cf: Cf) -> String {
    match cf {
        Cf::Default => String::new(),
        cf => cf.name().to_owned(),
    }
}
