//! Transfers money between accounts until it is killed, with every commit protocol of `client`. It
//! shares the accounts with `go/bank`; see `tests/it/shared_bank.rs`.

#![allow(clippy::print_stdout, reason = "the test counts the lines")]

use std::time::Duration;

use client::{Client, Config, Error, Transaction, TransactionOptions};
use futures::future::try_join_all;

const ACCOUNTS: usize = 8;
const TASKS: usize = 4;

/// The program ends by itself if its test is gone.
const LIFETIME: Duration = Duration::from_secs(120);

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let config = Config::new(&std::env::var("PD_ADDR")?).lock_ttl(Duration::from_millis(500));
    let client = Client::connect_with(config).await?;

    let tasks = try_join_all((0..TASKS).map(|task| work(&client, task)));
    tokio::time::timeout(LIFETIME, tasks).await??;
    Ok(())
}

async fn work(client: &Client, task: usize) -> anyhow::Result<()> {
    let modes = [
        TransactionOptions::optimistic(),
        TransactionOptions::optimistic().without_async_commit(),
        TransactionOptions::pessimistic(),
        TransactionOptions::pessimistic().without_async_commit(),
    ];

    for round in 0.. {
        let payer = (task + round) % ACCOUNTS;
        let payee = (payer + 1 + round % (ACCOUNTS - 1)) % ACCOUNTS;

        let transfer = async |txn: &mut Transaction| {
            add(txn, payer, -1).await?;
            add(txn, payee, 1).await
        };
        match client.transact_with(modes[task], transfer).await {
            Ok(()) => println!("committed"),
            Err(error @ (Error::Invalid(_) | Error::Rejected(_))) => return Err(error.into()),
            Err(error) => println!("failed: {error}"),
        }
    }
    Ok(())
}

async fn add(txn: &mut Transaction, account: usize, amount: i64) -> client::Result<()> {
    let key = format!("account/{account}");

    let value = txn.get_for_update(&key).await?.unwrap_or_default();
    let balance = String::from_utf8_lossy(&value).parse::<i64>();
    let balance = balance.map_err(|error| Error::Invalid(format!("{key}: {error}")))?;

    txn.put(key, (balance + amount).to_string()).await
}
