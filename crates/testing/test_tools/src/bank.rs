//! The model of the bank workload: clients transfer money between accounts, and each transfer
//! writes a receipt in the same transaction. So the receipts must explain the balances exactly.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{bail, ensure};

use crate::Outcome;

/// A transfer of money from one account to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transfer {
    /// The account that pays.
    pub from: usize,
    /// The account that is paid.
    pub to: usize,
    /// The amount transferred.
    pub amount: i64,
}

/// The balances at some time, and the transfers that clients have begun since.
#[derive(Clone, Debug)]
pub struct Bank {
    balances: Vec<i64>,
    /// By receipt.
    transfers: BTreeMap<String, (Transfer, Outcome)>,
}

impl Bank {
    /// Creates `accounts` accounts, each with the balance `each`.
    pub fn new(accounts: usize, each: i64) -> Bank {
        Bank {
            balances: vec![each; accounts],
            transfers: BTreeMap::new(),
        }
    }

    /// Records that a transfer with this receipt is about to be committed.
    pub fn begin(&mut self, receipt: &str, transfer: Transfer) {
        self.transfers
            .insert(receipt.to_owned(), (transfer, Outcome::Unknown));
    }

    /// Records what the client has learned of the transfer's commit.
    pub fn end(&mut self, receipt: &str, outcome: Outcome) {
        let (_, recorded) = self.transfers.get_mut(receipt).unwrap();

        *recorded = outcome;
    }

    /// Returns the receipt and the outcome of each transfer, in the order of the receipts.
    pub fn outcomes(&self) -> impl Iterator<Item = (&str, Outcome)> {
        self.transfers
            .iter()
            .map(|(receipt, (_, outcome))| (receipt.as_str(), *outcome))
    }

    /// Checks the balances of one snapshot against the total, which no transfer changes.
    pub fn check_total(&self, balances: &[i64]) -> anyhow::Result<()> {
        let expected: i64 = self.balances.iter().sum();
        let found: i64 = balances.iter().sum();

        ensure!(
            found == expected,
            "money was made or lost: {expected} became {found}, in {balances:?}"
        );
        Ok(())
    }

    /// Checks the balances and the receipts of one snapshot against the recorded transfers.
    pub fn check(&self, balances: &[i64], receipts: &BTreeSet<String>) -> anyhow::Result<()> {
        self.check_total(balances)?;

        let mut expected = self.balances.clone();
        for receipt in receipts {
            let transfer = match self.transfers.get(receipt) {
                None => bail!("receipt {receipt} is of an unknown transfer"),
                Some((_, Outcome::Failed)) => bail!("transfer {receipt} has failed, but exists"),
                Some((transfer, _)) => transfer,
            };

            expected[transfer.from] -= transfer.amount;
            expected[transfer.to] += transfer.amount;
        }

        for (receipt, outcome) in self.outcomes() {
            ensure!(
                outcome != Outcome::Committed || receipts.contains(receipt),
                "transfer {receipt} was acknowledged, and is lost"
            );
        }

        ensure!(
            expected == balances,
            "the receipts explain the balances {expected:?}, but they are {balances:?}"
        );
        Ok(())
    }

    /// Starts anew from checked balances. A transfer that was in doubt must not appear later.
    pub fn settle(&mut self, balances: &[i64]) {
        self.balances = balances.to_vec();
        self.transfers.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bank() -> Bank {
        let mut bank = Bank::new(3, 100);

        for (receipt, from, amount, outcome) in [
            ("committed", 0, 10, Outcome::Committed),
            ("unknown", 1, 5, Outcome::Unknown),
            ("failed", 2, 1, Outcome::Failed),
        ] {
            let to = (from + 1) % 3;
            bank.begin(receipt, Transfer { from, to, amount });
            bank.end(receipt, outcome);
        }
        bank
    }

    fn check(bank: &Bank, balances: [i64; 3], receipts: &[&str]) -> Result<(), String> {
        let receipts = receipts.iter().map(|receipt| (*receipt).to_owned());

        bank.check(&balances, &receipts.collect())
            .map_err(|error| error.to_string())
    }

    #[test]
    fn transfer_in_doubt_may_be_found_until_the_bank_is_settled() {
        let mut bank = bank();
        check(&bank, [90, 110, 100], &["committed"]).unwrap();
        check(&bank, [90, 105, 105], &["committed", "unknown"]).unwrap();

        bank.settle(&[90, 110, 100]);
        check(&bank, [90, 110, 100], &[]).unwrap();
        check(&bank, [90, 105, 105], &["unknown"]).unwrap_err();
    }

    #[test]
    fn inconsistent_balances_and_receipts_are_caught() {
        let cases: [(_, &[&str], _); 5] = [
            ([100, 100, 100], &[], "is lost"),
            ([100, 100, 100], &["committed"], "the receipts explain"),
            ([90, 100, 100], &["committed"], "made or lost"),
            ([90, 110, 100], &["committed", "other"], "unknown transfer"),
            ([91, 110, 99], &["committed", "failed"], "has failed"),
        ];

        for (balances, receipts, reason) in cases {
            let error = check(&bank(), balances, receipts).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
