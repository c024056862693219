//! The server-sent events of a watch, as bytes.

use axum::body::Bytes;
use schemars::JsonSchema;
use serde::Serialize;
use txn_types::TimeStamp;

use crate::error::ApiError;
use crate::wire::{self, Data, Timestamp};

/// A put or a deletion.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Change {
    pub(super) key: Data,
    /// Null for a deletion.
    pub(super) value: Option<Data>,
}

impl From<client::Change> for Change {
    fn from(change: client::Change) -> Change {
        Change {
            key: Data(change.key),
            value: change.value.map(Data),
        }
    }
}

/// The data of the event `changes`.
#[derive(Serialize, JsonSchema)]
pub(crate) struct ChangesEvent<'a> {
    /// The timestamp of the commit, which is the version of the keys that it has put.
    timestamp: Timestamp,
    /// All changes of the range at that timestamp, in key order.
    changes: Vec<&'a Change>,
}

/// The data of the event `progress`.
#[derive(Serialize, JsonSchema)]
pub(crate) struct ProgressEvent {
    /// All changes up to this timestamp have been sent.
    timestamp: Timestamp,
}

pub(super) fn changes(commit_ts: TimeStamp, changes: Vec<&Change>) -> Bytes {
    let timestamp = Timestamp(commit_ts);
    event(
        "changes",
        Some(commit_ts),
        &ChangesEvent { timestamp, changes },
    )
}

pub(super) fn progress(position: TimeStamp) -> Bytes {
    let timestamp = Timestamp(position);
    event("progress", Some(position), &ProgressEvent { timestamp })
}

pub(super) fn error(error: &ApiError) -> Bytes {
    error.count();
    event("error", None, error)
}

fn event(name: &str, id: Option<TimeStamp>, data: &impl Serialize) -> Bytes {
    let head = match id {
        Some(id) => format!("event: {name}\nid: {}\ndata: ", id.into_inner()),
        None => format!("event: {name}\ndata: "),
    };

    // JSON escapes line breaks, so the data is one line.
    let mut bytes = head.into_bytes();
    wire::write_json(&mut bytes, data);
    bytes.extend(b"\n\n");
    bytes.into()
}
