//! Snapshot transfers that resume after a broken connection.

use std::io::{Cursor, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::channel::mpsc;
use futures::executor::block_on;
use futures::{FutureExt as _, StreamExt as _};
use grpcio::{ClientStreamingSink, RequestStream, RpcContext, RpcStatus, RpcStatusCode};
use kvproto::raft_serverpb::{Done, SnapshotChunk};
use kvproto::tikvpb::{Tikv, create_tikv};
use raft_transport::SnapshotEnd;
use runtime::Runtime;
use test_tools::tier::time_limit;

use crate::sender::{Cluster, TIMEOUT, serve, snapshot};

const MIB: usize = 1 << 20;
/// The bytes that a store may have received, but not written, when its connection is broken.
const UNWRITTEN_BYTES_MAX: u64 = 8 << 20;

fn content(bytes: usize) -> Vec<u8> {
    // No two chunks are alike.
    (0..bytes)
        .map(|at| (at ^ (at >> 8) ^ (at >> 16)) as u8)
        .collect()
}

/// Returns the length of all files below a directory.
pub(crate) fn bytes_below(directory: &Path) -> u64 {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let bytes_of = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => bytes_below(&entry.path()),
        metadata => metadata.map_or(0, |metadata| metadata.len()),
    };

    entries.map(bytes_of).sum()
}

/// A TCP proxy in front of a store that breaks a connection after a number of bytes.
struct Proxy {
    addr: SocketAddr,
    /// Bytes forwarded to the store.
    passed: AtomicU64,
    /// Only the next connection that forwards this many bytes is broken.
    break_at: AtomicU64,
    /// The directory into which the store receives snapshots.
    data_dir: PathBuf,
    runtime: Runtime,
}

impl Proxy {
    fn start(to: SocketAddr, data_dir: PathBuf) -> Arc<Proxy> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let runtime = Runtime::system("proxy", 1).unwrap();
        let proxy = Arc::new(Proxy {
            addr: listener.local_addr().unwrap(),
            passed: AtomicU64::new(0),
            break_at: AtomicU64::new(u64::MAX),
            data_dir,
            runtime: runtime.clone(),
        });
        let serving = proxy.clone();
        drop(runtime.spawner.spawn_dedicated("proxy", async move {
            for client in listener.incoming().map_while(Result::ok) {
                // The proxy stops when the store has stopped.
                let Ok(store) = TcpStream::connect(to) else {
                    break;
                };
                serving.join(client, store);
            }
        }));
        proxy
    }

    /// Forwards both directions, on one thread each.
    fn join(self: &Arc<Self>, client: TcpStream, store: TcpStream) {
        let directions = [
            (
                client.try_clone().unwrap(),
                store.try_clone().unwrap(),
                true,
            ),
            (store, client, false),
        ];
        for (from, to, counts) in directions {
            let proxy = self.clone();
            let passing = async move {
                if let Some(forwarded) = proxy.pass(&from, &to, counts) {
                    proxy.until_written(forwarded).await;
                }
                for end in [from, to] {
                    // The other thread may have shut it down already.
                    let _ = end.shutdown(Shutdown::Both);
                }
            };
            let spawner = &self.runtime.spawner;
            drop(spawner.spawn_dedicated("proxy", passing));
        }
    }

    /// Waits until the store has written most of what was forwarded. gRPC enlarges its window for a
    /// store that is slow to read, and drops what it has buffered when the connection breaks.
    async fn until_written(&self, forwarded: u64) {
        let Runtime { clock, timer, .. } = &self.runtime;
        let deadline = clock.now() + time_limit(TIMEOUT);

        let lags = || bytes_below(&self.data_dir) + UNWRITTEN_BYTES_MAX < forwarded;
        while lags() && clock.now() < deadline {
            timer.sleep(Duration::from_millis(10)).await;
        }
    }

    /// Forwards one direction. Returns the bytes so far if the connection is to be broken.
    fn pass(&self, mut from: &TcpStream, mut to: &TcpStream, counts: bool) -> Option<u64> {
        let mut buffer = vec![0; 64 << 10];
        let mut brought = 0;
        while let Ok(read @ 1..) = from.read(&mut buffer) {
            if to.write_all(&buffer[..read]).is_err() {
                return None;
            }
            if counts {
                brought += read as u64;
                self.passed.fetch_add(read as u64, Ordering::SeqCst);
                if brought >= self.break_at.load(Ordering::SeqCst) {
                    self.break_at.store(u64::MAX, Ordering::SeqCst);
                    return Some(brought);
                }
            }
        }
        None
    }

    /// Stops the proxy's threads; the store behind it must have stopped.
    fn stop(&self) {
        drop(TcpStream::connect(self.addr));
        self.runtime.shutdown();
    }
}

