//! A store that only receives, and a client connected to it.

use std::path::Path;
use std::sync::Arc;

use data_files::DataFiles;
use futures::SinkExt as _;
use futures::executor::block_on;
use grpcio::{
    CallOption, Channel, ChannelBuilder, ClientCStreamReceiver, ClientCStreamSender, Environment,
    MetadataBuilder, RpcStatus, ServerBuilder, ServerCredentials,
};
use kvproto::raft_serverpb::{Done, RaftMessage};
use kvproto::tikvpb::{TikvClient, create_tikv};
use liveness::Liveness;
use raft_transport::{RaftInbox, RaftService, ServiceIdentity, SnapshotInbox, liveness_service};
use runtime::Runtime;
use security::Gate;

pub(crate) const CLUSTER: u64 = 7;
pub(crate) const STORE: u64 = 1;

pub(crate) const IDENTITY: ServiceIdentity = ServiceIdentity {
    cluster_id: CLUSTER,
    store_id: STORE,
};

pub(crate) struct Fixture {
    pub(crate) client: TikvClient,
    pub(crate) channel: Channel,
    pub(crate) address: String,
    pub(crate) env: Arc<Environment>,
    pub(crate) runtime: Runtime,
    server: grpcio::Server,
}

impl Fixture {
    /// Starts a store without inboxes.
    pub(crate) fn new() -> Fixture {
        Fixture::start(|service, _| service)
    }

    /// Starts a store that receives Raft messages.
    pub(crate) fn with_raft_inbox(inbox: Arc<dyn RaftInbox>) -> Fixture {
        Fixture::start(|service, _| service.with_raft_inbox(inbox))
    }

    /// Starts a store that receives snapshots into `dir`.
    pub(crate) fn with_snapshot_inbox(inbox: Arc<dyn SnapshotInbox>, dir: &Path) -> Fixture {
        Fixture::start(|service, runtime| {
            let service =
                service.with_snapshot_inbox(inbox, dir.to_owned(), DataFiles::plain(), runtime);
            service.unwrap()
        })
    }

    /// Starts a store that receives messages and snapshots.
    pub(crate) fn with_inboxes<I: RaftInbox + SnapshotInbox + 'static>(
        inbox: Arc<I>,
        dir: &Path,
    ) -> Fixture {
        Fixture::start(|service, runtime| {
            let service = service.with_raft_inbox(inbox.clone());
            let service =
                service.with_snapshot_inbox(inbox, dir.to_owned(), DataFiles::plain(), runtime);
            service.unwrap()
        })
    }

    /// Starts a store that only responds to liveness heartbeats.
    pub(crate) fn with_liveness(liveness: Arc<Liveness>) -> Fixture {
        Fixture::serve(|service, runtime, server| {
            let clock = runtime.clock.clone();
            let heartbeats = liveness_service(liveness, IDENTITY, clock, Gate::default());
            (service, server.register_service(heartbeats))
        })
    }

    fn start(with: impl FnOnce(RaftService, &Runtime) -> RaftService) -> Fixture {
        Fixture::serve(|service, runtime, server| (with(service, runtime), server))
    }

    pub(crate) fn serve(
        with: impl FnOnce(RaftService, &Runtime, ServerBuilder) -> (RaftService, ServerBuilder),
    ) -> Fixture {
        let runtime = Runtime::system("transport-test", 1).unwrap();
        let env = Arc::new(Environment::new(1));
        let server = ServerBuilder::new(env.clone());
        let service = RaftService::new(IDENTITY, Gate::default());
        let (service, server) = with(service, &runtime, server);
        let server = server.register_service(create_tikv(service));
        let mut server = server.build().unwrap();
        let insecure = ServerCredentials::insecure();
        let port = server.add_listening_port("127.0.0.1:0", insecure).unwrap();
        server.start();
        let address = format!("127.0.0.1:{port}");
        let channel = ChannelBuilder::new(env.clone()).connect(&address);
        Fixture {
            client: TikvClient::new(channel.clone()),
            channel,
            address,
            env,
            runtime,
            server,
        }
    }

    /// Ends the calls that the store is serving, and accepts no others.
    pub(crate) fn close_grpc_port(&mut self) {
        let closed = self.server.shutdown();

        self.server.cancel_all_calls();
        block_on(closed).unwrap();
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.close_grpc_port();
        self.runtime.shutdown();
    }
}

/// Returns an empty Raft message of a region for a store.
pub(crate) fn message_to(region_id: u64, store_id: u64) -> RaftMessage {
    let mut message = RaftMessage::default();
    message.set_region_id(region_id);
    message.mut_to_peer().set_store_id(store_id);
    message
}

pub(crate) fn with_header(name: &str, value: &str) -> CallOption {
    let mut headers = MetadataBuilder::new();
    headers.add_str(name, value).unwrap();
    CallOption::default().headers(headers.build())
}

/// Closes a stream, and returns its final status.
pub(crate) fn close<T>(
    mut sender: ClientCStreamSender<T>,
    end: ClientCStreamReceiver<Done>,
) -> Result<(), RpcStatus> {
    // If the receiver has ended the stream, its status reports the error.
    let _ = block_on(sender.close());

    match block_on(end) {
        Ok(_) => Ok(()),
        Err(grpcio::Error::RpcFailure(status)) => Err(status),
        Err(error) => panic!("{error}"),
    }
}
