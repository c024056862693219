//! Partial snapshots whose connection broke, kept until their senders resume.
//!
//! A replica needs only its newest snapshot, so starting one discards the partial older one. A
//! partial snapshot belongs to exactly the message that it came with, which fixes the sender,
//! index, term, sizes and checksums. A resuming stream takes ownership of it, so two streams never
//! write to the same files.

use std::collections::HashMap;

use kvproto::raft_serverpb::RaftMessage;
use parking_lot::Mutex;
use runtime::Instant;

use super::files::Incoming;

/// The newest snapshot of a replica.
struct Newest {
    /// Unique among all snapshots.
    number: u64,
    message: RaftMessage,
    /// `None` while a stream is delivering the snapshot.
    kept: Option<Kept>,
}

struct Kept {
    incoming: Incoming,
    until: Instant,
}

/// The reason why a stream cannot resume at its offset.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Missing {
    /// This many bytes have been received.
    Only(u64),
    /// Another stream owns the snapshot. It may be broken without having noticed yet.
    InUse,
}

/// The destination of a snapshot: region id and peer id.
type Replica = (u64, u64);

fn replica(message: &RaftMessage) -> Replica {
    (message.get_region_id(), message.get_to_peer().get_id())
}

/// The newest incoming snapshot of each replica, with its partial files if its stream broke.
#[derive(Default)]
pub(super) struct Parts(Mutex<HashMap<Replica, Newest>>);

impl Parts {
    /// Registers a new snapshot. Returns the partial snapshot that it supersedes.
    pub(super) fn begin(&self, number: u64, message: &RaftMessage) -> Option<Incoming> {
        let newest = Newest {
            number,
            message: message.clone(),
            kept: None,
        };
        let older = self.0.lock().insert(replica(message), newest);
        Some(older?.kept?.incoming)
    }

    /// Forgets a snapshot that has ended without leaving partial files.
    pub(super) fn end(&self, number: u64, message: &RaftMessage) {
        let mut all = self.0.lock();
        let key = replica(message);
        if all.get(&key).is_some_and(|newest| newest.number == number) {
            all.remove(&key);
        }
    }

    /// Keeps a partial snapshot whose stream broke. Returns it instead if a newer snapshot has
    /// superseded it.
    pub(super) fn keep(
        &self,
        number: u64,
        message: &RaftMessage,
        incoming: Incoming,
        until: Instant,
    ) -> Option<Incoming> {
        match self.0.lock().get_mut(&replica(message)) {
            Some(newest) if newest.number == number => {
                newest.kept = Some(Kept { incoming, until });
                None
            }
            _ => Some(incoming),
        }
    }

    /// Returns how many bytes of the snapshot for `message` have been received.
    pub(super) fn bytes(&self, message: &RaftMessage) -> Result<u64, Missing> {
        match self.0.lock().get(&replica(message)) {
            Some(newest) if newest.message == *message => match &newest.kept {
                Some(kept) => Ok(kept.incoming.received()),
                None => Err(Missing::InUse),
            },
            _ => Ok(0),
        }
    }

    /// Takes the partial snapshot for `message`, to resume it at the offset `byte`.
    pub(super) fn take(
        &self,
        message: &RaftMessage,
        byte: u64,
    ) -> Result<(u64, Incoming), Missing> {
        let mut all = self.0.lock();
        let newest = all.get_mut(&replica(message));
        let newest = newest.filter(|newest| newest.message == *message);
        let newest = newest.ok_or(Missing::Only(0))?;
        let kept = newest.kept.take().ok_or(Missing::InUse)?;
        let here = kept.incoming.received();
        if here != byte {
            newest.kept = Some(kept);
            return Err(Missing::Only(here));
        }
        Ok((newest.number, kept.incoming))
    }

    /// Removes and returns the partial snapshots that were not resumed in time.
    pub(super) fn expired(&self, now: Instant) -> Vec<Incoming> {
        let is_expired = |kept: &Kept| kept.until <= now;
        let mut all = self.0.lock();
        let expired = all.extract_if(|_, newest| newest.kept.as_ref().is_some_and(is_expired));
        let expired = expired.filter_map(|(_, newest)| newest.kept);
        expired.map(|kept| kept.incoming).collect()
    }

