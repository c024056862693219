//! Keeps a replica of a table with a watch of the `client` crate.
//!
//! At every resolved timestamp the replica goes into the history, as a read at that timestamp. So
//! the model notices a change that is lost, repeated or late, and a range deletion or an ingest
//! that is not reported.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ::client::{Error, KeySpan, TimeStamp, Watch, WatchEvent, WatchOptions};
use futures::StreamExt as _;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::timeout;

use super::reads::parse_value;
use super::{Operation, WATCH_SOURCE, application, random_pause};
use crate::POLL_INTERVAL;
use crate::combined::damage::Damage;
use crate::combined::history::{Read, Time};
use crate::combined::layout::{Api, Key, KeyMode, Span, Value};
use crate::combined::world::{Snapshot, World};

/// The watcher turns to another table after this time at the latest.
const LENGTH_MAX: Duration = Duration::from_secs(20);
/// It goes away at one resolved timestamp in this many, and resumes later.
const MARKS_PER_ABSENCE: u32 = 20;
const ABSENCE_MAX: Duration = Duration::from_secs(2);

struct Watcher<'a> {
    world: &'a World,
    span: Span,
    /// The rows by the keys that the watch reports.
    keys: BTreeMap<Vec<u8>, Key>,
    replica: BTreeMap<Key, Value>,
    began: Time,
    /// Timestamps of PD, in ascending order. They tell when a resolved timestamp was allocated. The
    /// first is not above the watch's position, and keeps GC below it.
    samples: VecDeque<Snapshot<'a>>,
}

pub(super) async fn run(world: &World, rng: &mut StdRng) {
    let layout = &world.client.layout;
    let table = match world.profile.api {
        Api::V2 => layout.any_table(rng),
        Api::V1 | Api::V1Ttl => layout.random_table(KeyMode::Txn, rng),
    };
    let span = match rng.random() {
        true => table.all_rows(),
        false => table.random_span(rng),
    };

    let first_sample = world.snapshot().await;
    let mut watcher = Watcher {
        world,
        keys: BTreeMap::from_iter(span.keys().map(|key| (key.to_string().into_bytes(), key))),
        span,
        replica: BTreeMap::new(),
        began: first_sample.requested,
        samples: VecDeque::from([first_sample]),
    };

    match watcher.follow(rng).await {
        Ok(()) => {}
        Err(error @ (Error::Reset { .. } | Error::Unavailable(_) | Error::Locked { .. })) => {
            world.client.note_failure("a watch", error.to_string());
        }
        // The snapshot of a watch is a read, and fails like any other on a corrupt SST.
        Err(Error::Rejected(rejection))
            if rejection.message().contains("checksum mismatch")
                && world.profile.damages.contains(&Damage::FlippedBit) =>
        {
            world.client.note_failure("a watch", rejection.to_string());
        }
        // The surviving replica may have a lock again whose commit the watch has seen.
        Err(_) if world.has_recovered_since(watcher.began) => {}
        Err(error) => world.report_violation(format!("the watch of {:?}: {error}", watcher.span)),
    }
}

impl Watcher<'_> {
    async fn start(&self, options: WatchOptions) -> Result<Watch, Error> {
        let client = application::client_of(self.world).await;
        let keys = KeySpan::from(self.span.first().to_string()..=self.span.last().to_string());

        match self.span.table.mode {
            KeyMode::Txn => client.watch(keys, options).await,
            KeyMode::Raw => client.raw().watch(keys, options).await,
        }
    }

    async fn follow(&mut self, rng: &mut StdRng) -> Result<(), Error> {
        let world = self.world;
        let end = self.began + LENGTH_MAX.mul_f64(rng.random());
        let mut watch = self.start(WatchOptions::snapshot()).await?;

        while world.now() < end && !world.is_stopping() {
            let Ok(event) = timeout(POLL_INTERVAL, watch.next()).await else {
                continue;
            };

            match event.expect("a watch ends only with an error")? {
                WatchEvent::Snapshot { pairs, .. } => {
                    for (key, value) in pairs {
                        self.set(&key, Some(&value));
                    }
                }
                WatchEvent::Changes { changes, .. } => {
                    for change in changes {
                        self.set(&change.key, change.value.as_deref());
                    }
                }
                WatchEvent::Resolved { ts, .. } => {
                    self.record_read(ts);
                    self.samples.push_back(world.snapshot().await);

                    if rng.random_ratio(1, MARKS_PER_ABSENCE) {
                        drop(watch);
                        random_pause(ABSENCE_MAX, rng).await;
                        watch = self.start(WatchOptions::after(ts)).await?;
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn set(&mut self, key: &[u8], value: Option<&[u8]>) {
        let Some(key) = self.keys.get(key).copied() else {
            let key = key.escape_ascii();
            return self
                .world
                .report_violation(format!("the watch of {:?} has got {key}", self.span));
        };

        match value.and_then(|bytes| parse_value(self.world, key, bytes)) {
            Some(value) => self.replica.insert(key, value),
            None => self.replica.remove(&key),
        };
    }

    fn record_read(&mut self, resolved_ts: TimeStamp) {
        let world = self.world;
        let resolved_ts = resolved_ts.into_inner();

        while self
            .samples
            .get(1)
            .is_some_and(|sample| sample.ts <= resolved_ts)
        {
            self.samples.pop_front();
        }
        let allocated_after = self.samples[0].requested;

        let (ts, began) = match self.span.table.mode {
            KeyMode::Txn => (resolved_ts, allocated_after),
            // No event tells of an expiry, so the replica keeps the values that have expired since.
            KeyMode::Raw if world.profile.has(Operation::RawWriteWithTtl) => (u64::MAX, self.began),
            KeyMode::Raw => (u64::MAX, allocated_after),
        };

        world.note_activity(Operation::Watch, &[self.span.table], allocated_after);
        world.history.lock().reads.push(Read {
            source: WATCH_SOURCE.to_owned(),
            span: self.span.clone(),
            ts,
            interval: world.since(began),
            values: self
                .span
                .keys()
                .map(|key| self.replica.get(&key).copied())
                .collect(),
        });
    }
}
