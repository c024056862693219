//! Configures the services and limits of the gRPC server.
//!
//! [`GrpcBuilderFactory`] is the extension point: a program that embeds a node can register its own
//! services next to the store's.
//!
//! gRPC enforces size and memory limits by cancelling a stream or closing a connection, which also
//! fails all other requests in flight on it. Those limits therefore default to their maximum, and
//! backpressure uses responses instead: `storage.max-write-size` rejects a single request, and
//! `storage.memory-quota` makes clients retry later.

use std::sync::Arc;

use grpcio::{ChannelBuilder, Environment, ResourceQuota, ServerBuilder};
use kvproto::healthpb::create_health;
use kvproto::tikvpb::{Tikv, create_tikv};
use node_config::ServerConfig;
use online_config::ReadableSize;
use security::Security;
use service::HealthService;

/// The largest message that gRPC can send.
pub(crate) const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;

/// The new calls that gRPC can hand to a thread at once. Further ones wait inside gRPC. With
/// grpcio's default of 1,024, Debian's gRPC spends 4 % of a get on a check that visits every slot.
const CALL_SLOTS: usize = 64;

/// Creates a gRPC service to register next to the store's services.
pub type ServiceFactory = Box<dyn Fn() -> grpcio::Service + Send>;

/// Creates gRPC server builders with all services registered.
pub trait GrpcBuilderFactory {
    /// Returns a builder on `env` that is not yet bound to an address.
    fn create_builder(&self, env: Arc<Environment>) -> ServerBuilder;
}

/// Registers a store's services: key-value, health, and any added by the embedding program.
pub struct BuilderFactory<S> {
    kv_service: S,
    health: HealthService,
    more: Vec<ServiceFactory>,
    config: ServerConfig,
    memory_quota: u64,
    security: Security,
}

impl<S: Tikv + Send + Clone + 'static> BuilderFactory<S> {
    /// Creates a factory for `kv_service` with the limits of `config`, a buffer quota of
    /// `memory_quota` bytes and no TLS.
    pub fn new(
        kv_service: S,
        health: HealthService,
        more: Vec<ServiceFactory>,
        config: ServerConfig,
        memory_quota: u64,
    ) -> Self {
        BuilderFactory {
            kv_service,
            health,
            more,
            config,
            memory_quota,
            security: Security::disabled(),
        }
    }

    /// Makes the servers reject calls from clients that are not on the allow lists of `security`.
    #[must_use]
    pub fn with_security(mut self, security: Security) -> Self {
        self.security = security;
        self
    }
}

impl<S: Tikv + Send + Clone + 'static> GrpcBuilderFactory for BuilderFactory<S> {
    fn create_builder(&self, env: Arc<Environment>) -> ServerBuilder {
        let config = &self.config;
        let quota = ResourceQuota::new(Some("tikv-server"))
            .resize_memory(usize::try_from(self.memory_quota).unwrap_or(usize::MAX));
        let args = ChannelBuilder::new(env.clone())
            .set_resource_quota(quota)
            .max_concurrent_stream(i32::try_from(config.grpc_concurrent_stream).unwrap_or(i32::MAX))
            .stream_initial_window_size(int(config.grpc_stream_initial_window_size))
            .max_receive_message_len(int(config.max_grpc_recv_msg_len))
            .max_send_message_len(i32::MAX)
            .keepalive_time(config.grpc_keepalive_time.0)
            .keepalive_timeout(config.grpc_keepalive_timeout.0)
            // Ping idle connections too: otherwise a dead peer would hold its connection forever.
            .keepalive_permit_without_calls(true)
            .http2_max_pings_without_data(0)
            // Clients ping idle connections every 10 s; that must not count as abuse.
            .http2_max_ping_strikes(i32::MAX)
            // A second server on the same address must fail, not take half of the connections.
            .reuse_port(false)
            .build_args();
        let mut builder = ServerBuilder::new(env)
            .channel_args(args)
            .requests_slot_per_cq(CALL_SLOTS)
            .register_service(create_tikv(self.kv_service.clone()))
            .register_service(create_health(self.health.clone()));
        for factory in &self.more {
            builder = builder.register_service(factory());
        }
        self.security.guard(builder)
    }
}

fn int(size: ReadableSize) -> i32 {
    i32::try_from(size.0).unwrap_or(i32::MAX)
}
