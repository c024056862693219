//! The ledger workload: each raw write has its own key, so that the loss of any one is visible.

use std::collections::BTreeSet;

use engine_traits::{Cf, Peekable as _};
use parking_lot::Mutex;
use raft_log_engine::RaftLog as _;
use test_tools::{Outcome, requests};

use crate::client::{Client, Reply, is_in_doubt};
use crate::cluster::Cluster;
use crate::ground_truth;

const VALUE: &[u8] = b"written";

#[derive(Default)]
pub(crate) struct Ledger {
    /// All writes, in the order of their start.
    writes: Mutex<Vec<(Vec<u8>, Outcome)>>,
    /// The keys of the writes that only lost stores had.
    lost: Mutex<BTreeSet<Vec<u8>>>,
}

impl Ledger {
    /// Sends one write under a random prefix.
    pub(crate) async fn write_any(&self, client: &Client) {
        self.write(client, &[b'a' + client.cluster.rng.below(26) as u8])
            .await;
    }

    /// Sends one write of a new key. Returns whether it was acknowledged.
    pub(crate) async fn write(&self, client: &Client, prefix: &[u8]) -> bool {
        let number = self.writes.lock().len();
        let key = [prefix, format!("/ledger/{number:05}").as_bytes()].concat();
        self.writes.lock().push((key.clone(), Outcome::Unknown));
        let reply = client.send(&key, requests::raw_put(&key, VALUE));
        let outcome = match reply.await {
            Reply::Response(Ok(())) => Outcome::Committed,
            Reply::Response(Err(error)) if is_in_doubt(&error) => Outcome::Unknown,
            Reply::Response(Err(_)) | Reply::Unreachable => Outcome::Failed,
            Reply::Lost => Outcome::Unknown,
        };
        self.writes.lock()[number].1 = outcome;
        outcome == Outcome::Committed
    }

    pub(crate) fn len(&self) -> usize {
        self.writes.lock().len()
    }

    /// Excuses those of the first `count` writes that no remaining replica has, in its data or in
    /// its log.
    pub(crate) fn excuse_lost_writes(&self, cluster: &Cluster, count: usize) {
        let writes = self.writes.lock()[..count].to_vec();
        let mut lost: BTreeSet<_> = writes.iter().map(|(key, _)| key.clone()).collect();
        let mut logged = BTreeSet::new();
        for store_id in cluster.stores() {
            let (engine, log) = (cluster.disk(store_id), cluster.raft_log(store_id));
            for region in ground_truth::replicas(cluster, store_id) {
                let (start, end) = (region.get_start_key(), region.get_end_key());
                // After a split, the log also has applied writes that belong to another region.
                let is_inside = |key: &[u8]| start <= key && (end.is_empty() || key < end);
                let is_applied = |key: &[u8]| {
                    engine
                        .get(Cf::Default, &keys::data_key(key))
                        .unwrap()
                        .is_some()
                };
                lost.retain(|key| !is_inside(key) || !is_applied(key));
                let indexes = log.indexes(region.get_id()).into_iter().flatten();
                for entry in indexes.filter_map(|it| log.entry(region.get_id(), it).unwrap()) {
                    let has = |key: &[u8]| entry.data.windows(key.len()).any(|part| part == key);
                    logged.extend(lost.iter().filter(|it| is_inside(it) && has(it)).cloned());
                }
            }
        }
        for (key, outcome) in &writes {
            if *outcome == Outcome::Committed && lost.contains(key) {
                cluster.count(match logged.contains(key) && lost.remove(key) {
                    true => "acknowledged write survived only in a log",
                    false => "acknowledged write lost with its stores",
                });
            }
        }
        *self.lost.lock() = lost;
    }

    /// Checks that every acknowledged write is present unless it is excused, and that every
    /// rejected one is absent.
    pub(crate) async fn check(&self, client: &Client) {
        let writes = self.writes.lock().clone();
        for (key, outcome) in writes {
            let read = client.send_with_retry(&key, requests::raw_get(&key));
            let (found, name) = (read.await.unwrap(), key.escape_ascii());
            match outcome {
                Outcome::Committed if !self.lost.lock().contains(&key) => {
                    assert!(found.as_deref() == Some(VALUE), "{name} is lost");
                }
                Outcome::Failed => assert!(found.is_none(), "{name} was rejected, but exists"),
                Outcome::Committed | Outcome::Unknown => {}
            }
        }
    }
}
