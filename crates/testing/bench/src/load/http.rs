//! HTTP/1.1 without pipelining: one connection for each request in flight.
//!
//! The requests are built in advance, and of a response only its status and its length are parsed.
//! So the load generator takes little of the CPU that it shares with the servers.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use futures::future::try_join_all;
use memchr::memmem;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};

use crate::lab::Load;
use crate::random::Random;
use crate::window::{Worker, measure};

/// Larger than any response of a load.
const RESPONSE_BYTES_MAX: usize = 16 << 10;
const HEAD_END: &[u8] = b"\r\n\r\n";
/// Without its first letter and that of `Length`, whose case differs between servers.
const LENGTH_HEADER_END: &[u8] = b"ength: ";

/// The connections that fill a cluster.
const FILLING_CONNECTIONS: usize = 64;

pub(crate) fn request(method: &str, path: &str, body: &[u8]) -> Vec<u8> {
    let length = body.len();
    let head =
        format!("{method} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {length}\r\n\r\n");

    [head.as_bytes(), body].concat()
}

struct Connection {
    stream: TcpStream,
    buffer: Vec<u8>,
}

impl Connection {
    /// Connections with consecutive numbers go to the servers in turn.
    async fn open(servers: &[SocketAddr], number: usize) -> anyhow::Result<Connection> {
        let stream = TcpStream::connect(servers[number % servers.len()]).await?;
        stream.set_nodelay(true)?;

        Ok(Connection {
            stream,
            buffer: vec![0; RESPONSE_BYTES_MAX],
        })
    }

    /// Fails unless the response has the status 200.
    async fn exchange(&mut self, request: &[u8]) -> anyhow::Result<()> {
        self.stream.write_all(request).await?;

        let mut received = 0;
        while response_length(&self.buffer[..received])?.is_none_or(|length| received < length) {
            let added = self.stream.read(&mut self.buffer[received..]).await?;
            ensure!(added > 0, "the connection has ended");
            received += added;
        }

        let response = &self.buffer[..received];
        ensure!(
            response.starts_with(b"HTTP/1.1 200"),
            "{}",
            response.escape_ascii()
        );
        Ok(())
    }
}

/// Returns the length of a whole response, once its head has arrived.
fn response_length(received: &[u8]) -> anyhow::Result<Option<usize>> {
    let Some(head_length) = memmem::find(received, HEAD_END) else {
        return Ok(None);
    };

    let header_at = memmem::find(received, LENGTH_HEADER_END).context("no Content-Length")?;
    let value = &received[header_at + LENGTH_HEADER_END.len()..];
    let digits = &value[..memchr::memchr(b'\r', value).context("a header has no end")?];

    let body_length: usize = str::from_utf8(digits)?.parse()?;
    Ok(Some(head_length + HEAD_END.len() + body_length))
}

/// Sends `requests` one after the other, with a pause between them.
pub(crate) async fn send_paced(
    server: SocketAddr,
    requests: impl Iterator<Item = Vec<u8>>,
    pause: Duration,
) -> anyhow::Result<()> {
    let mut connection = Connection::open(&[server], 0).await?;

    for request in requests {
        connection.exchange(&request).await?;
        tokio::time::sleep(pause).await;
    }
    Ok(())
}

/// The client of some servers.
pub(crate) struct Client {
    /// It has a thread. The lab's has none, so it would not drive the sockets during a measurement.
    pub(crate) event_loop: Runtime,
    pub(crate) servers: Vec<SocketAddr>,
    /// The process whose CPU time the samples have.
    server_pid: Option<u32>,
}

impl Client {
    pub(crate) fn new(servers: Vec<SocketAddr>, server_pid: Option<u32>) -> anyhow::Result<Client> {
        let event_loop = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("bench-http")
            .enable_all()
            .build()?;

        Ok(Client {
            event_loop,
            servers,
            server_pid,
        })
    }

    /// Sends each of `requests` once.
    pub(crate) fn send_each(&self, requests: &[Vec<u8>]) -> anyhow::Result<()> {
        let send_share = async |number| {
            let mut connection = Connection::open(&self.servers, number).await?;

            for request in requests.iter().skip(number).step_by(FILLING_CONNECTIONS) {
                connection.exchange(request).await?;
            }
            anyhow::Ok(())
        };

        let shares = (0..FILLING_CONNECTIONS).map(send_share);
        self.event_loop.block_on(try_join_all(shares)).map(drop)
    }

    /// Returns the load that keeps `in_flight` random ones of `requests` running.
    pub(crate) fn load(&self, name: &str, requests: Vec<Vec<u8>>, in_flight: usize) -> Load<'_> {
        let requests = Arc::new(requests);

        Load::new(name.to_owned(), move |timing| {
            measure(timing, self.server_pid, |workers| {
                (0..in_flight)
                    .try_for_each(|number| self.spawn(number, workers.worker(), requests.clone()))
            })
        })
    }

    fn spawn(
        &self,
        number: usize,
        mut worker: Worker,
        requests: Arc<Vec<Vec<u8>>>,
    ) -> anyhow::Result<()> {
        let connecting = Connection::open(&self.servers, number);
        let mut connection = self.event_loop.block_on(connecting)?;
        let mut random = Random::fresh();

        self.event_loop.spawn(async move {
            while worker.goes_on() {
                let request = &requests[random.below(requests.len() as u64) as usize];
                let started = Instant::now();

                let outcome = connection.exchange(request).await;
                let has_failed = outcome.is_err();
                worker.done(started, outcome.map(|()| 1));

                if has_failed {
                    return;
                }
            }
        });
        Ok(())
    }
}
