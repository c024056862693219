//! The bank workload: transactions transfer money between accounts. The total never changes, and
//! every transfer writes a receipt.
//!
//! Accounts and receipts are spread over all regions. A client may crash in the middle of a commit;
//! other clients resolve its locks.

use std::collections::BTreeMap;

use ::client::{Error, TransactionOptions};
use parking_lot::Mutex;
use runtime::Rng;
use txn_types::TimeStamp;

use crate::application::Application;
use crate::client::Client;
use crate::transactions::TxnOutcome;

const ACCOUNTS: u64 = 8;
const OPENING_BALANCE: u64 = 100;

#[derive(Default)]
pub(crate) struct Bank {
    receipts: Mutex<BTreeMap<Vec<u8>, TxnOutcome>>,
}

/// Returns the key prefix of an account. Two accounts share each prefix, and so almost always a
/// region.
fn letter(number: u64) -> char {
    char::from(b'a' + 6 * (number / 2) as u8)
}

fn account(number: u64) -> Vec<u8> {
    format!("{}/account/{number}", letter(number)).into_bytes()
}

fn number(value: Option<Vec<u8>>) -> u64 {
    let value = value.expect("an account is missing");
    std::str::from_utf8(&value).unwrap().parse().unwrap()
}

/// Checks the total of the accounts among `pairs`, which are all pairs at `ts`.
pub(crate) fn check_total(pairs: &BTreeMap<Vec<u8>, Vec<u8>>, ts: TimeStamp) {
    let balance = |owner| number(pairs.get(&account(owner)).cloned());
    let balances = Vec::from_iter((0..ACCOUNTS).map(balance));

    let total: u64 = balances.iter().sum();
    assert_eq!(total, ACCOUNTS * OPENING_BALANCE, "at {ts}: {balances:?}");
}

impl Bank {
    /// Writes the opening balance of every account.
    pub(crate) async fn open(&self, client: &Client) {
        loop {
            let (start, _guard) = client.cluster.pd.begin().await;
            let balance = OPENING_BALANCE.to_string().into_bytes();
            let writes = (0..ACCOUNTS).map(|it| (account(it), balance.clone()));
            if client.write(start, &writes.collect()).await == TxnOutcome::Committed {
                return;
            }
            client.pause(10).await;
        }
    }

    /// Transfers a random amount between two random accounts.
    pub(crate) async fn transfer(&self, client: &Client) {
        let rng = &client.cluster.rng;
        let from = rng.below(ACCOUNTS);
        let near = rng.chance(1, 3);
        let to = match near {
            true => from ^ 1,
            false => (from + 1 + rng.below(ACCOUNTS - 1)) % ACCOUNTS,
        };
        let (start, _guard) = client.cluster.pd.begin().await;
        let paying = number(client.get(&account(from), start).await);
        let paid = number(client.get(&account(to), start).await);
        let amount = rng.below(paying + 1);
        let letter = match near {
            true => letter(from),
            false => char::from(b'a' + rng.below(26) as u8),
        };
        let receipt = format!("{letter}/receipt/{start}").into_bytes();
        let writes = BTreeMap::from([
            (account(from), (paying - amount).to_string().into_bytes()),
            (account(to), (paid + amount).to_string().into_bytes()),
            (receipt.clone(), b"paid".to_vec()),
        ]);
        self.receipts
            .lock()
            .insert(receipt.clone(), TxnOutcome::Unknown);
        let outcome = client.write(start, &writes).await;
        if outcome == TxnOutcome::Committed {
            client.cluster.count("transfer committed");
        }
        self.receipts.lock().insert(receipt, outcome);
    }

    /// Like [`transfer`](Self::transfer), with the `client` crate. Its reads must see the total.
    pub(crate) async fn transfer_as(&self, application: &mut Application, rng: &Rng) {
        if let Err(error) = self.try_transfer_as(application, rng).await {
            application.on_failure(&error);
        }
    }

    async fn try_transfer_as(&self, application: &mut Application, rng: &Rng) -> Result<(), Error> {
        let payer = rng.below(ACCOUNTS);
        let payee = (payer + 1 + rng.below(ACCOUNTS - 1)) % ACCOUNTS;

        let (mut transaction, _guard) = application.begin(TransactionOptions::optimistic()).await?;
        let start = transaction.start_timestamp();

        let mut balances = transaction.batch_get((0..ACCOUNTS).map(account)).await?;
        let balance = |owner| number(balances.remove(&account(owner)));
        let balances: Vec<u64> = (0..ACCOUNTS).map(balance).collect();

        let total: u64 = balances.iter().sum();
        assert_eq!(
            total,
            ACCOUNTS * OPENING_BALANCE,
            "at {start}: {balances:?}"
        );

        let paying = balances[payer as usize];
        let paid = balances[payee as usize];
        let amount = rng.below(paying + 1);
        let receipt = format!("{}/receipt/{start}", letter(payer)).into_bytes();

        for (owner, balance) in [(payer, paying - amount), (payee, paid + amount)] {
            transaction.put(account(owner), balance.to_string()).await?;
        }
        transaction.put(&receipt, "paid").await?;

        self.receipts
            .lock()
            .insert(receipt.clone(), TxnOutcome::Unknown);
        let outcome = application.commit(transaction).await;
        self.receipts.lock().insert(receipt, outcome);
        Ok(())
    }

    /// Checks the total, and that the latest acknowledged receipt is visible.
    pub(crate) async fn audit(&self, client: &Client) {
        let known = self.receipts.lock().clone();
        let (ts, _guard) = client.cluster.pd.begin().await;
        self.check_sum(client, ts).await;
        let last = known
            .iter()
            .filter(|(_, outcome)| **outcome == TxnOutcome::Committed)
            .max_by_key(|(receipt, _)| receipt[2..].to_vec());
        if let Some((receipt, _)) = last {
            let found = client.get(receipt, ts).await;
            assert!(found.is_some(), "a read at {ts} does not see {receipt:?}");
        }
        client.cluster.count("sum checked");
    }

    /// Compares stale reads of the accounts with the leaders' reads.
    pub(crate) async fn audit_replicas(&self, client: &Client) {
        let any = || account(client.cluster.rng.below(ACCOUNTS));
        client.check_stale_reads(any).await;
    }

    async fn check_sum(&self, client: &Client, ts: TimeStamp) {
        let mut balances = Vec::new();
        for it in 0..ACCOUNTS {
            balances.push(number(client.get(&account(it), ts).await));
        }
        let sum: u64 = balances.iter().sum();
        assert_eq!(sum, ACCOUNTS * OPENING_BALANCE, "at {ts}: {balances:?}");
    }

    /// Checks that every acknowledged transfer is present and every failed one is absent.
    pub(crate) async fn check(&self, client: &Client) {
        let (ts, _guard) = client.cluster.pd.begin().await;
        self.check_sum(client, ts).await;
        let receipts = self.receipts.lock().clone();
        for (receipt, outcome) in receipts {
            let found = client.get(&receipt, ts).await.is_some();
            let name = String::from_utf8_lossy(&receipt);
            assert!(found || outcome != TxnOutcome::Committed, "{name} is lost");
            assert!(
                !found || outcome != TxnOutcome::Failed,
                "{name} was rolled back"
            );
        }
    }
}
