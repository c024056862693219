//! Clients of the HTTP API that do not read their responses.

use serde_json::json;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{MIB, Outcome, Target, leave_unread};

/// Together they are just below what one transaction may read.
const UNPRINTABLE_VALUES: usize = 15;
/// JSON writes this byte as `\u0001`, which is six times as long.
const UNPRINTABLE_BYTE: u8 = 1;
/// The changes of 1 MiB that a watch catches up on. They fit its buffer.
const MISSED_CHANGES_MAX: usize = 24;

fn key_of(target: &Target, name: &str, number: usize) -> String {
    format!("{}{name}{number:03}", target.text_prefix)
}

async fn put_values(target: &Target, name: &str, count: usize, byte: u8) -> anyhow::Result<()> {
    let value = vec![byte; MIB];

    for number in 0..count {
        let path = format!("/v1/kv/{}", key_of(target, name, number));
        target.http("PUT", &path, &[], &value).await?;
    }
    Ok(())
}

/// Sends a request on each of `count` new connections, and reads from none.
async fn send_without_reading(
    target: &Target,
    method_and_path: &str,
    body: &str,
    count: usize,
) -> anyhow::Result<Outcome> {
    let address = target.api_address()?;
    let request = format!(
        "{method_and_path} HTTP/1.1\r\nHost: {address}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );

    let mut connections = Vec::new();
    for _ in 0..count {
        let mut connection: Box<dyn AsyncWrite + Unpin> = match target.trust() {
            Some(trust) => Box::new(trust.connect(address).await?),
            None => Box::new(TcpStream::connect(address).await?),
        };

        connection.write_all(request.as_bytes()).await?;
        connection.flush().await?;
        connections.push(connection);
    }
    Ok(leave_unread(connections).await)
}

pub(super) async fn put_unprintable_values(target: &Target, name: &str) -> anyhow::Result<()> {
    put_values(target, name, UNPRINTABLE_VALUES, UNPRINTABLE_BYTE).await
}

pub(super) async fn get_without_reading(
    target: &Target,
    name: &str,
    count: usize,
) -> anyhow::Result<Outcome> {
    let get = |number: usize| json!({"get": {"key": key_of(target, name, number)}});
    let gets = Vec::from_iter((0..UNPRINTABLE_VALUES).map(get));

    let body = json!({"success": gets}).to_string();
    send_without_reading(target, "POST /v1/txn", &body, count).await
}

pub(super) async fn watch_without_reading(
    target: &Target,
    name: &str,
    count: usize,
) -> anyhow::Result<Outcome> {
    let before_changes = target.timestamps(1).await?;

    let changes = put_values(target, name, count.min(MISSED_CHANGES_MAX), b'v');
    let outcome = Outcome::of(changes).await?;
    if outcome.is_rejection() {
        return Ok(outcome);
    }

    let prefix = &target.text_prefix;
    let watch = format!("GET /v1/watch?prefix={prefix}{name}&after={before_changes}");
    send_without_reading(target, &watch, "", count).await
}
