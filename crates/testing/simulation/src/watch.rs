//! Watches under all faults. Each keeps a replica of its range, which must equal a read at every
//! resolved timestamp that is compared.
//!
//! - Batches ascend, and each has the whole of its transactions: the bank's total never changes.
//! - Each previous value is the one that the replica has.
//! - A watch resumes at its position without a gap or a repetition.
//! - A range deletion ends a watch before it passes that deletion, also if the watch was away.
//! - When the faults end, every watch catches up, and all memory returns to the stores.

use std::collections::BTreeMap;
use std::time::Duration;

use ::client::{
    Change, Error, KeySpan, Stall, TransactionOptions, Watch, WatchEvent, WatchOptions,
};
use futures::future::join_all;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use runtime::Instant;
use tracker::TrackerHandle;
use txn_types::{Key, TimeStamp};

use crate::application::Application;
use crate::client::Client;
use crate::cluster::StoreStorage;
use crate::pd_cluster::TsGuard;
use crate::workloads::Workloads;
use crate::{bank, merges, slow_consumer};

const FAULTS: Duration = Duration::from_secs(8);

/// The keys of all other workloads.
const SHARED_RANGE: [&str; 2] = ["0", "{"];
/// The keys of which a part is deleted as a range now and then.
const DELETED_RANGE: [&str; 2] = ["|", "}"];
const DELETED_PART: [&str; 2] = ["|2", "|6"];

/// A watcher compares its replica, or goes away, at one resolved timestamp in this many.
const MARKS_PER_COMPARISON: u64 = 8;
const MARKS_PER_ABSENCE: u64 = 25;

type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

pub(crate) async fn run(client: &Client) {
    let cluster = &client.cluster;
    let spawner = &cluster.runtime.spawner;

    let work = Workloads::open(client).await;
    merges::set_checker(cluster, cluster.rng.chance(1, 2)).await;

    let (mut tasks, end) = work.spawn_under_faults(client, 1, FAULTS);
    tasks.push(spawner.spawn(write_and_delete(client.clone(), end)));

    // The second range cuts regions at both ends.
    let watchers = [
        Watcher::new(client, SHARED_RANGE, Delivery::Ordered),
        Watcher::new(client, ["b/", "n/b"], Delivery::Early),
        Watcher::new(client, DELETED_RANGE, Delivery::Ordered),
    ];
    let watchers = watchers.map(|mut watcher| {
        spawner.spawn(async move {
            watcher.follow(Goal::Time(end)).await;
            watcher
        })
    });

    cluster.join_tasks(tasks).await;
    merges::set_checker(cluster, false).await;

    // No client is left that would resolve the locks of dead ones.
    let now = cluster.pd.timestamp().await;
    let catch_up = watchers.map(async |watcher| {
        let mut watcher = watcher.await.expect("a watcher failed");
        watcher.follow(Goal::ComparedAfter(now)).await;
    });
    cluster
        .in_time("a watch did not catch up", join_all(catch_up))
        .await;

    cluster
        .in_time("a consumer starved", slow_consumer::subscribe(cluster))
        .await;

    cluster
        .in_time(
            "a store keeps memory of a watch",
            until_memory_returns(client),
        )
        .await;
    cluster
        .in_time("the checks did not end", work.check_transactions(client))
        .await;
}

async fn until_memory_returns(client: &Client) {
    let cluster = &client.cluster;
    let has_consumers = |store_id| {
        let store = cluster.running(store_id);
        let feeds = store.as_ref().and_then(|store| store.feeds.as_ref());
        feeds.is_some_and(|feeds| feeds.hub.memory_bytes() > 0 || !feeds.hub.report().is_empty())
    };

    while cluster.stores().into_iter().any(has_consumers) {
        client.pause(100).await;
    }
}

