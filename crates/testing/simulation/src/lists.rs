//! The list-append workload: each transaction reads lists and appends its own number to some. The
//! history must be free of anomalies.

use parking_lot::Mutex;
use test_tools::Outcome;
use test_tools::lists::History;

use crate::client::Client;
use crate::pessimistic::Held;
use crate::transactions::{TTL_MS, Writes};

const LISTS: [&[u8]; 3] = [b"e/list", b"l/list", b"s/list"];

#[derive(Default)]
pub(crate) struct Lists {
    history: Mutex<History>,
}

fn numbers(value: &[u8]) -> Vec<u64> {
    let numbers = std::str::from_utf8(value).unwrap().split(',');
    numbers.map(|number| number.parse().unwrap()).collect()
}

fn appended(value: &[u8], number: u64) -> Vec<u8> {
    [value, format!(",{number}").as_bytes()].concat()
}

impl Lists {
    /// Creates all lists in the first transaction.
    pub(crate) async fn open(&self, client: &Client) {
        let writes: Writes = LISTS.map(|key| (key.to_vec(), b"0".to_vec())).into();

        let number = self.history.lock().begin();
        for which in 0..LISTS.len() {
            self.history.lock().append(number, which);
        }

        client.write_until_committed(&writes).await;
        self.history.lock().end(number, Outcome::Committed);
    }

    /// Reads some lists at the start timestamp and appends to some of them.
    pub(crate) async fn append(&self, client: &Client) {
        let rng = &client.cluster.rng;
        let number = self.history.lock().begin();
        let (start, _guard) = client.cluster.pd.begin().await;

        let mut writes = Writes::new();
        for (which, key) in LISTS.into_iter().enumerate() {
            if rng.chance(1, 3) {
                continue;
            }
            let value = client.get(key, start).await.expect("a list is missing");
            self.history.lock().read(number, which, numbers(&value));

            if rng.chance(1, 2) {
                writes.insert(key.to_vec(), appended(&value, number));
                self.history.lock().append(number, which);
            }
        }

        let outcome = if writes.is_empty() {
            Outcome::Committed
        } else {
            client.write(start, &writes).await
        };
        client.cluster.count("lists read");
        self.history.lock().end(number, outcome);
    }

    /// Locks some lists pessimistically and appends to their latest values.
    pub(crate) async fn append_locked(&self, client: &Client) {
        let number = self.history.lock().begin();

        let outcome = self.lock_and_commit(client, number).await;
        if outcome == Outcome::Committed {
            client.cluster.count("locked lists appended to");
        } else {
            self.history.lock().forget_reads(number);
        }
        self.history.lock().end(number, outcome);
    }

    async fn lock_and_commit(&self, client: &Client, number: u64) -> Outcome {
        let mut held = Held::begin(client, TTL_MS).await;
        let first = client.cluster.rng.below(LISTS.len() as u64) as usize;
        let count = 1 + client.cluster.rng.below(2) as usize;

        let mut writes = Writes::new();
        for which in (first..first + count).map(|index| index % LISTS.len()) {
            let Some(value) = client.lock_key(&mut held, LISTS[which]).await else {
                client.release_locks(&held).await;
                return Outcome::Failed;
            };

            let mut history = self.history.lock();
            history.read(number, which, numbers(&value));
            history.append(number, which);
            writes.insert(LISTS[which].to_vec(), appended(&value, number));
        }

        client.write_held(held.start, &writes, Some(&held)).await
    }

    /// Checks the history against the final lists.
    pub(crate) async fn check(&self, client: &Client) {
        let (ts, _guard) = client.cluster.pd.begin().await;
        let mut lists = Vec::new();
        for key in LISTS {
            let value = client.get(key, ts).await.expect("a list is missing");
            lists.push(numbers(&value));
        }
        if let Some(violation) = self.history.lock().anomaly(&lists) {
            panic!("{violation}");
        }
    }
}
