//! The pessimistic transaction of `docs/programs/clients.md`, with the PD address taken from
//! `PD_ADDR` or the first argument. A test keeps the two in sync.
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

    let mut counter = client.begin_pessimistic().await?;
    let before = counter.get_for_update("visits".to_owned()).await?;
    let visits = before.map_or(0, |bytes| {
        String::from_utf8_lossy(&bytes).parse().unwrap_or(0)
    });
    counter
        .put("visits".to_owned(), (visits + 1).to_string())
        .await?;
    counter.commit().await?;
    println!("visit number {}", visits + 1);
    Ok(())
}

fn pd_endpoint() -> String {
    std::env::args()
        .nth(1)
        .or_else(|| std::env::var("PD_ADDR").ok())
        .unwrap_or_else(|| "127.0.0.1:2379".to_owned())
}
