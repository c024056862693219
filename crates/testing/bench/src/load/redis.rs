//! Redis without pipelining: one connection per request in flight.
//!
//! One thread with an event loop drives all connections, as in Redis' own benchmark. Request and
//! response lengths are known in advance, so parsing is minimal.

use std::net::SocketAddr;
use std::time::Instant;

use anyhow::{Context, bail, ensure};
use tokio::net::TcpStream;

use crate::random::Random;
use crate::sample::Sample;
use crate::target::{self, KEYS, VALUE_BYTES};
use crate::window::{Timing, Worker, measure};

/// Returns the length of the response to a GET.
fn response_bytes() -> usize {
    format!("${VALUE_BYTES}\r\n").len() + VALUE_BYTES + "\r\n".len()
}

/// Encodes a command in the Redis protocol.
pub(crate) fn encode(request: &mut Vec<u8>, words: &[&[u8]]) {
    request.extend_from_slice(format!("*{}\r\n", words.len()).as_bytes());
    for word in words {
        request.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        request.extend_from_slice(word);
        request.extend_from_slice(b"\r\n");
    }
}

/// Keeps `in_flight` GETs going, each on a connection of its own.
pub(crate) fn redis(
    address: SocketAddr,
    in_flight: usize,
    timing: Timing,
    server: u32,
) -> anyhow::Result<Sample> {
    let events = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()
        .context("failed to create the event loop")?;
    measure(timing, Some(server), move |workers| {
        let all: Vec<Worker> = (0..in_flight).map(|_| workers.worker()).collect();
        std::thread::Builder::new()
            .name("bench-redis".to_owned())
            .spawn(move || {
                let connections = all.into_iter().enumerate().map(|(number, worker)| {
                    events.spawn(connection(address, number as u64 + 1, worker))
                });
                let connections: Vec<_> = connections.collect();
                events.block_on(futures::future::join_all(connections));
            })?;
        Ok(())
    })
}

async fn connection(address: SocketAddr, seed: u64, mut worker: Worker) {
    let outcome = talk(address, seed, &mut worker).await;
    if let Err(error) = outcome {
        worker.done(Instant::now(), Err(error));
    }
}

async fn talk(address: SocketAddr, seed: u64, worker: &mut Worker) -> anyhow::Result<()> {
    let stream = TcpStream::connect(address).await.context("connect")?;
    stream.set_nodelay(true)?;
    let mut random = Random::new(seed);
    let mut request = Vec::new();
    let mut response = vec![0; response_bytes()];
    while worker.goes_on() {
        let key = target::key(b'r', random.below(KEYS));
        request.clear();
        encode(&mut request, &[b"GET", &key]);

        let started = Instant::now();
        write_all(&stream, &request).await?;
        read_exact(&stream, &mut response, b'$').await?;
        worker.done(started, Ok(1));
    }
    Ok(())
}

async fn write_all(stream: &TcpStream, mut bytes: &[u8]) -> anyhow::Result<()> {
    while !bytes.is_empty() {
        match stream.try_write(bytes) {
            Ok(written) => bytes = &bytes[written..],
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                stream.writable().await?;
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Sends a request and checks that the response is the expected one.
pub(crate) async fn exchange(
    stream: &TcpStream,
    request: &[u8],
    expected: &[u8],
) -> anyhow::Result<()> {
    write_all(stream, request).await?;
    let mut response = vec![0; expected.len()];
    let sign = expected.first().copied().unwrap_or_default();
    read_exact(stream, &mut response, sign).await?;
    ensure!(response == expected, "unexpected response from Redis");
    Ok(())
}

/// Reads a response of exactly the buffer's length that begins with `sign`, or fails.
async fn read_exact(stream: &TcpStream, response: &mut [u8], sign: u8) -> anyhow::Result<()> {
    let mut filled = 0;
    while filled < response.len() {
        stream.readable().await?;
        match stream.try_read(&mut response[filled..]) {
            Ok(0) => bail!("the server closed the connection"),
            Ok(read) => filled += read,
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => continue,
            Err(error) => return Err(error.into()),
        }
        let seen = &response[..filled];
        ensure!(
            seen.first() == Some(&sign) && !seen.starts_with(b"$-1"),
            "Redis returned {:?}",
            String::from_utf8_lossy(seen)
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_written_as_redis_reads_them() {
        let mut request = Vec::new();
        encode(&mut request, &[b"GET", b"k1"]);
        assert_eq!(request, b"*2\r\n$3\r\nGET\r\n$2\r\nk1\r\n");
        assert_eq!(response_bytes(), 6 + 100 + 2);
    }
}
