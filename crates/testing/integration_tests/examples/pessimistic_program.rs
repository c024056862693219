//! The pessimistic transaction of `docs/programs/rust-client.md`, with the PD address taken from
//! `PD_ADDR` or the first argument. A test keeps the two in sync.

#![allow(clippy::print_stdout, reason = "the example prints its result")]

use client::{Client, TransactionOptions};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::connect(&pd_endpoint()).await?;

    let mut txn = client.begin_with(TransactionOptions::pessimistic()).await?;
    let visits: u64 = match txn.get_for_update("visits").await? {
        Some(text) => String::from_utf8(text)?.parse()?,
        None => 0,
    };
    txn.put("visits", (visits + 1).to_string()).await?;
    txn.commit().await?;

    println!("visit number {}", visits + 1);
    client.close().await;
    Ok(())
}

fn pd_endpoint() -> String {
    std::env::args()
        .nth(1)
        .or_else(|| std::env::var("PD_ADDR").ok())
        .unwrap_or_else(|| "127.0.0.1:2379".to_owned())
}
