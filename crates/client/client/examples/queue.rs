//! A first-in, first-out queue. Each job goes to exactly one of the competing workers.
//!
//! `cargo xtask example queue [PD_ADDRESS]`

#![allow(clippy::print_stdout, reason = "the example prints its result")]

use client::{Client, Result, Scan};
use futures::TryStreamExt as _;
use futures::future::try_join_all;

const JOBS: &str = "queue/job/";

/// A job's key ends with the start timestamp of its transaction. That is unique and increasing, so
/// producers need no shared counter and never conflict.
async fn push(client: &Client, job: &str) -> Result<()> {
    client
        .transact(async |txn| {
            let position = txn.start_timestamp().into_inner();
            txn.put(format!("{JOBS}{position:020}"), job).await
        })
        .await
}

/// Two workers that take the same job conflict. One of them then takes the next job.
async fn pop(client: &Client) -> Result<Option<String>> {
    client
        .transact(async |txn| {
            let oldest = txn.scan(Scan::prefix(JOBS).limit(1)).try_next().await?;
            let Some((key, job)) = oldest else {
                return Ok(None);
            };

            txn.delete(key).await?;
            Ok(Some(String::from_utf8_lossy(&job).into_owned()))
        })
        .await
}

async fn work(client: &Client) -> Result<Vec<String>> {
    let mut done = Vec::new();
    while let Some(job) = pop(client).await? {
        done.push(job);
    }
    Ok(done)
}

pub(crate) async fn run(client: &Client) -> Result<()> {
    let jobs: Vec<String> = (1..=9).map(|number| format!("job {number}")).collect();
    for job in &jobs {
        push(client, job).await?;
    }

    let by_worker = try_join_all((0..3).map(|_| work(client))).await?;
    println!("the workers have done {by_worker:?}");
    assert!(by_worker.iter().all(|done| done.is_sorted()));

    let mut all_done = by_worker.concat();
    all_done.sort();
    assert_eq!(all_done, jobs);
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
