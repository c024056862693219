//! The list-append workload: each transaction reads lists and appends its own number to some. The
//! history must be free of anomalies.

use parking_lot::Mutex;
use rand::RngExt as _;
use rand::rngs::StdRng;
use test_tools::Outcome;
use test_tools::lists::History;
use tikv_client::{CheckLevel, Transaction, TransactionClient, TransactionOptions};

use crate::commit::LockCleaner;
use crate::commit::commit;

const LISTS: usize = 4;

/// The lists of one round.
pub(crate) struct Lists {
    round: u32,
    history: Mutex<History>,
}

fn numbers(value: Option<Vec<u8>>) -> Vec<u64> {
    let text = String::from_utf8(value.unwrap_or_default()).unwrap_or_default();
    text.split_terminator(',')
        // An unparsable element is in no history, so the checker reports it.
        .map(|number| number.parse().unwrap_or(u64::MAX))
        .collect()
}

fn text(numbers: &[u64]) -> String {
    numbers.iter().map(|number| format!("{number},")).collect()
}

impl Lists {
    pub(crate) fn new(round: u32) -> Lists {
        Lists {
            round,
            history: Mutex::default(),
        }
    }

    fn key(&self, which: usize) -> String {
        format!("{}/list/{}", ["a", "f", "m", "t"][which], self.round)
    }

    /// Reads some lists and appends to some of them, in an optimistic or a pessimistic transaction.
    /// A write conflict is an outcome, not an error.
    pub(crate) async fn append(
        &self,
        client: &TransactionClient,
        cleaner: &LockCleaner,
        rng: &mut StdRng,
    ) -> tikv_client::Result<Outcome> {
        let number = self.history.lock().begin();
        let locked = rng.random_bool(0.5);
        let options = match locked {
            true => TransactionOptions::new_pessimistic(),
            false => TransactionOptions::new_optimistic(),
        };
        let options = options.drop_check(CheckLevel::None);
        let mut transaction = client.begin_with_options(options).await?;

        let prepared = self.prepare(&mut transaction, number, locked, rng).await;
        if let Err(error) = prepared {
            self.end(number, locked, Outcome::Failed);

            // Otherwise its locks block other transactions until they expire.
            let _ = transaction.rollback().await;
            return Err(error);
        }

        let outcome = commit(transaction, cleaner).await;
        let known = outcome.as_ref().copied().unwrap_or(Outcome::Unknown);
        self.end(number, locked, known);
        outcome
    }

    fn end(&self, number: u64, locked: bool, outcome: Outcome) {
        let mut history = self.history.lock();
        history.end(number, outcome);

        if locked && outcome != Outcome::Committed {
            history.forget_reads(number);
        }
    }

    /// Runs the transaction up to the commit, and records its reads and appends in the history.
    async fn prepare(
        &self,
        transaction: &mut Transaction,
        number: u64,
        locked: bool,
        rng: &mut StdRng,
    ) -> tikv_client::Result<()> {
        for which in 0..LISTS {
            if rng.random_bool(0.5) {
                continue;
            }
            let key = self.key(which);
            let found = match locked {
                true => transaction.get_for_update(key.clone()).await?,
                false => transaction.get(key.clone()).await?,
            };
            let mut list = numbers(found);
            self.history.lock().read(number, which, list.clone());
            if locked || rng.random_bool(0.5) {
                list.push(number);
                transaction.put(key, text(&list)).await?;
                self.history.lock().append(number, which);
            }
        }
        Ok(())
    }

    /// Checks the history against the final lists. Returns the anomaly, if any.
    pub(crate) async fn check(
        &self,
        client: &TransactionClient,
    ) -> tikv_client::Result<Option<String>> {
        let options = TransactionOptions::new_optimistic().drop_check(CheckLevel::None);
        let mut snapshot = client.begin_with_options(options).await?;
        let mut lists = Vec::new();
        for which in 0..LISTS {
            lists.push(numbers(snapshot.get(self.key(which)).await?));
        }
        snapshot.rollback().await?;
        Ok(self.history.lock().anomaly(&lists))
    }
}
