//! Forwards the `slog` output of raft-rs to `tracing`.

use std::fmt::{Arguments, Write};

use logger::Redacted;
use slog::{Drain, KV, Key, Level, Logger, Never, OwnedKVList, Record, Serializer, o};

/// The fields in which raft-rs prints a whole message or entries, with their keys and values.
const FIELDS_WITH_USER_DATA: [&str; 2] = ["msg", "ents"];

/// Returns the raft-rs logger for a region. Its output matters only for debugging replication.
pub(crate) fn logger(region_id: u64) -> Logger {
    Logger::root(ToTracing, o!("region_id" => region_id))
}

struct ToTracing;

impl Drain for ToTracing {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        let line = || {
            let mut line = Line(record.msg().to_string());
            // Writing to a string cannot fail.
            let _ = record.kv().serialize(record, &mut line);
            let _ = values.serialize(record, &mut line);
            line.0
        };
        match record.level() {
            Level::Critical | Level::Error => tracing::error!(raft = line(), "raft-rs"),
            Level::Warning => tracing::warn!(raft = line(), "raft-rs"),
            Level::Info | Level::Debug => tracing::debug!(raft = line(), "raft-rs"),
            Level::Trace => tracing::trace!(raft = line(), "raft-rs"),
        }
        Ok(())
    }
}

struct Line(String);

impl Serializer for Line {
    fn emit_arguments(&mut self, key: Key, value: &Arguments<'_>) -> slog::Result {
        let written = if FIELDS_WITH_USER_DATA.contains(&key) {
            write!(self.0, ", {key}: {}", Redacted(value))
        } else {
            write!(self.0, ", {key}: {value}")
        };

        written.map_err(slog::Error::from)
    }
}
