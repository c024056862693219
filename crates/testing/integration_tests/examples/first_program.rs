//! The program of the top-level README, with the PD address taken from `PD_ADDR` or the first
//! argument. A test keeps the two in sync.
//!
//! Warning: with `tikv-client` 0.4, `commit` can report success for a partly committed transaction.
//! `docs/programs/clients.md` has the cause and the workarounds.

#![allow(clippy::print_stdout, reason = "the example prints its result")]
#![allow(
    clippy::result_large_err,
    reason = "the error type belongs to tikv-client"
)]

use tikv_client::TransactionClient;

#[tokio::main]
async fn main() -> Result<(), tikv_client::Error> {
    let client = TransactionClient::new(vec![pd_endpoint()]).await?;

    let mut transfer = client.begin_optimistic().await?;
    transfer.put("alice".to_owned(), "90".to_owned()).await?;
    transfer.put("bob".to_owned(), "110".to_owned()).await?;
    transfer.commit().await?;

    let mut reader = client.begin_optimistic().await?;
    let alice = reader.get("alice".to_owned()).await?;
    reader.rollback().await?;
    println!("alice has {:?}", alice.map(String::from_utf8));
    Ok(())
}

fn pd_endpoint() -> String {
    std::env::args()
        .nth(1)
        .or_else(|| std::env::var("PD_ADDR").ok())
        .unwrap_or_else(|| "127.0.0.1:2379".to_owned())
}