#[test]
fn snapshot_resumes_after_a_broken_connection() {
    const SIZE: usize = 64 * MIB;
    const BREAK_AT: usize = 48 * MIB;
    /// Bytes that gRPC may have buffered without delivering them.
    const BUFFERED_MAX: usize = 24 * MIB;
    let cluster = Cluster::new();
    let mut from = cluster.start_store(1);
    let mut to = cluster.start_store(2);
    let proxy = Proxy::start(to.addr, to.dir.path().to_owned());
    cluster.register(to.store_id, proxy.addr);

    let content = content(SIZE);
    let message = snapshot(to.store_id, &content);
    proxy.break_at.store(BREAK_AT as u64, Ordering::SeqCst);

    let files = Cursor::new(content.clone());
    from.client.send_resumable_snapshot(message.clone(), files);
    assert_eq!(block_on(from.ended.next()), Some(SnapshotEnd::Arrived));
    assert!(block_on(to.snapshots.next()) == Some(content.clone()));
    let broken = proxy.break_at.load(Ordering::SeqCst) == u64::MAX;
    assert!(broken, "it went over one connection");
    let passed = proxy.passed.load(Ordering::SeqCst) as usize;
    assert!((SIZE..SIZE + BUFFERED_MAX).contains(&passed), "{passed}");

    // A source that is not seekable is not resent.
    proxy.break_at.store(BREAK_AT as u64, Ordering::SeqCst);
    from.client.send_snapshot(message, Cursor::new(content));
    assert_eq!(block_on(from.ended.next()), Some(SnapshotEnd::Failed));
    assert!(from.ended.try_recv().is_err() && to.snapshots.try_recv().is_err());
    drop((from, to));
    proxy.stop();
}

/// A store without support for resuming, whose first connection breaks. It reports the bytes
/// received on each stream.
#[derive(Clone)]
struct Plain {
    size: usize,
    is_broken: Arc<AtomicBool>,
    streams: mpsc::UnboundedSender<Vec<u8>>,
}

impl Tikv for Plain {
    fn snapshot(
        &mut self,
        ctx: RpcContext<'_>,
        mut chunks: RequestStream<SnapshotChunk>,
        sink: ClientStreamingSink<Done>,
    ) {
        let Plain { size, streams, .. } = self.clone();
        let is_first = !self.is_broken.swap(true, Ordering::SeqCst);
        let serving = async move {
            let mut brought = Vec::new();
            while let Some(Ok(chunk)) = chunks.next().await {
                brought.extend_from_slice(chunk.get_data());
                if is_first && brought.len() > size / 2 {
                    break;
                }
            }
            let is_whole = brought.len() == size;
            let _ = streams.unbounded_send(brought);
            let code = if is_first {
                RpcStatusCode::UNAVAILABLE
            } else {
                RpcStatusCode::UNKNOWN
            };
            let _ = if is_whole {
                sink.success(Done::default()).await
            } else {
                sink.fail(RpcStatus::new(code)).await
            };
            drop(chunks);
        };
        ctx.spawn(serving.map(drop));
    }
}

#[test]
fn store_without_resume_support_gets_the_whole_snapshot_again() {
    const STORE: u64 = 4711;
    let cluster = Cluster::new();
    let mut from = cluster.start_store(1);
    let content = content(5 * MIB);
    let (streams_by, streams) = mpsc::unbounded();
    let plain = Plain {
        size: content.len(),
        is_broken: Arc::default(),
        streams: streams_by,
    };
    let (mut server, addr) = serve(create_tikv(plain));
    cluster.register(STORE, addr);

    let files = Cursor::new(content.clone());
    let message = snapshot(STORE, &content);
    from.client.send_resumable_snapshot(message, files);
    assert_eq!(block_on(from.ended.next()), Some(SnapshotEnd::Arrived));
    block_on(server.shutdown()).unwrap();
    drop(server);
    let streams: Vec<_> = block_on(streams.take(3).collect());
    assert!(streams[0].len() > content.len() / 2 && streams[0].len() < content.len());
    assert!(streams[1].is_empty(), "the offset query carries no data");
    assert!(streams[2] == content);
}
