//! Simulated sockets below the real Raft transport, with its queues, batches, backoff and delivery
//! reports.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use kvproto::tikvpb::BatchRaftMessage;
use protobuf::Message as _;
use raft_transport::{
    Addresses, Carrier, ConnectionSettings, Links, NoAddress, RaftClient, ServiceIdentity,
    SnapshotLimits, Socket, Sockets,
};
use raftkv::Inbox;
use runtime::Shutdown;
use security::Security;

use crate::network::Port;

/// The time that a byte occupies a link.
const BYTE: Duration = Duration::from_nanos(100);
/// The time after which a connection to a store that does not respond fails.
const TIMEOUT: Duration = Duration::from_millis(300);

/// Returns a Raft client whose messages leave through `port`, and that reports to `inbox`.
pub(crate) fn raft_client(
    port: &Port,
    inbox: &Inbox,
    limits: (usize, usize),
    shutdown: Shutdown,
) -> RaftClient {
    let sockets = Arc::new(PortSockets(port.clone(), limits));
    let links = Links {
        identity: ServiceIdentity {
            cluster_id: 1,
            store_id: port.store_id,
        },
        addresses: sockets.clone(),
        security: Security::disabled(),
        env: Weak::new(),
        settings: ConnectionSettings {
            message_bytes_max: usize::MAX,
            keepalive_time: TIMEOUT,
            keepalive_timeout: TIMEOUT,
        },
        runtime: port.runtime.clone(),
        shutdown,
        reports: Arc::new(inbox.clone()),
        snapshots: Arc::new(SnapshotLimits::new(1, 0, port.runtime.clone())),
    };
    RaftClient::new(links, Carrier::Sockets(sockets))
}

struct PortSockets(Port, (usize, usize));

impl Addresses for PortSockets {
    fn address(&self, _: u64) -> BoxFuture<'static, Result<String, NoAddress>> {
        ready(Err(NoAddress::Unknown(
            "simulated stores have no address".to_owned(),
        )))
        .boxed()
    }
}

impl Sockets for PortSockets {
    fn connect(&self, to: u64) -> BoxFuture<'static, Result<Box<dyn Socket>, String>> {
        let link = Link(self.0.clone(), to);
        async move { link.check().await.map(|()| Box::new(link) as _) }.boxed()
    }

    fn limits(&self) -> (usize, usize) {
        self.1
    }
}

/// A connection to a store.
struct Link(Port, u64);

impl Link {
    /// Fails at once if the store is down, and after a while if it is partitioned.
    async fn check(&self) -> Result<(), String> {
        let Link(port, to) = self;
        let cluster = port.cluster.upgrade().ok_or("the run has ended")?;
        let is_cut = || cluster.network.blocks_raft(port.store_id, *to);
        if is_cut() {
            port.runtime.timer.sleep(TIMEOUT).await;
        }
        if is_cut() || !cluster.is_running(*to) {
            cluster.count("Raft stream failed");
            return Err("the store is unreachable".to_owned());
        }
        Ok(())
    }
}

impl Socket for Link {
    fn send(&mut self, mut batch: BatchRaftMessage) -> BoxFuture<'_, Result<(), String>> {
        async move {
            self.check().await?;
            let (port, bytes) = (&self.0, batch.compute_size());
            port.transmit(batch.take_msgs().into_vec());
            port.runtime.timer.sleep(BYTE * bytes).await;
            Ok(())
        }
        .boxed()
    }
}
