//! Reads whole ranges for the log backup, one at a time: copies after gaps, and digests.

use engine_traits::KvEngine;

use super::Subscriber;
use crate::event::{End, Event, RangeRead, ReadPurpose, SubscriptionId};
use crate::scan::IncrementalScan;

pub(super) struct Reading<S> {
    pub(super) id: SubscriptionId,
    pub(super) read: RangeRead,
    scan: IncrementalScan<S>,
}

impl<E: KvEngine> Subscriber<E> {
    /// Returns whether a range is being read.
    #[must_use]
    pub fn is_reading(&self) -> bool {
        self.reading.is_some()
    }

    /// Starts to read the range of a subscription at its resolved timestamp, unless a gap or
    /// another read is in the way. The read may also end without [`Event::ReadDone`].
    pub fn read_for_digest(&mut self, id: SubscriptionId) {
        let subscription = self.started.get(&id).filter(|_| !self.is_reading());

        if let Some(read) = subscription.and_then(|subscription| subscription.digest_read()) {
            self.start_read(id, read);
        }
    }

    /// A copy holds the log back, so it takes the place of a digest.
    pub(super) fn start_due_copy(&mut self) {
        let is_copy = |reading: &Reading<_>| reading.read.purpose == ReadPurpose::Copy;
        if self.reading.as_ref().is_some_and(is_copy) {
            return;
        }

        let mut subscriptions = self.started.iter();
        let due =
            subscriptions.find_map(|(id, subscription)| Some((*id, subscription.due_copy()?)));
        if let Some((id, read)) = due {
            self.start_read(id, read);
        }
    }

    fn start_read(&mut self, id: SubscriptionId, read: RangeRead) {
        let subscription = &self.started[&id];

        let engine = &self.hub.parts().engine;
        match engine.checked_snapshot(&subscription.observation) {
            Ok(snapshot) => {
                let scan = IncrementalScan::of_read(snapshot, &read, subscription.kinds);
                self.events.push((id, Event::ReadStarted(read.clone())));
                self.reading = Some(Reading { id, read, scan });
            }
            Err(reason) => self.end(id, End::Region(reason)),
        }
    }

    pub(super) fn continue_read(&mut self) {
        let Some(mut reading) = self.reading.take() else {
            return;
        };
        let id = reading.id;
        let subscription = self.started.get_mut(&id);
        let subscription = subscription.expect("an ended subscription has no read");

        // GC raises the safe point before it removes a version, so the check follows the read.
        let chunk = reading.scan.next_chunk();
        let safe_point = self.hub.parts().concurrency.safe_point();
        let checked = subscription.check_safe_point(safe_point, reading.read.from);

        match (checked.and(chunk), reading.read.purpose) {
            (Ok(chunk), _) => self.events.push((id, Event::Read(chunk))),
            (Err(_), ReadPurpose::Digest) => return,
            (Err(end), ReadPurpose::Copy) => return self.end(id, end),
        }

        // A gap that is still in the inbox may have changed what was read.
        if !reading.scan.is_complete() || self.inbox.has_gaps() {
            self.reading = Some(reading);
            return;
        }

        let mut read = reading.read;
        if read.purpose == ReadPurpose::Copy {
            read.from = subscription.uncopied.finish(&read);
        }
        self.events.push((id, Event::ReadDone(read)));
        self.start_due_copy();
    }
}
