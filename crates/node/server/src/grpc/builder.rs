//! Registers the key-value service with gRPC, and sets the limits of a port.
//!
//! gRPC enforces size and memory limits by cancelling a stream or closing a connection, which also
//! fails all other requests in flight on it. Those limits are therefore only the last defence of
//! the process, and backpressure uses responses instead: `storage.max-write-size` rejects a single
//! request, and `storage.memory-quota` makes clients retry later.

use std::sync::Arc;

use grpcio::{ChannelBuilder, Environment, ResourceQuota, ServerBuilder};
use kvproto::compression;
use kvproto::tikvpb::{Tikv, create_tikv};
use node_config::ServerConfig;
use raft_transport::ServiceIdentity;
use security::{Recipient, Security};

/// The largest message that gRPC can send.
pub(crate) const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;

/// The new calls that gRPC can hand to a thread at once. Further ones wait inside gRPC. With
/// grpcio's default of 1,024, Debian's gRPC spends 4 % of a get on a check that visits every slot.
const CALL_SLOTS: usize = 64;

/// Creates the builders of a store's gRPC servers, one for each port.
pub(super) trait GrpcBuilderFactory {
    /// Returns a builder that serves `tikvpb.Tikv` on the threads of `env`, and has no address yet.
    fn create_builder(&self, env: Arc<Environment>) -> ServerBuilder;
}

/// The factory for the key-value service `S`.
pub(super) struct BuilderFactory<S> {
    pub(super) kv_service: S,
    pub(super) identity: ServiceIdentity,
    pub(super) config: ServerConfig,
    /// The quota for the buffers of a port, in bytes.
    pub(super) memory_quota: u64,
    pub(super) security: Security,
}

impl<S: Tikv + Send + Clone + 'static> GrpcBuilderFactory for BuilderFactory<S> {
    fn create_builder(&self, env: Arc<Environment>) -> ServerBuilder {
        let limits = limits(&self.config, self.memory_quota, env.clone());
        let builder = ServerBuilder::new(env)
            .channel_args(limits.build_args())
            .requests_slot_per_cq(CALL_SLOTS)
            .register_service(create_tikv(self.kv_service.clone()));

        // Two checks precede the handlers of every service on the port: the caller must be allowed,
        // and must mean this store, not one that had its address before.
        let builder = self.security.guard(builder);
        Recipient::server(self.identity.cluster_id, self.identity.store_id).guard(builder)
    }
}

/// Returns the limits and the keepalive of a port's connections.
fn limits(config: &ServerConfig, memory_quota: u64, env: Arc<Environment>) -> ChannelBuilder {
    let quota = ResourceQuota::new(Some("tikv-server"))
        .resize_memory(usize::try_from(memory_quota).unwrap_or(usize::MAX));

    compression::configure(ChannelBuilder::new(env), compression::Accepted::Gzip)
        .set_resource_quota(quota)
        .max_concurrent_stream(saturating_i32(config.grpc_concurrent_stream))
        .stream_initial_window_size(saturating_i32(config.grpc_stream_initial_window_size.0))
        .max_receive_message_len(saturating_i32(config.max_grpc_recv_msg_len.0))
        .max_send_message_len(saturating_i32(MESSAGE_BYTES_MAX))
        .keepalive_time(config.grpc_keepalive_time.0)
        .keepalive_timeout(config.grpc_keepalive_timeout.0)
        // Ping idle connections too: otherwise a dead peer would hold its connection forever.
        .keepalive_permit_without_calls(true)
        .http2_max_pings_without_data(0)
        // Clients ping idle connections every 10 s; that must not count as abuse.
        .http2_max_ping_strikes(i32::MAX)
        // A second server on the same address must fail, not take half of the connections.
        .reuse_port(false)
}

fn saturating_i32(value: impl TryInto<i32>) -> i32 {
    value.try_into().unwrap_or(i32::MAX)
}
