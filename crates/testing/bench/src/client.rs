//! gRPC connections with low client overhead, so that the server dominates the measurement.
//!
//! A worker is a future that grpcio polls on the thread of its connection's completion queue, so
//! there is no thread switch between a response and the next request. More connections than queues
//! spread the server's work over its own threads.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use grpcio::{Channel, ChannelBuilder, Client, Environment};
use kvproto::tikvpb::TikvClient;

/// The maximum response size. A scan of 1,000 rows exceeds gRPC's default.
const MESSAGE_BYTES_MAX: i32 = 64 << 20;
/// Connections to each server, as many as client-go opens.
const CONNECTIONS: usize = 4;
/// Completion queues, each with a thread.
const QUEUES: usize = 1;

/// Creates the completion queue threads that connections run on.
pub(crate) fn environment() -> Arc<Environment> {
    Arc::new(
        grpcio::EnvBuilder::new()
            .cq_count(QUEUES)
            .name_prefix("bench-client")
            .build(),
    )
}

/// Opens a separate TCP connection, even if another one leads to the same address.
pub(crate) fn connect(env: &Arc<Environment>, address: SocketAddr) -> Channel {
    ChannelBuilder::new(env.clone())
        .use_local_subchannel_pool(true)
        .max_receive_message_len(MESSAGE_BYTES_MAX)
        .max_send_message_len(MESSAGE_BYTES_MAX)
        .initial_reconnect_backoff(Duration::from_millis(50))
        .connect(&address.to_string())
}

/// Some connections to one server.
#[derive(Clone)]
pub(crate) struct Connections {
    clients: Vec<Client>,
}

impl Connections {
    pub(crate) fn open(env: &Arc<Environment>, address: SocketAddr) -> Connections {
        let clients = (0..CONNECTIONS)
            .map(|_| Client::new(connect(env, address)))
            .collect();
        Connections { clients }
    }

    pub(crate) fn count(&self) -> usize {
        self.clients.len()
    }

    /// The connection of worker `number`.
    pub(crate) fn channel(&self, number: usize) -> Channel {
        self.client(number).channel().clone()
    }

    /// Creates one stub per connection. Worker `n` uses stub `n % count`.
    pub(crate) fn stubs(&self) -> Vec<TikvClient> {
        let channels = self.clients.iter().map(|client| client.channel().clone());
        channels.map(TikvClient::new).collect()
    }

    /// Runs `work` on the thread of connection `number`.
    pub(crate) fn spawn(&self, number: usize, work: impl Future<Output = ()> + Send + 'static) {
        self.client(number).spawn(work);
    }

    fn client(&self, number: usize) -> &Client {
        &self.clients[number % self.clients.len()]
    }
}
