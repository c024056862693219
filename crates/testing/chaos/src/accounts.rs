//! The bank workload: pessimistic transactions transfer money between accounts, and some hold their
//! locks for longer than an election takes. The total never changes, and every transfer writes a
//! receipt.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use rand::RngExt as _;
use rand::rngs::StdRng;
use test_tools::Outcome;
use test_tools::bank::{Bank, Transfer};
use tikv_client::{CheckLevel, Transaction, TransactionClient, TransactionOptions, Value};

use crate::commit::{LockCleaner, commit};
use crate::polling;

const ACCOUNTS: usize = 12;
const OPENING_BALANCE: i64 = 1_000;
/// One in this many transfers pauses while it holds its locks.
const SLOW_ONE_IN: u32 = 8;
const SLOW_MS: std::ops::Range<u64> = 500..6_000;
/// Scan limit for receipts; more than a round writes.
const RECEIPTS_MAX: u32 = 100_000;

/// The accounts of one round.
pub(crate) struct Accounts {
    round: u32,
    bank: Mutex<Bank>,
}

fn number(value: Option<Value>) -> i64 {
    let text = String::from_utf8(value.unwrap_or_default()).unwrap_or_default();
    // Far from any valid balance, so that the checks fail whatever is added to it.
    text.parse().unwrap_or(i64::MIN / 2)
}

fn options() -> TransactionOptions {
    TransactionOptions::new_optimistic().drop_check(CheckLevel::None)
}

impl Accounts {
    pub(crate) fn new(round: u32) -> Accounts {
        Accounts {
            round,
            bank: Mutex::new(Bank::new(ACCOUNTS, OPENING_BALANCE)),
        }
    }

    /// Returns the key of an account. Adjacent accounts are in different regions.
    fn key(&self, account: usize) -> String {
        let letter = ["a", "f", "m", "t"][account % 4];
        format!("{letter}/account/{}/{account:02}", self.round)
    }

    fn receipts(&self) -> String {
        format!("m/receipt/{}/", self.round)
    }

    /// Writes the opening balance of every account.
    pub(crate) async fn open(&self, client: &TransactionClient) -> tikv_client::Result<()> {
        let mut opening = client.begin_with_options(options()).await?;
        for account in 0..ACCOUNTS {
            let balance = OPENING_BALANCE.to_string();
            opening.put(self.key(account), balance).await?;
        }
        opening.commit().await.map(drop)
    }

    /// Transfers a random amount between two random accounts.
    pub(crate) async fn transfer(
        &self,
        client: &TransactionClient,
        cleaner: &LockCleaner,
        rng: &mut StdRng,
    ) -> tikv_client::Result<Outcome> {
        let from = rng.random_range(0..ACCOUNTS);
        let transfer = Transfer {
            from,
            to: (from + rng.random_range(1..ACCOUNTS)) % ACCOUNTS,
            amount: rng.random_range(1..50),
        };
        let slow = rng.random_ratio(1, SLOW_ONE_IN);
        let pause = slow.then(|| Duration::from_millis(rng.random_range(SLOW_MS)));
        let receipt = format!("{}{:016x}", self.receipts(), rng.random::<u64>());
        let options = TransactionOptions::new_pessimistic().drop_check(CheckLevel::None);
        let mut transaction = client.begin_with_options(options).await?;
        let prepared = self.prepare(&mut transaction, transfer, pause, &receipt);
        if let Err(error) = prepared.await {
            // Otherwise its locks block other transactions until they expire.
            let _ = transaction.rollback().await;
            return Err(error);
        }
        self.bank.lock().begin(&receipt, transfer);
        let outcome = commit(transaction, cleaner).await?;
        self.bank.lock().end(&receipt, outcome);
        Ok(outcome)
    }

    async fn prepare(
        &self,
        transaction: &mut Transaction,
        transfer: Transfer,
        pause: Option<Duration>,
        receipt: &str,
    ) -> tikv_client::Result<()> {
        let mut changes = [
            (transfer.from, -transfer.amount),
            (transfer.to, transfer.amount),
        ];
        // Lock in a global order to avoid deadlocks.
        changes.sort_unstable();
        for (account, change) in changes {
            let key = self.key(account);
            let balance = number(transaction.get_for_update(key.clone()).await?);
            transaction.put(key, (balance + change).to_string()).await?;
        }
        if let Some(pause) = pause {
            polling::pause(pause).await;
        }
        transaction.put(receipt.to_owned(), "paid").await
    }

    /// Sums all accounts in one snapshot. Returns the violation, if any.
    pub(crate) async fn check_sum(
        &self,
        client: &TransactionClient,
    ) -> tikv_client::Result<Option<String>> {
        let mut snapshot = client.begin_with_options(options()).await?;
        let balances = self.balances(&mut snapshot).await?;
        snapshot.rollback().await?;

        let checked = self.bank.lock().check_total(&balances);
        Ok(checked
            .err()
            .map(|violation| format!("round {}: {violation}", self.round)))
    }

    async fn balances(&self, snapshot: &mut Transaction) -> tikv_client::Result<Vec<i64>> {
        let mut balances = Vec::new();
        for account in 0..ACCOUNTS {
            balances.push(number(snapshot.get(self.key(account)).await?));
        }
        Ok(balances)
    }

    /// Checks balances and receipts against the outcomes that clients received.
    pub(crate) async fn check(
        &self,
        client: &TransactionClient,
    ) -> tikv_client::Result<Option<String>> {
        let mut snapshot = client.begin_with_options(options()).await?;
        let balances = self.balances(&mut snapshot).await?;
        let prefix = self.receipts();
        let all = prefix.clone()..format!("{prefix}~");
        let found = snapshot.scan_keys(all, RECEIPTS_MAX).await?;
        let receipts: BTreeSet<String> = found
            .map(|key| String::from_utf8_lossy((&key).into()).into_owned())
            .collect();
        snapshot.rollback().await?;
        let checked = self.bank.lock().check(&balances, &receipts);
        Ok(checked.err().map(|violation| violation.to_string()))
    }
}
