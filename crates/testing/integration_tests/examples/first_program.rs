//! The program of the top-level README, with the PD address taken from `PD_ADDR` or the first
//! argument. A test keeps the two in sync.

#![allow(clippy::print_stdout, reason = "the example prints its result")]

use client::Client;

#[tokio::main]
async fn main() -> client::Result<()> {
    let client = Client::connect(&pd_endpoint()).await?;

    client
        .transact(async |txn| {
            txn.put("alice", "90").await?;
            txn.put("bob", "110").await
        })
        .await?;

    if let Some(balance) = client.get("alice").await? {
        println!("alice has {}", String::from_utf8_lossy(&balance));
    }

    client.close().await;
    Ok(())
}

fn pd_endpoint() -> String {
    std::env::args()
        .nth(1)
        .or_else(|| std::env::var("PD_ADDR").ok())
        .unwrap_or_else(|| "127.0.0.1:2379".to_owned())
}
