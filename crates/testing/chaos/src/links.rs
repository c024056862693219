//! The network links between servers. Every connection to a server passes through a proxy that
//! identifies the caller. The proxy can block traffic in one or both directions, delay it,
//! duplicate it, or close connections and drop the data in flight.
//!
//! Blocked data is delivered later, as it is when a network partition heals. After a closed
//! connection the caller does not know whether its last request was executed, and retries it.

use std::collections::BTreeMap;
use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use test_cluster::free_address;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout_at};

use crate::callers::Callers;
use crate::twin::Twin;

/// Size of one read, in bytes.
const CHUNK: usize = 64 << 10;
/// Maximum number of chunks in flight per connection.
const IN_FLIGHT_MAX: usize = 64;

/// The faults on the link from one server to another.
#[derive(Clone, Copy, Default)]
struct Link {
    partitioned: bool,
    delay: Duration,
    /// If set, each new connection gets a twin with this lag.
    repeat: Option<Duration>,
    /// How often the connections of this link were closed.
    broken: u64,
}

#[derive(Default)]
struct State {
    links: BTreeMap<(usize, usize), Link>,
}

impl State {
    fn link(&self, from: Option<usize>, to: Option<usize>) -> Link {
        // The links of clients never have faults.
        let known = from.zip(to).and_then(|link| self.links.get(&link));
        known.copied().unwrap_or_default()
    }
}

/// The state of the directed links between all servers.
#[derive(Clone)]
pub(crate) struct Links {
    state: watch::Sender<State>,
    callers: Arc<Callers>,
}

impl Links {
    pub(crate) fn new() -> Links {
        Links {
            state: watch::Sender::new(State::default()),
            callers: Arc::default(),
        }
    }

    /// Starts a proxy for `address`, where server `to` listens or will listen. Returns the address
    /// of the proxy.
    pub(crate) async fn proxy(&self, to: usize, address: SocketAddr) -> anyhow::Result<SocketAddr> {
        let proxy = free_address();
        let listener = TcpListener::bind(proxy).await;
        let listener = listener.with_context(|| format!("listen on {proxy}"))?;
        let links = self.clone();
        tokio::spawn(async move {
            while let Ok((caller, socket)) = listener.accept().await {
                tokio::spawn(links.clone().connect(caller, (socket, proxy), to, address));
            }
        });
        Ok(proxy)
    }

    /// Records the current process id of a server.
    pub(crate) fn started(&self, server: usize, pid: u32) {
        self.callers.started(server, pid);
    }

    fn change(&self, from: usize, to: usize, change: impl Fn(&mut Link)) {
        self.state
            .send_modify(|state| change(state.links.entry((from, to)).or_default()));
    }

    pub(crate) fn partition(&self, from: usize, to: usize) {
        self.change(from, to, |link| link.partitioned = true);
    }

    pub(crate) fn delay(&self, from: usize, to: usize, delay: Duration) {
        self.change(from, to, |link| link.delay = delay);
    }

    pub(crate) fn break_connections(&self, from: usize, to: usize) {
        self.change(from, to, |link| link.broken += 1);
    }

    /// Duplicates all traffic after `lag`. Closes existing connections, because a connection can
    /// only be replayed from its first byte.
    pub(crate) fn repeat(&self, from: usize, to: usize, lag: Duration) {
        self.change(from, to, |link| link.repeat = Some(lag));
        self.break_connections(from, to);
    }

    /// Removes the partition, the delay and the duplication from a link.
    pub(crate) fn heal(&self, from: usize, to: usize) {
        self.change(from, to, |link| {
            (link.partitioned, link.delay, link.repeat) = (false, Duration::ZERO, None)
        });
    }

    async fn connect(
        self,
        caller: TcpStream,
        (socket, proxy): (SocketAddr, SocketAddr),
        to: usize,
        address: SocketAddr,
    ) {
        let Ok(server) = TcpStream::connect(address).await else {
            return;
        };
        let from = self.callers.owner(socket, proxy).await;
        // Disable Nagle's algorithm, which would delay small requests.
        if caller.set_nodelay(true).is_err() || server.set_nodelay(true).is_err() {
            return;
        }
        let mut state = self.state.subscribe();
        let before = state.borrow().link(from, Some(to)).broken;
        let broken = state.wait_for(|state| state.link(from, Some(to)).broken != before);
        let (from_caller, to_caller) = caller.into_split();
        let (from_server, to_server) = server.into_split();
        let twin = self.twin(from, to, address);
        let there = self.forward(from_caller, to_server, (from, Some(to)), twin);
        let back = self.forward(from_server, to_caller, (Some(to), from), None);
        tokio::select! {
            _ = broken => {}
            _ = async { tokio::join!(there, back) } => {}
        }
    }

    /// Starts the twin of a new connection if its link duplicates traffic. It ends when the link
    /// heals.
    fn twin(&self, from: Option<usize>, to: usize, address: SocketAddr) -> Option<Twin> {
        let mut state = self.state.subscribe();
        let lag = state.borrow().link(from, Some(to)).repeat?;
        let healed = async move {
            let is_over = |state: &State| state.link(from, Some(to)).repeat.is_none();
            let _ = state.wait_for(is_over).await;
        };
        Some(Twin::start(address, lag, healed))
    }