    /// Removes and returns the oldest partial snapshot.
    pub(super) fn oldest(&self) -> Option<Incoming> {
        let mut all = self.0.lock();
        let kept = all.iter().filter_map(|(key, newest)| {
            let kept = newest.kept.as_ref()?;
            Some((kept.until, *key))
        });
        let (_, key) = kept.min()?;
        Some(all.remove(&key)?.kept?.incoming)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use data_files::DataFiles;
    use kvproto::raft_serverpb::SnapshotCFFile;
    use runtime::VirtualClock;

    use super::super::slots::Slots;
    use super::*;

    /// Returns a snapshot message for a peer of region 1.
    fn message(peer_id: u64, term: u64) -> RaftMessage {
        let mut message = RaftMessage::default();
        message.set_region_id(1);
        message.mut_to_peer().set_id(peer_id);
        message.mut_message().set_term(term);
        message
    }

    /// Returns a partial snapshot of `bytes` bytes.
    fn part(bytes: usize) -> (tempfile::TempDir, Incoming) {
        let dir = tempfile::tempdir().unwrap();
        let mut file = SnapshotCFFile::default();
        file.set_size(100);
        let slot = Slots::default().take(100).unwrap();
        let mut incoming = Incoming::new(
            dir.path().join("part"),
            DataFiles::plain(),
            vec![file],
            slot,
        );
        incoming.write(&vec![0; bytes]).unwrap();
        (dir, incoming)
    }

    #[test]
    fn partial_snapshot_resumes_on_one_stream_at_its_exact_offset() {
        let (parts, now) = (Parts::default(), VirtualClock::new().now());
        let (_dir, incoming) = part(7);
        let ours = message(1, 5);
        assert!(parts.begin(0, &ours).is_none());
        assert_eq!(parts.bytes(&ours), Err(Missing::InUse));
        assert!(parts.keep(0, &ours, incoming, now).is_none());
        assert_eq!(parts.bytes(&ours), Ok(7));
        for other in [message(1, 6), message(2, 5)] {
            assert_eq!(parts.bytes(&other), Ok(0));
            assert_eq!(parts.take(&other, 7).err(), Some(Missing::Only(0)));
        }
        assert_eq!(parts.take(&ours, 8).err(), Some(Missing::Only(7)));
        let (number, incoming) = parts.take(&ours, 7).unwrap();
        assert_eq!((number, incoming.received()), (0, 7));
        assert_eq!(parts.take(&ours, 7).err(), Some(Missing::InUse));
        parts.end(0, &ours);
        assert_eq!(parts.bytes(&ours), Ok(0));
    }

    #[test]
    fn newer_snapshot_of_a_replica_supersedes_the_older() {
        let (parts, now) = (Parts::default(), VirtualClock::new().now());
        let (_dirs, [first, second, late]) = {
            let [a, b, c] = [part(1), part(2), part(3)];
            ([a.0, b.0, c.0], [a.1, b.1, c.1])
        };
        parts.begin(0, &message(1, 5));
        parts.begin(1, &message(2, 5));
        assert!(parts.keep(0, &message(1, 5), first, now).is_none());
        assert!(parts.keep(1, &message(2, 5), second, now).is_none());
        let older = parts.begin(2, &message(1, 6));
        assert_eq!(older.map(|part| part.received()), Some(1));
        // A superseded stream that ends late does not affect the newer snapshot.
        let late = parts.keep(0, &message(1, 5), late, now);
        assert_eq!(late.map(|part| part.received()), Some(3));
        parts.end(0, &message(1, 5));
        assert_eq!(parts.bytes(&message(1, 6)), Err(Missing::InUse));
        assert_eq!(parts.bytes(&message(2, 5)), Ok(2));
    }

    #[test]
    fn oldest_partial_snapshots_are_evicted_first() {
        let (parts, time) = (Parts::default(), VirtualClock::new());
        let mut dirs = Vec::new();
        for peer_id in [3, 1, 2] {
            let (dir, incoming) = part(peer_id as usize);
            dirs.push(dir);
            let message = message(peer_id, 5);
            parts.begin(peer_id, &message);
            time.advance(Duration::from_secs(1));
            parts.keep(peer_id, &message, incoming, time.now());
        }
        parts.begin(4, &message(4, 5));
        assert_eq!(parts.oldest().map(|part| part.received()), Some(3));
        let before = time.now();
        time.advance(Duration::from_secs(9));
        assert_eq!(parts.expired(before).len(), 2);
        assert!(parts.expired(time.now()).is_empty() && parts.oldest().is_none());
        assert_eq!(parts.bytes(&message(4, 5)), Err(Missing::InUse));
    }
}
