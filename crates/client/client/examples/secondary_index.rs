//! Users by name, with an index by city. One transaction changes both, so they always agree.
//!
//! `cargo xtask example secondary_index [PD_ADDRESS]`

#![allow(clippy::print_stdout, reason = "the example prints its result")]

use client::{Client, Result, Scan};
use futures::TryStreamExt as _;

/// The zero byte ends the city, so that the entries of "York" are not among those of "Yorkton".
fn index_prefix(city: &[u8]) -> Vec<u8> {
    [b"city/", city, b"\0"].concat()
}

fn index_key(city: &[u8], name: &str) -> Vec<u8> {
    [&index_prefix(city), name.as_bytes()].concat()
}

async fn set_city(client: &Client, name: &str, city: &str) -> Result<()> {
    let user_key = format!("user/{name}");

    client
        .transact(async |txn| {
            if let Some(old_city) = txn.get(&user_key).await? {
                txn.delete(index_key(&old_city, name)).await?;
            }

            txn.put(&user_key, city).await?;
            txn.put(index_key(city.as_bytes(), name), "").await
        })
        .await
}

async fn users_in(client: &Client, city: &str) -> Result<Vec<String>> {
    let prefix = index_prefix(city.as_bytes());
    let name_in = |key: &[u8]| String::from_utf8_lossy(&key[prefix.len()..]).into_owned();

    let snapshot = client.snapshot().await?;
    let entries = snapshot.scan(Scan::prefix(&prefix).keys_only());
    entries.map_ok(|(key, _)| name_in(&key)).try_collect().await
}

pub(crate) async fn run(client: &Client) -> Result<()> {
    set_city(client, "ada", "York").await?;
    set_city(client, "bob", "York").await?;
    set_city(client, "cleo", "York").await?;
    set_city(client, "bob", "Yorkton").await?;

    let in_york = users_in(client, "York").await?;
    println!("in York: {in_york:?}");

    assert_eq!(in_york, ["ada", "cleo"]);
    assert_eq!(users_in(client, "Yorkton").await?, ["bob"]);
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