    /// Forwards bytes in one direction until either end is closed.
    async fn forward(
        &self,
        mut source: OwnedReadHalf,
        mut sink: OwnedWriteHalf,
        (from, to): (Option<usize>, Option<usize>),
        twin: Option<Twin>,
    ) {
        let (queue, mut queued) = mpsc::channel(IN_FLIGHT_MAX);
        let state = self.state.subscribe();
        let read = async move {
            let mut buffer = vec![0; CHUNK];
            while let Ok(count @ 1..) = source.read(&mut buffer).await {
                let due = Instant::now() + state.borrow().link(from, to).delay;
                if queue.send((due, buffer[..count].to_vec())).await.is_err() {
                    return;
                }
                if let Some(twin) = &twin {
                    twin.repeat(&buffer[..count]);
                }
            }
            // Queued chunks are still delivered: this half ends when the write half does.
            drop((queue, twin));
            pending::<()>().await;
        };
        let mut state = self.state.subscribe();
        let write = async move {
            while let Some((due, bytes)) = queued.recv().await {
                if due > Instant::now() {
                    let _ = timeout_at(due, pending::<()>()).await;
                }
                let open = state.wait_for(|state| !state.link(from, to).partitioned);
                let open = open.await.is_ok();
                if !open || sink.write_all(&bytes).await.is_err() {
                    return;
                }
            }
            // The peer may be gone already.
            let _ = sink.shutdown().await;
        };
        tokio::select! {
            () = read => {}
            () = write => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOON: Duration = Duration::from_millis(200);

    /// Starts an echo server.
    async fn echo() -> SocketAddr {
        let listener = TcpListener::bind(free_address()).await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                tokio::spawn(async move {
                    let (mut source, mut sink) = stream.split();
                    tokio::io::copy(&mut source, &mut sink).await
                });
            }
        });
        address
    }

    async fn exchange(stream: &mut TcpStream, byte: u8) -> std::io::Result<u8> {
        stream.write_u8(byte).await?;
        stream.read_u8().await
    }

    #[tokio::test]
    async fn link_faults_affect_servers_but_not_clients() {
        let links = Links::new();
        let proxy = links.proxy(2, echo().await).await.unwrap();
        let mut client = TcpStream::connect(proxy).await.unwrap();
        assert_eq!(exchange(&mut client, 1).await.unwrap(), 1);
        // From now on this process counts as server 1.
        links.started(1, std::process::id());
        let mut server = TcpStream::connect(proxy).await.unwrap();
        assert_eq!(exchange(&mut server, 2).await.unwrap(), 2);

        for (from, to) in [(1, 2), (2, 1)] {
            links.partition(from, to);
            server.write_u8(3).await.unwrap();
            let held = tokio::time::timeout(SOON, server.read_u8()).await;
            assert!(held.is_err(), "{from} to {to}");
            assert_eq!(exchange(&mut client, 4).await.unwrap(), 4);
            links.heal(from, to);
            assert_eq!(server.read_u8().await.unwrap(), 3);
        }
        links.delay(1, 2, SOON);
        let began = Instant::now();
        assert_eq!(exchange(&mut server, 5).await.unwrap(), 5);
        assert!(began.elapsed() >= SOON);
        links.heal(1, 2);

        links.break_connections(1, 2);
        assert!(exchange(&mut server, 6).await.is_err());
        assert_eq!(exchange(&mut client, 7).await.unwrap(), 7);
        let mut again = TcpStream::connect(proxy).await.unwrap();
        assert_eq!(exchange(&mut again, 8).await.unwrap(), 8);
    }

    #[tokio::test]
    async fn link_duplicates_traffic_until_it_is_healed() {
        let listener = TcpListener::bind(free_address()).await.unwrap();
        let links = Links::new();
        let proxy = links
            .proxy(2, listener.local_addr().unwrap())
            .await
            .unwrap();
        links.started(1, std::process::id());
        links.repeat(1, 2, SOON);
        let began = Instant::now();
        let mut caller = TcpStream::connect(proxy).await.unwrap();
        caller.write_u8(1).await.unwrap();
        let (mut first, _) = listener.accept().await.unwrap();
        assert_eq!(first.read_u8().await.unwrap(), 1);
        let (mut twin, _) = listener.accept().await.unwrap();
        assert_eq!(twin.read_u8().await.unwrap(), 1);
        assert!(began.elapsed() >= SOON);

        links.heal(1, 2);
        assert!(twin.read_u8().await.is_err());
        caller.write_u8(2).await.unwrap();
        assert_eq!(first.read_u8().await.unwrap(), 2);
    }

    #[tokio::test]
    async fn shutdown_is_forwarded_to_the_other_side() {
        let links = Links::new();
        let proxy = links.proxy(2, echo().await).await.unwrap();
        let mut client = TcpStream::connect(proxy).await.unwrap();
        client.write_all(b"all of it").await.unwrap();
        client.shutdown().await.unwrap();
        let mut received = Vec::new();
        client.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, b"all of it");
    }
}
