//! The counter workload: pessimistic transactions lock, read and increment counters. Each counter
//! must equal the number of committed increments.
//!
//! An in-memory lock may be lost with its leader; the transaction must then detect the loss, unless
//! it was harmless. Leader transfers and splits alone never lose a lock: no other transaction
//! acquires it before its holder releases it.

use std::collections::BTreeMap;

use ::client::{Error, TransactionOptions};
use parking_lot::Mutex;
use test_tools::Outcome;
use txn_types::TimeStamp;

use crate::application::Application;
use crate::client::Client;
use crate::pessimistic::Held;
use crate::transactions::{TTL_MS, Writes};

const COUNTERS: [&[u8]; 4] = [b"c/counter", b"i/counter", b"o/counter", b"u/counter"];
/// Longer than the fault-free phase of a run.
const LONG_TTL_MS: u64 = 60_000;

/// The counters that a transaction increments, and the outcome that its client received.
struct Increment {
    counters: [usize; 2],
    outcome: Outcome,
}

#[derive(Default)]
pub(crate) struct Counters {
    /// Increments by the marker key that the transaction writes along with the counters.
    increments: Mutex<BTreeMap<Vec<u8>, Increment>>,
    /// The transaction that holds each counter's lock, during the phase in which no lock may be
    /// lost.
    holders: Mutex<BTreeMap<usize, TimeStamp>>,
}

fn incremented(value: &[u8]) -> Vec<u8> {
    let value: u64 = std::str::from_utf8(value).unwrap().parse().unwrap();
    (value + 1).to_string().into_bytes()
}

impl Counters {
    /// Sets all counters to 0.
    pub(crate) async fn open(&self, client: &Client) {
        let zero = |key: &&[u8]| (key.to_vec(), b"0".to_vec());
        let writes: Writes = COUNTERS.iter().map(zero).collect();
        client.write_until_committed(&writes).await;
    }

    /// Locks two counters in turn, pauses, and increments both.
    pub(crate) async fn increment(&self, client: &Client) {
        let rng = &client.cluster.rng;
        let one = rng.below(COUNTERS.len() as u64) as usize;
        let other = (one + 1 + rng.below(COUNTERS.len() as u64 - 1) as usize) % COUNTERS.len();
        let mut held = Held::begin(client, TTL_MS).await;
        let mut writes = Writes::new();
        for which in [one, other] {
            let Some(value) = client.lock_key(&mut held, COUNTERS[which]).await else {
                return client.release_locks(&held).await;
            };
            writes.insert(COUNTERS[which].to_vec(), incremented(&value));
            if client.dies() {
                return;
            }
            client.pause(600).await;
        }
        if rng.chance(1, 2) {
            client.heartbeat(&held, 2 * TTL_MS).await;
        }
        let letter = char::from(b'a' + rng.below(26) as u8);
        let marker = format!("{letter}/raise/{}", held.start).into_bytes();
        writes.insert(marker.clone(), b"raised".to_vec());
        self.record(&marker, [one, other], Outcome::Unknown);
        let outcome = client.write_held(held.start, &writes, Some(&held)).await;
        if outcome == Outcome::Committed {
            client.cluster.count("counters incremented");
        }
        self.record(&marker, [one, other], outcome);
    }

    fn record(&self, marker: &[u8], counters: [usize; 2], outcome: Outcome) {
        let increment = Increment { counters, outcome };
        self.increments.lock().insert(marker.to_vec(), increment);
    }

    /// Like [`increment`](Self::increment), with the `client` crate.
    pub(crate) async fn increment_as(&self, application: &mut Application, client: &Client) {
        if let Err(error) = self.try_increment_as(application, client).await {
            application.on_failure(&error);
        }
    }

    async fn try_increment_as(
        &self,
        application: &mut Application,
        client: &Client,
    ) -> Result<(), Error> {
        let rng = &client.cluster.rng;
        let one = rng.below(COUNTERS.len() as u64) as usize;
        let other = (one + 1 + rng.below(COUNTERS.len() as u64 - 1) as usize) % COUNTERS.len();

        let begin = application.begin(TransactionOptions::pessimistic());
        let (mut transaction, _guard) = begin.await?;

        for key in [COUNTERS[one], COUNTERS[other]] {
            let value = transaction.get_for_update(key).await?;
            let value = value.expect("a counter is missing");
            transaction.put(key, incremented(&value)).await?;
            client.pause(600).await;
        }

        let letter = char::from(b'a' + rng.below(26) as u8);
        let marker = format!("{letter}/raise/{}", transaction.start_timestamp()).into_bytes();
        transaction.put(&marker, "raised").await?;

        self.record(&marker, [one, other], Outcome::Unknown);
        let outcome = application.commit(transaction).await;
        self.record(&marker, [one, other], outcome);
        Ok(())
    }

    /// Holds the lock of a counter during leader transfers and splits, and checks that no other
    /// transaction acquires it meanwhile.
    pub(crate) async fn hold(&self, client: &Client) {
        let which = client.cluster.rng.below(COUNTERS.len() as u64) as usize;
        let mut held = Held::begin(client, LONG_TTL_MS).await;
        let locked = client.lock_key(&mut held, COUNTERS[which]).await;
        assert!(
            locked.is_some(),
            "{} was rolled back by another transaction",
            held.start
        );
        let key = String::from_utf8_lossy(COUNTERS[which]);
        let start = held.start;
        client
            .cluster
            .log_event(format!("{start} has locked {key}"));
        let other = self.holders.lock().insert(which, held.start);
        if let Some(other) = other {
            panic!("{start} acquired the lock of {key}, which {other} holds");
        }
        client.pause(500).await;
        client.cluster.log_event(format!("{start} releases {key}"));
        self.holders.lock().remove(&which);
        client.release_locks(&held).await;
        client.cluster.count("lock held to the end");
    }

    /// Checks that every counter equals the number of its committed increments.
    pub(crate) async fn check(&self, client: &Client) {
        let (ts, _guard) = client.cluster.pd.begin().await;
        let increments = std::mem::take(&mut *self.increments.lock());
        let mut expected = [0; COUNTERS.len()];
        for (marker, increment) in increments {
            let found = client.get(&marker, ts).await.is_some();
            let name = String::from_utf8_lossy(&marker);
            assert!(
                found || increment.outcome != Outcome::Committed,
                "{name} is lost"
            );
            assert!(
                !found || increment.outcome != Outcome::Failed,
                "{name} was rolled back"
            );
            for which in increment.counters {
                expected[which] += u64::from(found);
            }
        }
        for (key, expected) in COUNTERS.into_iter().zip(expected) {
            let found = client.get(key, ts).await.unwrap_or_default();
            let (key, found) = (
                String::from_utf8_lossy(key),
                String::from_utf8_lossy(&found),
            );
            assert_eq!(
                found,
                expected.to_string(),
                "{key} differs from its committed increments"
            );
        }
    }
}
