//! The index of the etcd watchers that wait for a change, over all streams.
//!
//! A watcher that is behind reads the log by itself. Once it has reached the current revision, it
//! registers here, like a synced watcher of etcd. One task looks up each written key in the index,
//! removes the watchers that match, and tells them the revision to read from. So a write costs
//! nothing for the watchers of other keys.
//!
//! No event is missed: a watcher registers under the same read lock under which it has reached the
//! current revision, so every later revision is looked up after that.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::channel::mpsc::UnboundedSender;
use parking_lot::Mutex;
use pd_core::Cluster;
use pd_etcd::{EtcdState, KeyRange, RangeIndex};

use super::Shared;

/// The idle watchers. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct IdleWatchers {
    registry: Arc<Mutex<Registry>>,
}

#[derive(Default)]
struct Registry {
    /// The key ranges of `entries`, by the same ids.
    index: RangeIndex,
    entries: BTreeMap<u64, Entry>,
    next_id: u64,
    /// The first revision whose keys have not been looked up.
    next_revision: i64,
}

struct Entry {
    keys: Arc<KeyRange>,
    watch_id: i64,
    stream: UnboundedSender<Wakeup>,
}

/// Tells a stream that one of its watchers has something to read. It is sent at most once for each
/// registration.
pub(super) struct Wakeup {
    registration_id: u64,
    pub(super) watch_id: i64,
    /// Since the registration, no earlier revision has written a key of the watcher.
    pub(super) revision: i64,
}

/// A watcher's place in the index. Dropping it removes the watcher.
pub(super) struct Registration {
    watchers: IdleWatchers,
    id: u64,
}

impl Registration {
    /// Returns whether the wakeup is for this registration. It may be for an earlier one, or for a
    /// cancelled watcher whose id the client has used again.
    pub(super) fn is_ended_by(&self, wakeup: &Wakeup) -> bool {
        self.id == wakeup.registration_id
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.watchers.registry.lock().remove(self.id);
    }
}

impl IdleWatchers {
    /// Registers a watcher that has read all revisions of `etcd`.
    pub(super) fn register(
        &self,
        etcd: &EtcdState,
        keys: &KeyRange,
        watch_id: i64,
        stream: &UnboundedSender<Wakeup>,
    ) -> Registration {
        let mut registry = self.registry.lock();

        // No watcher is waiting for the revisions so far.
        if registry.entries.is_empty() {
            registry.next_revision = etcd.revision() + 1;
        }

        let id = registry.next_id;
        registry.next_id += 1;

        let entry = Entry {
            keys: Arc::new(keys.clone()),
            watch_id,
            stream: stream.clone(),
        };
        registry.index.insert(Arc::clone(&entry.keys), id);
        registry.entries.insert(id, entry);

        Registration {
            watchers: self.clone(),
            id,
        }
    }

    /// Wakes the watchers of the keys that were written since the last call.
    pub(super) fn wake_matching(&self, etcd: &EtcdState) {
        let mut registry = self.registry.lock();
        let from = std::mem::replace(&mut registry.next_revision, etcd.revision() + 1);

        // The keys of compacted revisions are unknown, so any watcher may have missed an event.
        // Each finds that out when it reads from there.
        if from < etcd.compacted() {
            let ids: Vec<u64> = registry.entries.keys().copied().collect();
            for id in ids {
                registry.wake(id, from);
            }
        }

        for (revision, key) in etcd.writes_from(from) {
            if registry.entries.is_empty() {
                return;
            }

            for id in registry.index.containing(key) {
                registry.wake(id, revision);
            }
        }
    }
}

impl Registry {
    fn remove(&mut self, id: u64) -> Option<Entry> {
        let entry = self.entries.remove(&id)?;
        self.index.remove(&entry.keys, id);

        Some(entry)
    }

    fn wake(&mut self, id: u64, revision: i64) {
        let Some(entry) = self.remove(id) else {
            return;
        };
        let wakeup = Wakeup {
            registration_id: id,
            watch_id: entry.watch_id,
            revision,
        };

        // The stream may have ended.
        let _ = entry.stream.unbounded_send(wakeup);
    }
}

/// Wakes the matching watchers after each group of changes, until PD stops.
pub(crate) async fn run(shared: Arc<Shared>) {
    let mut groups = shared.cluster.groups();

    loop {
        // Only a durable read sees whole revisions. It fails when PD stops, which ends the loop.
        let wake = |etcd: &EtcdState| {
            shared.idle_watchers.wake_matching(etcd);
            Ok(())
        };
        let _ = shared.read_etcd(wake).await;

        let next_group = tokio::select! {
            biased;
            () = shared.stop.wait() => return,
            next_group = Cluster::next_group(&mut groups) => next_group,
        };
        if next_group.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::channel::mpsc::{self, UnboundedReceiver};
    use futures::{FutureExt as _, StreamExt as _};
    use pd_etcd::requests;

    use super::*;

    fn put(etcd: &mut EtcdState, key: &str) {
        let (changes, _) = etcd.plan_put(&requests::put(key, "v")).unwrap();

        for change in changes {
            etcd.apply(change);
        }
    }

    /// Returns the watch id and the revision of each wakeup so far.
    fn woken(wakeups: &mut UnboundedReceiver<Wakeup>) -> Vec<(i64, i64)> {
        std::iter::from_fn(|| wakeups.next().now_or_never().flatten())
            .map(|wakeup| (wakeup.watch_id, wakeup.revision))
            .collect()
    }

    #[test]
    fn write_wakes_only_the_watchers_of_its_key_and_each_once() {
        let mut etcd = EtcdState::default();
        let watchers = IdleWatchers::default();
        let (stream, mut wakeups) = mpsc::unbounded();

        let _prefix = watchers.register(&etcd, &KeyRange::new(b"a/", b"a0"), 1, &stream);
        let _other_key = watchers.register(&etcd, &KeyRange::new(b"b", b""), 2, &stream);
        let cancelled = watchers.register(&etcd, &KeyRange::new(b"a/1", b""), 3, &stream);
        drop(cancelled);

        for key in ["c", "a/1", "a/2"] {
            put(&mut etcd, key);
        }
        watchers.wake_matching(&etcd);

        assert_eq!(woken(&mut wakeups), [(1, 3)]);
    }

    #[test]
    fn compaction_that_overtakes_the_index_wakes_every_watcher() {
        let mut etcd = EtcdState::default();
        let watchers = IdleWatchers::default();
        let (stream, mut wakeups) = mpsc::unbounded();
        let _watcher = watchers.register(&etcd, &KeyRange::new(b"a", b""), 1, &stream);

        put(&mut etcd, "a");
        put(&mut etcd, "b");
        for change in etcd.plan_compact(3).unwrap() {
            etcd.apply(change);
        }
        watchers.wake_matching(&etcd);

        assert_eq!(woken(&mut wakeups), [(1, 2)]);
    }
}
