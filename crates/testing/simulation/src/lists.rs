//! The list-append workload: each transaction reads lists and appends its own number to some. The
//! history must be free of anomalies.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use test_tools::lists::{History, Outcome, Transaction, anomaly};

use crate::client::Client;
use crate::pessimistic::Held;
use crate::transactions::{TTL_MS, TxnOutcome, Writes};

const LISTS: [&[u8]; 3] = [b"e/list", b"l/list", b"s/list"];

#[derive(Default)]
pub(crate) struct Lists {
    history: Mutex<History>,
    /// A logical clock that orders client events.
    clock: Mutex<u64>,
}

fn numbers(value: &[u8]) -> Vec<u64> {
    let numbers = std::str::from_utf8(value).unwrap().split(',');
    numbers.map(|number| number.parse().unwrap()).collect()
}

fn appended(value: &[u8], number: u64) -> Vec<u8> {
    [value, format!(",{number}").as_bytes()].concat()
}

impl Lists {
    fn now(&self) -> u64 {
        let mut clock = self.clock.lock();
        *clock += 1;
        *clock
    }

    /// Records the start of a transaction and returns its number.
    fn begin(&self) -> u64 {
        let transaction = Transaction {
            began: self.now(),
            ..Transaction::default()
        };
        let mut history = self.history.lock();
        let number = history.len() as u64;
        history.insert(number, transaction);
        number
    }

    fn end(
        &self,
        number: u64,
        outcome: TxnOutcome,
        reads: BTreeMap<usize, Vec<u64>>,
        appends: BTreeSet<usize>,
    ) {
        let now = self.now();
        let mut history = self.history.lock();
        let transaction = history.get_mut(&number).unwrap();
        transaction.ended = Some(now);
        transaction.fate = match outcome {
            TxnOutcome::Unknown => Outcome::Unknown,
            TxnOutcome::Committed => Outcome::Committed,
            TxnOutcome::Failed => Outcome::Failed,
        };
        (transaction.reads, transaction.appends) = (reads, appends);
    }

    /// Creates all lists in the first transaction.
    pub(crate) async fn open(&self, client: &Client) {
        let writes: Writes = LISTS.map(|key| (key.to_vec(), b"0".to_vec())).into();
        let number = self.begin();
        loop {
            let (start, _guard) = client.cluster.pd.begin().await;
            if client.write(start, &writes).await == TxnOutcome::Committed {
                let all = (0..LISTS.len()).collect();
                return self.end(number, TxnOutcome::Committed, BTreeMap::new(), all);
            }
            client.pause(10).await;
        }
    }

    /// Reads some lists at the start timestamp and appends to some of them.
    pub(crate) async fn append(&self, client: &Client) {
        let (number, rng) = (self.begin(), &client.cluster.rng);
        let (start, _guard) = client.cluster.pd.begin().await;
        let (mut reads, mut writes) = (BTreeMap::new(), Writes::new());
        let mut appends = BTreeSet::new();
        for (which, key) in LISTS.into_iter().enumerate() {
            if rng.chance(1, 3) {
                continue;
            }
            let value = client.get(key, start).await.expect("a list is missing");
            reads.insert(which, numbers(&value));
            if rng.chance(1, 2) {
                writes.insert(key.to_vec(), appended(&value, number));
                appends.insert(which);
            }
        }
        let outcome = match writes.is_empty() {
            true => TxnOutcome::Committed,
            false => client.write(start, &writes).await,
        };
        client.cluster.count("lists read");
        self.end(number, outcome, reads, appends);
    }

    /// Locks some lists pessimistically and appends to their latest values.
    pub(crate) async fn append_locked(&self, client: &Client) {
        let number = self.begin();
        let mut held = Held::begin(client, TTL_MS).await;
        let (mut reads, mut writes) = (BTreeMap::new(), Writes::new());
        let first = client.cluster.rng.below(LISTS.len() as u64) as usize;
        let count = 1 + client.cluster.rng.below(2) as usize;
        for which in (first..first + count).map(|it| it % LISTS.len()) {
            let Some(value) = client.lock_key(&mut held, LISTS[which]).await else {
                client.release_locks(&held).await;
                return self.end(number, TxnOutcome::Failed, BTreeMap::new(), BTreeSet::new());
            };
            reads.insert(which, numbers(&value));
            writes.insert(LISTS[which].to_vec(), appended(&value, number));
        }
        let appends = reads.keys().copied().collect();
        let outcome = client.write_held(held.start, &writes, Some(&held)).await;
        if outcome == TxnOutcome::Committed {
            client.cluster.count("locked lists appended to");
        } else {
            // A pessimistic transaction that did not commit read each list at a different time.
            reads.clear();
        }
        self.end(number, outcome, reads, appends);
    }

    /// Checks the history against the final lists.
    pub(crate) async fn check(&self, client: &Client) {
        let (ts, _guard) = client.cluster.pd.begin().await;
        let mut lists = Vec::new();
        for key in LISTS {
            let value = client.get(key, ts).await.expect("a list is missing");
            lists.push(numbers(&value));
        }
        if let Some(violation) = anomaly(&self.history.lock(), &lists) {
            panic!("{violation}");
        }
    }
}
