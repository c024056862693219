//! Watch events: the log from a given revision on, filtered by key range and event type.

use kvproto_messages::mvccpb::{Event, Event_EventType};

use super::key_range::KeyRange;
use super::store::{EtcdState, Found, Version, write_bytes};
use super::{EtcdError, EtcdResult};

/// The maximum number of revisions that one batch covers. It keeps a step of a watcher short when
/// none of a long history matches.
const BATCH_REVISIONS_MAX: usize = 4096;

/// Selects the events that a watcher receives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchFilter {
    /// The watched keys.
    pub keys: KeyRange,
    /// Whether to include puts.
    pub puts: bool,
    /// Whether to include deletes.
    pub deletes: bool,
    /// Whether to include the previous key-value pair.
    pub previous: bool,
}

/// The events of complete revisions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EventBatch {
    /// Ordered by revision, then by position in the transaction.
    pub events: Vec<Event>,
    /// The revision to continue from.
    pub next_revision: i64,
}

impl EventBatch {
    /// Returns the approximate size of the events.
    pub fn bytes(&self) -> usize {
        self.events.iter().map(event_bytes).sum()
    }
}

impl EtcdState {
    /// Returns the events from revision `from` on, up to the current revision or about `bytes_max`.
    /// A revision is never split across batches. A batch may be empty although later ones are not.
    pub fn events(
        &self,
        filter: &WatchFilter,
        from: i64,
        bytes_max: usize,
    ) -> EtcdResult<EventBatch> {
        self.events_within(filter, from, bytes_max, usize::MAX)
    }

    /// Like [`EtcdState::events`], but fails with [`EtcdError::ResponseTooLarge`] as soon as the
    /// last revision takes the batch above `response_bytes_max`.
    pub fn events_within(
        &self,
        filter: &WatchFilter,
        from: i64,
        bytes_max: usize,
        response_bytes_max: usize,
    ) -> EtcdResult<EventBatch> {
        if from < self.compacted {
            return Err(EtcdError::Compacted {
                compact_revision: self.compacted,
            });
        }
        let mut batch = EventBatch {
            events: Vec::new(),
            next_revision: from.max(self.revision + 1),
        };
        let mut bytes = 0;
        // Return at least one revision, or the reader would make no progress.
        let bytes_max = bytes_max.max(1);
        for (visited, entry) in self.log_from(from).enumerate() {
            if bytes >= bytes_max || visited == BATCH_REVISIONS_MAX {
                batch.next_revision = entry.revision;
                break;
            }
            for key in entry.keys_in(&filter.keys) {
                if let Some(event) = self.event_at(filter, key, entry.revision) {
                    bytes += event_bytes(&event);
                    batch.events.push(event);
                }
                if bytes > response_bytes_max {
                    return Err(EtcdError::ResponseTooLarge);
                }
            }
        }
        Ok(batch)
    }

    /// Returns each key that was written from revision `from` on, with the revision of that write.
    /// Compacted revisions are missing.
    pub fn writes_from(&self, from: i64) -> impl Iterator<Item = (i64, &[u8])> {
        self.log_from(from)
            .flat_map(|entry| entry.keys.iter().map(move |key| (entry.revision, &**key)))
    }

    fn event_at(&self, filter: &WatchFilter, key: &[u8], revision: i64) -> Option<Event> {
        let versions = self.keys.get(key)?;
        let at = versions.partition_point(|version| version.position.revision < revision);
        let version = versions.get(at)?;
        let previous = at.checked_sub(1).and_then(|before| versions.get(before));
        let mut event = Event::default();
        match Found::of_version(key, version) {
            Some(_) if !filter.puts => return None,
            Some(found) => {
                event.set_field_type(Event_EventType::PUT);
                event.set_kv(found.to_message());
            }
            None if !filter.deletes => return None,
            None => {
                event.set_field_type(Event_EventType::DELETE);
                event.mut_kv().set_key(key.to_vec());
                event.mut_kv().set_mod_revision(revision);
            }
        }
        if filter.previous
            && let Some(previous) = previous.and_then(|version: &Version| {
                // A version before the compaction may or may not be retained: the result must
                // not depend on it.
                let readable = revision > self.compacted;
                Found::of_version(key, version).filter(|_| readable)
            })
        {
            event.set_prev_kv(previous.to_message());
        }
        Some(event)
    }
}

/// Returns the approximate size of an event.
pub fn event_bytes(event: &Event) -> usize {
    let weigh = |kv: &kvproto_messages::mvccpb::KeyValue| {
        write_bytes(kv.get_key().len(), kv.get_value().len())
    };
    weigh(event.get_kv()) + weigh(event.get_prev_kv())
}