/// Writes the keys of [`DELETED_RANGE`], with short and long values, and deletes a part of them.
async fn write_and_delete(client: Client, end: Instant) {
    let cluster = &client.cluster;
    let rng = &cluster.rng;
    let mut application = Application::start(cluster);

    while cluster.runtime.clock.now() < end {
        client.pause(40).await;
        if client.only_reads() {
            continue;
        }

        if rng.chance(1, 20) {
            let [start, end] = DELETED_PART.map(|key| Key::from_raw(key.as_bytes()));
            let route_key = start.as_encoded().to_vec();
            let notify_only = false;

            client
                .send(&route_key, |store: &StoreStorage, ctx| {
                    let tracker = TrackerHandle::default();
                    store
                        .delete_range(ctx, start, end, notify_only, tracker)
                        .boxed()
                })
                .await;
        } else if let Ok((mut transaction, _guard)) =
            application.begin(TransactionOptions::optimistic()).await
        {
            let key = format!("|{}", rng.below(8));
            let value = transaction.start_timestamp().to_string();

            let buffered = match rng.below(4) {
                0 => transaction.delete(key).await,
                1 => transaction.put(key, value.repeat(50)).await,
                _ => transaction.put(key, value).await,
            };
            buffered.expect("an optimistic write is only buffered");

            // The deletion may take its lock, so any outcome is right.
            let _ = transaction.commit().await;
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Delivery {
    Ordered,
    Early,
}

/// When a watcher stops.
#[derive(Clone, Copy)]
enum Goal {
    Time(Instant),
    /// Its replica has equalled a read above this timestamp.
    ComparedAfter(TimeStamp),
}

struct Watcher {
    client: Client,
    application: ::client::Client,
    range: [&'static str; 2],
    delivery: Delivery,
    /// The pairs at `position`, or a part of the snapshot.
    replica: Pairs,
    /// `None` until a snapshot is complete. The guard keeps GC away while the watcher is.
    position: Option<(TimeStamp, TsGuard)>,
    /// The changes that have come early, by commit timestamp and key.
    unresolved: BTreeMap<(TimeStamp, Vec<u8>), Change>,
    /// A read has differed from the replica. A range deletion before this timestamp must be why.
    must_reset_before: Option<(TimeStamp, String)>,
    compared_at: TimeStamp,
}

impl Watcher {
    fn new(client: &Client, range: [&'static str; 2], delivery: Delivery) -> Watcher {
        Watcher {
            client: client.clone(),
            application: Application::start_reliable(&client.cluster),
            range,
            delivery,
            replica: Pairs::new(),
            position: None,
            unresolved: BTreeMap::new(),
            must_reset_before: None,
            compared_at: TimeStamp::zero(),
        }
    }

    fn span(&self) -> KeySpan {
        KeySpan::from(self.range[0]..self.range[1])
    }

    fn has_reached(&self, goal: Goal) -> bool {
        match goal {
            Goal::Time(end) => self.client.cluster.runtime.clock.now() >= end,
            Goal::ComparedAfter(ts) => self.compared_at > ts,
        }
    }

    async fn follow(&mut self, goal: Goal) {
        let cluster = self.client.cluster.clone();

        while !self.has_reached(goal) {
            let result = self.watch_for_a_while(goal).await;
            if let Err(error) = &result {
                cluster.log_event(format!("the watch of {:?} has ended: {error}", self.range));
            }

            match result {
                Ok(()) | Err(Error::Unavailable(_) | Error::Locked { .. }) => {}
                Err(Error::Reset { .. }) if self.range == DELETED_RANGE => {
                    cluster.count("watch reset");
                    self.position = None;
                    self.must_reset_before = None;
                }
                // GC has passed a new timestamp before its barrier was set.
                Err(Error::Compacted { .. }) if self.position.is_none() => {}
                Err(error) => panic!("the watch of {:?} has failed: {error}", self.range),
            }
            self.client.pause(600).await;
        }
    }

    async fn start_watch(&mut self) -> Result<Watch, Error> {
        self.unresolved.clear();

        let options = match &self.position {
            Some((position, _)) => {
                self.client.cluster.count("watch resumed");
                WatchOptions::after(*position)
            }
            None => {
                self.replica.clear();
                WatchOptions::snapshot()
            }
        };
        let options = match self.delivery {
            Delivery::Ordered => options.with_previous(),
            Delivery::Early => options.early(),
        };
        self.application.watch(self.span(), options).await
    }

    async fn watch_for_a_while(&mut self, goal: Goal) -> Result<(), Error> {
        let cluster = self.client.cluster.clone();
        let mut watch = self.start_watch().await?;

        while !self.has_reached(goal) {
            match watch
                .next()
                .await
                .expect("a watch ends only with an error")?
            {
                WatchEvent::Snapshot { pairs, .. } => self.replica.extend(pairs),
                WatchEvent::Changes {
                    commit_ts, changes, ..
                } => self.add_changes(commit_ts, changes),
                WatchEvent::Resolved { ts, .. } => {
                    self.resolve(ts);

                    if cluster.rng.chance(1, MARKS_PER_COMPARISON) {
                        self.compare(ts).await;
                    }
                    if cluster.rng.chance(1, MARKS_PER_ABSENCE) {
                        break;
                    }
                }
                WatchEvent::Stalled(stall) => self.log_stall(&stall),
                event => panic!("unknown event {event:?}"),
            }
        }
        Ok(())
    }

    fn log_stall(&self, stall: &Stall) {
        let cluster = &self.client.cluster;
        cluster.log_event(format!("the watch of {:?} waits: {stall:?}", self.range));

        for store_id in cluster.stores() {
            let store = cluster.running(store_id);
            let feeds = store.as_ref().and_then(|store| store.feeds.as_ref());

            for feed in feeds.iter().flat_map(|feeds| feeds.hub.report()) {
                cluster.log_event(format!("store {store_id} has {feed:?}"));
            }
        }
    }

    fn add_changes(&mut self, commit_ts: TimeStamp, changes: Vec<Change>) {
        let (position, _) = self.position.as_ref().expect("the snapshot is complete");
        assert!(
            commit_ts > *position,
            "{changes:?} at {commit_ts}, after {position}"
        );
        assert!(changes.is_sorted_by(|left, right| left.key < right.key));

        for change in changes {
            self.unresolved
                .insert((commit_ts, change.key.clone()), change);
        }
        if self.delivery == Delivery::Ordered {
            self.resolve(commit_ts);
        }
    }

    /// Moves the replica to `ts`.
    fn resolve(&mut self, ts: TimeStamp) {
        if let Some((deadline, difference)) = &self.must_reset_before {
            assert!(ts < *deadline, "the watch of {:?} {difference}", self.range);
        }

        while let Some(first) = self.unresolved.first_entry()
            && first.key().0 <= ts
        {
            let change = first.remove();
            let previous = match change.value {
                Some(value) => self.replica.insert(change.key, value),
                None => self.replica.remove(&change.key),
            };

            // A range deletion also removes previous values, and may be reported only later.
            if self.range == SHARED_RANGE {
                assert_eq!(change.previous, previous, "at {ts}");
            }
            self.client.cluster.count("change delivered");
        }

        if self.range == SHARED_RANGE {
            bank::check_total(&self.replica, ts);
        }
        self.position = Some((ts, self.client.cluster.pd.keep(ts)));
    }

    async fn compare(&mut self, ts: TimeStamp) {
        let read = async {
            let snapshot = self.application.snapshot_at(ts).await?;
            snapshot.scan(self.span()).try_collect::<Pairs>().await
        };
        let pairs = match read.await {
            Ok(pairs) => pairs,
            Err(error) => {
                return self
                    .client
                    .cluster
                    .log_event(format!("no read at {ts}: {error}"));
            }
        };

        if pairs == self.replica {
            self.client.cluster.count("replica of a watch compared");
            self.compared_at = ts;
        } else if self.must_reset_before.is_none() {
            let mut keys = pairs.keys().chain(self.replica.keys());
            let key = keys.find(|key| pairs.get(*key) != self.replica.get(*key));
            let key = key.expect("the maps differ");

            let shown =
                |value: Option<&Vec<u8>>| value.map(|bytes| bytes.escape_ascii().to_string());
            let difference = format!(
                "has {:?} for the key {}, and a read at {ts} has {:?}",
                shown(self.replica.get(key)),
                key.escape_ascii(),
                shown(pairs.get(key)),
            );
            assert!(
                self.range == DELETED_RANGE,
                "the watch of {:?} {difference}",
                self.range
            );
            self.must_reset_before = Some((self.client.cluster.pd.timestamp().await, difference));
        }
    }
}
