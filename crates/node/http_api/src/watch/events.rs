//! The server-sent events of a watch, as bytes.
//!
//! A change is serialized once. The events of all its watchers refer to those bytes, so a large
//! value takes its memory only once.

use axum::body::Bytes;
use client::WatchOptions;
use schemars::JsonSchema;
use serde::Serialize;
use txn_types::TimeStamp;

use crate::error::ApiError;
use crate::wire::{self, Data, Timestamp};

/// The memory of a change beyond its key and its JSON.
const CHANGE_OVERHEAD_BYTES: usize = 96;

/// The parts of one event, in order.
pub(super) type Event = Vec<Bytes>;

/// What the changes of a watch have beside their keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Values {
    New,
    /// This costs a store one read for each change.
    NewAndPrevious,
}

impl Values {
    pub(super) fn request(self, options: WatchOptions) -> WatchOptions {
        match self {
            Values::New => options,
            Values::NewAndPrevious => options.with_previous(),
        }
    }
}

/// A value, or null for an absent key.
#[derive(Serialize, JsonSchema)]
struct Previous(Option<Data>);

/// A put or a deletion.
#[derive(Serialize, JsonSchema)]
struct Change {
    key: Data,
    /// Null for a deletion.
    value: Option<Data>,
    /// Only with the parameter `previous`.
    #[serde(skip_serializing_if = "Option::is_none")]
    previous: Option<Previous>,
}

/// The data of the event `changes`.
#[derive(Serialize, JsonSchema)]
pub(crate) struct ChangesEvent {
    /// The timestamp of the commit, which is the version of the keys that it has put.
    timestamp: Timestamp,
    /// All changes of the range at that timestamp, in key order.
    changes: Vec<Change>,
}

/// The data of the event `progress`.
#[derive(Serialize, JsonSchema)]
pub(crate) struct ProgressEvent {
    /// All changes up to this timestamp have been sent.
    timestamp: Timestamp,
}

/// The data of the event `stalled`.
#[derive(Serialize, JsonSchema)]
pub(crate) struct StalledEvent {
    /// All changes up to this timestamp have been sent. The later ones wait for a transaction.
    timestamp: Timestamp,
    /// A key of the range that the transaction has locked.
    key: Data,
    /// The start timestamp of the transaction.
    transaction: Timestamp,
}

/// A committed change, ready to be sent.
pub(super) struct EncodedChange {
    pub(super) key: Vec<u8>,
    pub(super) commit_ts: TimeStamp,
    /// A [`Change`], after the comma that separates it from the one before.
    json: Bytes,
}

impl EncodedChange {
    #[cfg(test)]
    pub(super) fn new(commit_ts: TimeStamp, key: Vec<u8>, value: Option<Vec<u8>>) -> Self {
        let change = Change {
            key: Data(key),
            value: value.map(Data),
            previous: None,
        };

        EncodedChange::of(commit_ts, change)
    }

    fn of(commit_ts: TimeStamp, change: Change) -> Self {
        let mut json = vec![b','];
        wire::write_json(&mut json, &change);
        json.shrink_to_fit();

        EncodedChange {
            key: change.key.0,
            commit_ts,
            json: json.into(),
        }
    }

    /// Encodes the changes of one commit.
    pub(super) fn all(
        commit_ts: TimeStamp,
        changes: Vec<client::Change>,
        values: Values,
    ) -> impl Iterator<Item = EncodedChange> {
        changes.into_iter().map(move |change| {
            let previous = Previous(change.previous.map(Data));
            let change = Change {
                key: Data(change.key),
                value: change.value.map(Data),
                previous: (values == Values::NewAndPrevious).then_some(previous),
            };

            EncodedChange::of(commit_ts, change)
        })
    }

    pub(super) fn bytes(&self) -> usize {
        CHANGE_OVERHEAD_BYTES + self.key.len() + self.json.len()
    }
}

/// Puts a [`ChangesEvent`] together.
pub(super) fn changes<'a>(
    commit_ts: TimeStamp,
    changes: impl Iterator<Item = &'a EncodedChange>,
) -> Event {
    let id = commit_ts.into_inner();
    let head = format!("event: changes\nid: {id}\ndata: {{\"timestamp\":\"{id}\",\"changes\":[");

    let mut event = vec![Bytes::from(head)];
    for (index, change) in changes.enumerate() {
        let comma_bytes_skipped = usize::from(index == 0);
        event.push(change.json.slice(comma_bytes_skipped..));
    }

    event.push(Bytes::from_static(b"]}\n\n"));
    event
}

pub(super) fn progress(position: TimeStamp) -> Event {
    let head = format!("event: progress\nid: {}\n", position.into_inner());
    let timestamp = Timestamp(position);

    with_data(head, &ProgressEvent { timestamp })
}

pub(super) fn stalled(position: TimeStamp, key: Vec<u8>, start_ts: TimeStamp) -> Event {
    let event = StalledEvent {
        timestamp: Timestamp(position),
        key: Data(key),
        transaction: Timestamp(start_ts),
    };

    with_data("event: stalled\n".to_owned(), &event)
}

pub(super) fn error(error: &ApiError) -> Event {
    error.count();
    with_data("event: error\n".to_owned(), error)
}

/// JSON escapes line breaks, so the data is one line.
fn with_data(head: String, data: &impl Serialize) -> Event {
    let mut bytes = head.into_bytes();

    bytes.extend(b"data: ");
    wire::write_json(&mut bytes, data);
    bytes.extend(b"\n\n");
    vec![bytes.into()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assembled_event_has_the_form_of_its_schema() {
        let commit_ts = TimeStamp::new(7);
        let pairs = [("a", Some("1")), ("b", None)];

        let encoded = pairs
            .map(|(key, value)| EncodedChange::new(commit_ts, key.into(), value.map(Vec::from)));
        let document = ChangesEvent {
            timestamp: Timestamp(commit_ts),
            changes: Vec::from(pairs.map(|(key, value)| Change {
                key: Data(key.into()),
                value: value.map(|value| Data(value.into())),
                previous: None,
            })),
        };

        let expected = with_data("event: changes\nid: 7\n".to_owned(), &document);
        assert_eq!(
            changes(commit_ts, encoded.iter()).concat(),
            expected.concat()
        );
    }
}
