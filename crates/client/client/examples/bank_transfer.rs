//! Moves money between accounts from many tasks at once. No transfer is lost, and none overdraws.
//!
//! `cargo xtask example bank_transfer [PD_ADDRESS]`

#![allow(clippy::print_stdout, reason = "the example prints its result")]

use client::{Client, Result, Transaction};
use futures::future::try_join_all;

const ALICE: &str = "bank/alice";
const BOB: &str = "bank/bob";

async fn balance(txn: &Transaction, account: &str) -> Result<u64> {
    let value = txn.get(account).await?;
    let bytes = value.and_then(|value| value.try_into().ok());
    Ok(bytes.map_or(0, u64::from_be_bytes))
}

/// Returns whether the payer had enough. After a conflict, the check runs again on new balances.
async fn transfer(client: &Client, payer: &str, payee: &str, amount: u64) -> Result<bool> {
    client
        .transact(async |txn| {
            let Some(remaining) = balance(txn, payer).await?.checked_sub(amount) else {
                return Ok(false);
            };
            txn.put(payer, remaining.to_be_bytes()).await?;

            let raised = balance(txn, payee).await? + amount;
            txn.put(payee, raised.to_be_bytes()).await?;
            Ok(true)
        })
        .await
}

pub(crate) async fn run(client: &Client) -> Result<()> {
    client
        .transact(async |txn| {
            txn.put(ALICE, 100_u64.to_be_bytes()).await?;
            txn.put(BOB, 0_u64.to_be_bytes()).await
        })
        .await?;

    // Alice's money is enough for three of these.
    let transfers = (0..10).map(|_| transfer(client, ALICE, BOB, 30));
    let results = try_join_all(transfers).await?;
    let paid = results.into_iter().filter(|is_paid| *is_paid).count();

    let txn = client.begin().await?;
    let alice = balance(&txn, ALICE).await?;
    let bob = balance(&txn, BOB).await?;

    println!("{paid} transfers are paid: alice has {alice}, bob has {bob}");
    assert_eq!((paid, alice, bob), (3, 10, 90));
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let endpoints = std::env::args().nth(1);
    let client = Client::connect(endpoints.as_deref().unwrap_or("127.0.0.1:2379")).await?;

    let result = run(&client).await;
    client.close().await;
    result
}
