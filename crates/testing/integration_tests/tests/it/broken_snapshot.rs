//! A store joins over an unreliable connection: the snapshot data received before the connection
//! breaks is not sent again.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use test_cluster::{PdServer, TikvServer, allocated_bytes};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::catch_up::metric;
use crate::clients;
use crate::failures::eventually;
use crate::replicas::until_replicated;

const MIB: u64 = 1 << 20;
/// Size of the region's data.
const DATA: u64 = 48 * MIB;
/// The first connection that has forwarded this many bytes is closed.
const BREAK_AT: u64 = 32 * MIB;
/// The store cannot write the last of those bytes, because their chunk of 1 MiB is incomplete.
const UNWRITTEN_MAX: u64 = 2 * MIB;

/// The store behind the proxy.
#[derive(Clone)]
struct Store {
    address: SocketAddr,
    snapshot_dir: PathBuf,
}

/// A TCP proxy in front of a store.
struct Proxy {
    store: watch::Receiver<Option<Store>>,
    /// Bytes forwarded to the store.
    brought: AtomicU64,
    has_broken: AtomicBool,
}

impl Proxy {
    /// Serves until the test is over. Connections wait until it is known where the store is.
    async fn serve(self: Arc<Self>, listener: TcpListener) {
        while let Ok((client, _)) = listener.accept().await {
            let proxy = self.clone();
            tokio::spawn(async move {
                let mut store = proxy.store.clone();
                let store = store
                    .wait_for(Option::is_some)
                    .await
                    .unwrap()
                    .clone()
                    .unwrap();

                // It may be stopping.
                if let Ok(connection) = TcpStream::connect(store.address).await {
                    proxy.join(client, connection, &store.snapshot_dir).await;
                }
            });
        }
    }

    /// Forwards both directions until either side closes or this connection is broken on purpose.
    async fn join(&self, mut client: TcpStream, mut store: TcpStream, snapshot_dir: &Path) {
        let (from_client, mut to_client) = client.split();
        let (mut from_store, to_store) = store.split();
        tokio::select! {
            _ = self.bring(from_client, to_store, snapshot_dir) => {}
            _ = copy(&mut from_store, &mut to_client) => {}
        }
    }

    async fn bring(
        &self,
        mut from: ReadHalf<'_>,
        mut to: WriteHalf<'_>,
        snapshot_dir: &Path,
    ) -> std::io::Result<()> {
        let mut buffer = vec![0; 64 << 10];
        let mut brought = 0;
        loop {
            let read = from.read(&mut buffer).await?;
            to.write_all(&buffer[..read]).await?;
            brought += read as u64;
            self.brought.fetch_add(read as u64, Ordering::SeqCst);
            if read == 0 {
                return Ok(());
            }

            if brought >= BREAK_AT && !self.has_broken.swap(true, Ordering::SeqCst) {
                // gRPC drops what it has buffered for a broken connection. With a slow disk, that
                // can be most of the data.
                let is_written = || {
                    let written = allocated_bytes(snapshot_dir);
                    written.is_ok_and(|bytes| bytes >= BREAK_AT - UNWRITTEN_MAX)
                };
                eventually("the forwarded data on the disk", is_written).await;
                return Ok(());
            }
        }
    }
}

#[tokio::test]
async fn a_snapshot_resumes_after_its_connection_breaks() {
    let mut pd = PdServer::start().await.unwrap();
    let endpoint = pd.address().to_string();
    let server = || TikvServer::builder().pd_endpoints(&endpoint);
    let mut first = server().start().await.unwrap();
    let client = clients::raw(&first).await;
    for number in 0..DATA / MIB {
        let value = clients::incompressible(MIB as usize);
        client.put(format!("large-{number}"), value).await.unwrap();
    }

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (found, store) = watch::channel(None);
    let proxy = Arc::new(Proxy {
        store,
        brought: AtomicU64::new(0),
        has_broken: AtomicBool::new(false),
    });
    tokio::spawn(proxy.clone().serve(listener));
    let behind = server().argument("--advertise-addr");
    let behind = behind.argument(address.to_string());
    let mut behind = behind.start().await.unwrap();
    let store = Store {
        address: behind.client_address(),
        snapshot_dir: behind.data_dir().join("moving"),
    };
    found.send(Some(store)).unwrap();
    let mut third = server().start().await.unwrap();
    until_replicated(&endpoint).await;

    assert!(proxy.has_broken.load(Ordering::SeqCst), "nothing was large");
    let brought = proxy.brought.load(Ordering::SeqCst);
    assert!(
        brought > DATA && brought < DATA + 2 * UNWRITTEN_MAX,
        "{brought}"
    );
    let mut resumed = 0;
    for server in [&first, &third] {
        resumed += metric(server, ["tikv_server_snapshot_resumed_total ", ""]).await;
    }
    assert_eq!(resumed, 1);
    for server in [&mut behind, &mut third, &mut first] {
        server.stop().await.unwrap();
    }
    pd.stop().await.unwrap();
}
