//! Records which servers this process reaches only over gRPC, for its metrics and its heartbeats.
//! Stores in the same process share the record, as they share the metrics.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use parking_lot::Mutex;

use crate::metrics;

static FALLBACKS: Mutex<BTreeMap<String, Streams>> = Mutex::new(BTreeMap::new());

/// The streams to one server that have no link.
#[derive(Default)]
struct Streams {
    count: usize,
    reason: String,
}

/// Returns each server to which a stream has no link, such as `store 4`, with the reason.
pub fn fallbacks() -> BTreeMap<String, String> {
    let fallbacks = FALLBACKS.lock();

    let reasons = fallbacks
        .iter()
        .map(|(server, streams)| (server.clone(), streams.reason.clone()));
    reasons.collect()
}

/// Keeps one stream in the record until it is dropped.
pub(super) struct Fallback {
    server: String,
}

impl Fallback {
    pub(super) fn new(server: String, reason: String) -> Fallback {
        let mut fallbacks = FALLBACKS.lock();

        let streams = fallbacks.entry(server.clone()).or_default();
        streams.count += 1;
        if streams.reason != reason {
            tracing::info!(server, reason, "sending over gRPC instead of a link");
            streams.reason = reason;
        }

        metrics::LINK_FALLBACKS.inc();
        Fallback { server }
    }
}

impl Drop for Fallback {
    fn drop(&mut self) {
        metrics::LINK_FALLBACKS.dec();

        let server = std::mem::take(&mut self.server);
        if let Entry::Occupied(mut entry) = FALLBACKS.lock().entry(server) {
            entry.get_mut().count -= 1;

            if entry.get().count == 0 {
                entry.remove();
            }
        }
    }
}
