//! The bank workload: transactions transfer money between accounts. The total never changes, and
//! every transfer writes a receipt.
//!
//! Accounts and receipts are spread over all regions. A client may crash in the middle of a commit;
//! other clients resolve its locks.

use std::collections::{BTreeMap, BTreeSet};

use ::client::{Error, TransactionOptions};
use parking_lot::Mutex;
use runtime::Rng;
use test_tools::Outcome;
use test_tools::bank::Transfer;
use txn_types::TimeStamp;

use crate::application::Application;
use crate::client::Client;

const ACCOUNTS: u64 = 8;
const OPENING_BALANCE: u64 = 100;

pub(crate) struct Bank {
    model: Mutex<test_tools::bank::Bank>,
}

impl Default for Bank {
    fn default() -> Bank {
        let model = test_tools::bank::Bank::new(ACCOUNTS as usize, OPENING_BALANCE as i64);

        Bank {
            model: Mutex::new(model),
        }
    }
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

    assert_total(&Vec::from_iter((0..ACCOUNTS).map(balance)), ts);
}

fn assert_total(balances: &[u64], ts: TimeStamp) {
    let total: u64 = balances.iter().sum();

    assert_eq!(total, ACCOUNTS * OPENING_BALANCE, "at {ts}: {balances:?}");
}

impl Bank {
    /// Writes the opening balance of every account.
    pub(crate) async fn open(&self, client: &Client) {
        let balance = OPENING_BALANCE.to_string().into_bytes();
        let writes = (0..ACCOUNTS).map(|owner| (account(owner), balance.clone()));
        client.write_until_committed(&writes.collect()).await;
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
        let receipt = format!("{letter}/receipt/{start}");
        let writes = BTreeMap::from([
            (account(from), (paying - amount).to_string().into_bytes()),
            (account(to), (paid + amount).to_string().into_bytes()),
            (receipt.clone().into_bytes(), b"paid".to_vec()),
        ]);
        self.begin(&receipt, from, to, amount);
        let outcome = client.write(start, &writes).await;
        if outcome == Outcome::Committed {
            client.cluster.count("transfer committed");
        }
        self.model.lock().end(&receipt, outcome);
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
        assert_total(&balances, start);

        let paying = balances[payer as usize];
        let paid = balances[payee as usize];
        let amount = rng.below(paying + 1);
        let receipt = format!("{}/receipt/{start}", letter(payer));

        for (owner, balance) in [(payer, paying - amount), (payee, paid + amount)] {
            transaction.put(account(owner), balance.to_string()).await?;
        }
        transaction.put(&receipt, "paid").await?;

        self.begin(&receipt, payer, payee, amount);
        let outcome = application.commit(transaction).await;
        self.model.lock().end(&receipt, outcome);
        Ok(())
    }

    fn begin(&self, receipt: &str, from: u64, to: u64, amount: u64) {
        let transfer = Transfer {
            from: from as usize,
            to: to as usize,
            amount: amount as i64,
        };

        self.model.lock().begin(receipt, transfer);
    }

    /// Checks the total, and that the latest acknowledged receipt is visible.
    pub(crate) async fn audit(&self, client: &Client) {
        let model = self.model.lock().clone();
        let (ts, _guard) = client.cluster.pd.begin().await;
        self.check_sum(client, ts).await;

        // After its letter and a slash, a receipt sorts by its start timestamp.
        let last = model
            .outcomes()
            .filter(|(_, outcome)| *outcome == Outcome::Committed)
            .max_by_key(|(receipt, _)| &receipt[2..]);
        if let Some((receipt, _)) = last {
            let found = client.get(receipt.as_bytes(), ts).await;
            assert!(found.is_some(), "a read at {ts} does not see {receipt}");
        }
        client.cluster.count("sum checked");
    }

    /// Compares stale reads of the accounts with the leaders' reads.
    pub(crate) async fn audit_replicas(&self, client: &Client) {
        let any = || account(client.cluster.rng.below(ACCOUNTS));
        client.check_stale_reads(any).await;
    }

    /// Returns the balances at `ts`, after it has checked their total.
    async fn check_sum(&self, client: &Client, ts: TimeStamp) -> Vec<u64> {
        let mut balances = Vec::new();
        for owner in 0..ACCOUNTS {
            balances.push(number(client.get(&account(owner), ts).await));
        }

        assert_total(&balances, ts);
        balances
    }

    /// Checks that every acknowledged transfer is present and every failed one is absent, and that
    /// the receipts explain the balances.
    pub(crate) async fn check(&self, client: &Client) {
        let (ts, _guard) = client.cluster.pd.begin().await;
        let balances = self.check_sum(client, ts).await;
        let balances = Vec::from_iter(balances.into_iter().map(u64::cast_signed));

        let model = self.model.lock().clone();
        let mut receipts = BTreeSet::new();
        for (receipt, _) in model.outcomes() {
            if client.get(receipt.as_bytes(), ts).await.is_some() {
                receipts.insert(receipt.to_owned());
            }
        }

        model.check(&balances, &receipts).unwrap();
    }
}
