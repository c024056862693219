//! The resolved timestamp of leaders, and the safe timestamp that it gives to all replicas.
//!
//! A round does the following for all regions that the store leads, without waking any:
//!
//! 1. It raises `max_ts` to a timestamp `t` that PD has passed, and lowers `t` to the oldest memory
//!    lock. So any further prewrite here commits above `t`.
//! 2. It checks each region's lease. A later leader syncs its `max_ts` above `t` before it serves.
//! 3. It reads the applied index. The log up to there has the lock or the write of every
//!    transaction that commits at or below `t`.
//! 4. It lowers `t` to the region's oldest lock (`locks`). Stale reads still check locks, so this
//!    step is not needed for safety. It keeps them from meeting one.
//!
//! The round sends each other store one timestamp, and the regions whose index or oldest lock has
//! changed (`update`). A replica that has applied the index may serve reads up to the timestamp
//! (`safe_ts`). Nothing is persisted.

mod locks;
mod safe_ts;
mod update;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use concurrency_manager::ConcurrencyManager;
use engine_traits::KvEngine;
use kvproto::raft_serverpb::RaftMessage;
use parking_lot::Mutex;
use runtime::Rng;
use txn_types::TimeStamp;

use crate::commands::{Command, CommandQueue};
use crate::engine::{Inner, RaftEngine};
use crate::regions::{RegionView, Regions};
pub(crate) use locks::LockTrackers;
pub(crate) use safe_ts::SafeTsTable;
use update::{Entry, Payload, Update};

/// A round stays this far behind PD, so that it raises the commit timestamp of no short
/// transaction.
const LAG: Duration = Duration::from_millis(400);
/// Maximum number of regions in one message.
const UPDATE_REGIONS_MAX: usize = 4096;

/// The state of the rounds of a store.
pub(crate) struct Resolver {
    concurrency: ConcurrencyManager,
    rng: Rng,
    rounds: Mutex<Rounds>,
}

#[derive(Default)]
struct Rounds {
    /// The regions of the last round, ordered by id.
    published: Vec<Published>,
    /// For each store, the number of those regions that have a peer there.
    shared: BTreeMap<u64, usize>,
    /// For each store that is up to date: the id of its stream, and the next sequence number.
    streams: BTreeMap<u64, (u64, u64)>,
}

struct Published {
    entry: Entry,
    /// The stores of the region's peers.
    stores: Vec<u64>,
}

impl Resolver {
    pub(crate) fn new(concurrency: ConcurrencyManager, rng: Rng) -> Resolver {
        Resolver {
            concurrency,
            rng,
            rounds: Mutex::default(),
        }
    }

    /// Step 1.
    fn close(&self, now: TimeStamp) -> Option<u64> {
        let ts = TimeStamp::compose(now.physical().checked_sub(LAG.as_millis() as u64)?, 0);
        self.concurrency.update_max_ts(ts, "resolved_ts").ok()?;
        let oldest = self.concurrency.min_start_ts();
        Some(oldest.map_or(ts, |oldest| oldest.min(ts)).into_inner())
    }
}

impl Rounds {
    /// Replaces the published regions, and returns the changes for each store.
    fn replace<E: KvEngine>(
        &mut self,
        inner: &Inner<E>,
        broadcasts: locks::Broadcasts<'_>,
    ) -> BTreeMap<u64, Vec<Entry>> {
        let mut changes = BTreeMap::<u64, Vec<Entry>>::new();
        let mut send = |stores: &[u64], entry: Entry| {
            stores
                .iter()
                .for_each(|id| changes.entry(*id).or_default().push(entry));
        };
        let mut gone = Vec::new();
        let mut before = std::mem::take(&mut self.published).into_iter().peekable();
        self.published.reserve(before.len());
        for view in inner.regions.listed().iter().filter(|view| view.leads) {
            gone.extend(std::iter::from_fn(|| {
                before.next_if(|it| it.entry.region_id < view.region_id)
            }));
            let last = before.peek().map(|published| &published.entry);
            let Some(entry) = inner.resolve(view, last, broadcasts) else {
                continue;
            };
            match before.next_if(|it| it.entry.region_id == entry.region_id) {
                Some(old) if old.entry == entry => self.published.push(old),
                old => {
                    let peers = view.region().get_peers().iter();
                    let stores: Vec<u64> = peers.map(|it| it.get_store_id()).collect();
                    let mut left = old.map(|it| it.stores).unwrap_or_default();
                    self.count_shared(&stores, &left);
                    left.retain(|id| !stores.contains(id));
                    send(&left, Entry::removal(entry.region_id));
                    send(&stores, entry);
                    self.published.push(Published { entry, stores });
                }
            }
        }
        for old in gone.into_iter().chain(before) {
            inner.regions.lock_trackers.remove(old.entry.region_id);
            self.count_shared(&[], &old.stores);
            send(&old.stores, Entry::removal(old.entry.region_id));
        }
        self.shared.retain(|_, count| *count > 0);
        changes
    }

    fn count_shared(&mut self, added: &[u64], removed: &[u64]) {
        added
            .iter()
            .for_each(|id| *self.shared.entry(*id).or_default() += 1);
        removed
            .iter()
            .for_each(|id| *self.shared.entry(*id).or_default() -= 1);
    }

    /// Returns the messages that bring a store up to `ts`.
    fn updates(
        &mut self,
        store_id: u64,
        (mut entries, ts): (Vec<Entry>, u64),
        rng: &Rng,
    ) -> Vec<Update> {
        let (stream, next) = self.streams.entry(store_id).or_insert_with(|| {
            let shared = self
                .published
                .iter()
                .filter(|it| it.stores.contains(&store_id));
            entries = shared.map(|it| it.entry).collect();
            (rng.u64(), 0)
        });
        let count = entries.len().div_ceil(UPDATE_REGIONS_MAX).max(1);
        let mut chunks = entries.chunks(UPDATE_REGIONS_MAX);
        let updates = (1..=count).map(|number| {
            *next += 1;
            Update {
                stream: *stream,
                sequence: *next - 1,
                // The timestamp holds only with all changes.
                ts: if number == count { ts } else { 0 },
                entries: chunks.next().unwrap_or_default().to_vec(),
            }
        });
        updates.collect()
    }
}

impl<E: KvEngine> Inner<E> {
    /// Steps 2 to 4. `last` may be the region's entry of the last round.
    fn resolve(
        &self,
        view: &RegionView,
        last: Option<&Entry>,
        broadcasts: locks::Broadcasts<'_>,
    ) -> Option<Entry> {
        let region_id = view.region_id;
        if !view.is_serving() {
            return None;
        }
        if !self.holds_lease(view) {
            if view.lease.needs_renewal_by(self.clock.now()) && view.request_renewal() {
                self.commands.submit(Command::RenewLease(region_id), 0);
            }
            return None;
        }
        let (index, stamp) = (view.applied.get()?, view.stamp());
        let without_locks = Entry {
            region_id,
            term: stamp.term,
            version: stamp.version,
            index,
            limit: None,
        };
        if last == Some(&without_locks) {
            return Some(without_locks);
        }
        let limit = self
            .regions
            .lock_trackers
            .oldest(&self.engine, view, broadcasts)?;
        Some(Entry {
            limit,
            ..without_locks
        })
    }
}

impl<E: KvEngine> RaftEngine<E> {
    /// Advances the resolved timestamps of the regions that this store leads, and with them the
    /// safe timestamps of their replicas. `now` is a timestamp that PD has allocated. The call may
    /// read from disk. It does nothing without [`Hooks::concurrency`](crate::Hooks::concurrency).
    ///
    /// `broadcasts` maps the `start_ts` of a pipelined transaction to the `min_commit_ts` that its
    /// client has broadcast.
    pub fn advance_resolved_ts(&self, now: TimeStamp, broadcasts: locks::Broadcasts<'_>) {
        let inner = &*self.inner;
        let Some(resolver) = &inner.resolver else {
            return;
        };
        let mut rounds = resolver.rounds.lock();
        let Some(ts) = resolver.close(now) else {
            return;
        };
        let mut changes = rounds.replace(inner, broadcasts);
        let mut stores: BTreeSet<u64> = changes.keys().copied().collect();
        stores.extend(rounds.shared.keys());
        stores.retain(|id| {
            let is_silent = inner.liveness.as_ref().is_some_and(|it| it.is_silent(*id));
            *id == inner.store_id || (!is_silent && !inner.meta.may_have_tikv_store())
        });
        let broken = inner.regions.safe_ts.take_broken_streams();
        rounds
            .streams
            .retain(|id, _| stores.contains(id) && !broken.contains(id));
        let mut messages = Vec::new();
        for to in stores {
            let entries = changes.remove(&to).unwrap_or_default();
            for update in rounds.updates(to, (entries, ts), &resolver.rng) {
                match to == inner.store_id {
                    true => drop(inner.regions.safe_ts.apply(to, &update, &inner.regions)),
                    false => messages.push(Payload::Update(update).to_message(inner.store_id, to)),
                }
            }
        }
        if !messages.is_empty() {
            inner.transport.send(messages);
        }
    }

    /// Returns the lowest safe timestamp of the replicas in `[start, end)` that have one, or 0.
    pub(crate) fn min_safe_ts(&self, start: &[u8], end: &[u8]) -> u64 {
        let regions = &self.inner.regions;
        let views = regions.listed();
        let inside = views.iter().filter(|view| {
            let (first, last) = (
                || view.region().get_start_key(),
                || view.region().get_end_key(),
            );
            (end.is_empty() || first() < end)
                && (start.is_empty() || last().is_empty() || start < last())
        });
        regions.safe_ts.min_of(inside.map(|it| &**it))
    }
}

/// Returns whether a message is for the store and not for one of its regions.
pub(crate) fn is_for_store(message: &RaftMessage) -> bool {
    message.get_region_id() == 0
}

/// Handles such a message, and returns the response to it.
pub(crate) fn receive(
    message: &RaftMessage,
    regions: &Regions,
    commands: &CommandQueue,
) -> Option<RaftMessage> {
    let [from, to] = [message.get_from_peer(), message.get_to_peer()].map(|it| it.get_store_id());
    let update = match Payload::of(message).filter(|_| to == regions.store_id())? {
        Payload::Update(update) => update,
        Payload::Restart => {
            regions.safe_ts.stream_broke(from);
            return None;
        }
    };
    if !regions.safe_ts.apply(from, &update, regions) {
        return Some(Payload::Restart.to_message(to, from));
    }
    // The last commit of a region would otherwise be known only with the next Raft heartbeat.
    for &Entry {
        region_id,
        index,
        term,
        ..
    } in &update.entries
    {
        let applied = regions.get(region_id).and_then(|it| it.applied.get());
        if applied.is_some_and(|applied| applied < index) {
            commands.submit(
                Command::Committed {
                    region_id,
                    index,
                    term,
                },
                0,
            );
        }
    }
    None
}
